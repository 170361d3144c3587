//! Files and values as people save and type them: each gives the clean result, or a message that names the cause.

use lab::Lab;

#[test]
fn a_file_that_is_too_large_is_refused_with_its_name_and_the_limit() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let root = host.path("root");
    std::fs::create_dir_all(root.join("etc")).expect("a directory");
    std::os::unix::fs::symlink("/dev/zero", root.join("etc/group")).expect("a link");
    let group = format!("--host-root {} --control-group staff", root.display());
    let tls = "-H tcp://127.0.0.1:12375 --tls --tlscert /dev/zero --tlskey /dev/zero";
    for (flags, file, limit) in [
        ("--password-file /dev/zero", "/dev/zero", 64),
        ("--password-file - </dev/zero", "standard input", 64),
        ("--config /dev/zero", "/dev/zero", 1024),
        (tls, "/dev/zero", 4096),
        (&group, "etc/group", 16_384),
    ] {
        // The memory limit ends a program that reads without one.
        let answer = host.shell(&format!(
            "ulimit -v 2000000; weft launch --plugin=false {flags}"
        ));
        let expected = format!("{file}: the file is larger than the limit of {limit} KiB");
        assert!(
            answer.code == 1 && answer.err.contains(&expected),
            "{flags}: {answer:?}"
        );
    }
}

#[test]
fn a_file_in_another_encoding_is_refused_with_the_encoding_or_the_line() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let file = host.path("file").display().to_string();
    for (flag, bytes, expected) in [
        (
            "--password-file",
            &b"\xff\xfes\0\n\0"[..],
            "the file is UTF-16; save it as UTF-8",
        ),
        (
            "--config",
            b"mtu = 1376\n# Z\xfcrich\n",
            "line 2 is not UTF-8",
        ),
    ] {
        std::fs::write(&file, bytes).expect("written");
        let answer = host.try_launch(&[flag, &file]);
        let is_named = answer.err.contains(&format!("{file}: {expected}"));
        assert!(answer.code == 1 && is_named, "{answer:?}");
    }
}
