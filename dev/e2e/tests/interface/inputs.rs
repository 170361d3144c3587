//! Files and values as people save and type them: each gives the clean result, or a message that names the cause.

use lab::Lab;
use lab::health_conditions::{wait_over, wait_trouble};
use lab::polling::wait_until;

#[test]
#[ignore = "needs root"]
fn a_file_that_is_too_large_is_refused_with_its_name_and_the_limit() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let root = host.path("root");
    std::fs::create_dir_all(root.join("etc")).expect("a directory");
    std::os::unix::fs::symlink("/dev/zero", root.join("etc/group")).expect("a link");
    let group = format!("--host-root {} --control-group staff", root.display());
    let tls =
        "--no-encryption -H tcp://127.0.0.1:12375 --tls --tlscert /dev/zero --tlskey /dev/zero";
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
#[ignore = "needs root"]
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

#[test]
#[ignore = "needs root"]
fn a_missing_upstream_resolver_is_reported_until_the_file_has_one() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let file = host.path("resolv.conf").display().to_string();
    std::fs::write(&file, "search example.com\n").expect("written");
    host.launch(&["--resolv-conf", &file]);
    let line = wait_trouble(&host, "no-upstream-resolver");
    assert!(line.contains(&file), "{line}");
    std::fs::write(&file, "\u{feff}nameserver 192.168.77.53\r\n").expect("written");
    wait_over(&host, "no-upstream-resolver");
    wait_until("the resolver is listed", || {
        host.weft(&["status"]).ok().contains("192.168.77.53")
    });
}

#[test]
#[ignore = "needs root"]
fn values_that_are_probably_not_meant_are_accepted_with_a_warning() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    host.set_environment("WEAVE_NO_FASTDP", "false");
    let launched = host.try_launch(&[]);
    assert!(
        launched
            .err
            .contains("WEAVE_NO_FASTDP=false turns the fast datapath off"),
        "{launched:?}"
    );
    let container = lab.container(&host, "c");
    for (address, warning) in [
        ("10.9.6.0/24", Some("did you mean net:10.9.6.0/24?")),
        ("ip:10.9.7.255/24", Some("is the broadcast address")),
        ("10.9.8.255/16", None),
        ("10.8.0.0/31", None),
        ("net:10.32.6.0/24", None),
    ] {
        let answer = container.weft("attach", &[address]);
        let is_expected = warning.map_or(answer.err.is_empty(), |text| answer.err.contains(text));
        assert!(answer.code == 0 && is_expected, "{address}: {answer:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_host_name_without_a_domain_gets_the_daemons_unless_the_program_is_called_weave() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    host.launch(&["--dns-domain", "lab.test"]);
    let lookup = |name| host.weft(&["dns-lookup", name]).ok();
    host.weft(&["dns-add", "10.32.7.7", "-h", "db"]).ok();
    host.weft(&["expose", "10.32.7.8/24", "-h", "gateway"]).ok();
    assert_eq!(lookup("db.lab.test"), "10.32.7.7\n");
    assert_eq!(lookup("gateway.lab.test"), "10.32.7.8\n");
    host.weft(&["dns-remove", "10.32.7.7", "-h", "db"]).ok();
    host.shell("bash -c 'exec -a weave weft dns-add 10.32.7.9 -h db'")
        .ok();
    assert_eq!(lookup("db.lab.test"), "");
}
