//! A host never runs without encryption by accident, and says when its passphrase is probably not the intended one.

use std::os::unix::fs::PermissionsExt;

use lab::health_conditions::wait_trouble;
use lab::host::Host;
use lab::{Lab, PASSWORD};

const STRONG: &str = "Xq7vLm2Rk9TzPb4WnHc8JdYs3FgA";

fn is_encrypted(host: &Host) -> bool {
    host.weft(&["status"]).ok().contains("Encryption: enabled")
}

/// Writes a passphrase file, and settings that name it. Returns the path of the settings.
fn settings_with_passphrase(host: &Host, text: &str, mode: u32) -> String {
    let (passphrase, settings) = (host.path("passphrase"), host.path("weft.toml"));
    std::fs::write(&passphrase, text).expect("written");
    std::fs::set_permissions(passphrase, PermissionsExt::from_mode(mode)).expect("our file");
    std::fs::write(&settings, "password-file = 'passphrase'").expect("written");
    settings.display().to_string()
}

#[test]
#[ignore = "needs root"]
fn a_host_that_had_a_passphrase_starts_without_one_only_on_request() {
    let Some(lab) = Lab::encrypted() else { return };
    let [host] = lab.hosts(["a"]);
    host.launch(&[]);
    host.weft(&["stop"]).ok();
    let both = host.try_launch(&["--no-encryption"]);
    assert!(
        both.code == 1 && both.err.contains("conflicts with a passphrase"),
        "{both:?}"
    );

    host.set_password(None);
    for line in ["launch", "launch --resume", "launch --password=", "daemon"] {
        let answer = host.shell(&format!("timeout 60 weft {line}"));
        let is_explained = answer.err.contains("ran with a passphrase before")
            && answer.err.contains("--no-encryption");
        assert!(answer.code == 1 && is_explained, "{line}: {answer:?}");
        assert_eq!(host.daemon_pid(), None);
    }

    // The flag is needed once.
    for line in ["weft launch --no-encryption", "weft launch"] {
        host.shell(line).ok();
        assert!(!is_encrypted(&host));
        host.weft(&["stop"]).ok();
    }
}

/// Checks that no way of starting a daemon without a passphrase works.
fn assert_needs_a_choice(host: &Host, settings: &str) {
    let of_the_unit = format!("daemon --config {settings}");
    for line in [
        "launch",
        "launch --password=",
        "launch --foreground",
        &of_the_unit,
    ] {
        let answer = host.shell(&format!("timeout 60 weft {line}"));
        let is_explained =
            answer.err.contains("'weft init'") && answer.err.contains("--no-encryption");
        assert!(answer.code == 1 && is_explained, "{line}: {answer:?}");
        assert_eq!(host.daemon_pid(), None);
    }
}

#[test]
#[ignore = "needs root"]
fn only_a_host_that_ran_without_a_passphrase_starts_without_one_and_is_warned() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let settings = host.path("empty.toml").display().to_string();
    std::fs::write(&settings, "").expect("written");
    assert_needs_a_choice(&host, &settings);
    assert!(!host.path("state/weft.redb").exists());

    // A start that fails is no choice, and a reset forgets the choice.
    let failed = host.shell(&format!(
        "WEFT_PASSWORD={STRONG} weft launch --host 192.0.2.1"
    ));
    assert!(
        failed.code == 1 && host.path("state/weft.redb").exists(),
        "{failed:?}"
    );
    assert_needs_a_choice(&host, &settings);
    host.shell("weft launch --no-encryption; weft reset").ok();
    assert_needs_a_choice(&host, &settings);

    host.shell("weft launch --no-encryption; weft stop").ok();
    let lacking = format!("WARNING: {settings} has no password-file, so traffic is not encrypted");
    for (line, expected) in [
        (
            "WEAVE_PASSWORD= weft launch",
            "WARNING: WEAVE_PASSWORD is empty",
        ),
        (
            "WEFT_PASSWORD= weft launch",
            "WARNING: WEFT_PASSWORD is empty",
        ),
        ("weft launch --password ''", "WARNING: --password is empty"),
        (&format!("weft launch --config {settings}"), &lacking),
        (&format!("weft config check {settings}"), &lacking),
    ] {
        let answer = host.shell(&format!("{line}; weft stop"));
        assert!(
            answer.code == 0 && answer.err.contains(expected),
            "{line}: {answer:?}"
        );
    }
    // The daemon itself says it too, which is all that a service has.
    assert!(host.log().contains(&lacking), "{}", host.log());

    std::fs::write(&settings, "no-encryption = true").expect("written");
    let intended = host.weft(&["config", "check", &settings]);
    assert!(
        intended.out.contains("no problems found") && intended.err.is_empty(),
        "{intended:?}"
    );
}

#[test]
#[ignore = "needs root"]
fn weft_password_works_like_weave_password_and_stays_in_no_process() {
    let Some(lab) = Lab::encrypted() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    a.set_environment("WEFT_PASSWORD", STRONG);
    let launched = a.try_launch(&[]);
    assert!(
        launched.err.contains("WEFT_PASSWORD is ignored"),
        "{launched:?}"
    );
    b.set_password(None);
    b.set_environment("WEFT_PASSWORD", PASSWORD);
    b.join(&[&a]);
    b.wait_established(1);
    assert!(is_encrypted(&b));
    for pid in [b.daemon_pid(), b.supervisor_pid()] {
        let path = format!("/proc/{}/environ", pid.expect("it runs"));
        let environment = std::fs::read(path).expect("root may read it");
        assert!(!String::from_utf8_lossy(&environment).contains("PASSWORD="));
    }
}

#[test]
#[ignore = "needs root"]
fn stray_characters_are_named_and_stay_part_of_the_passphrase() {
    let Some(lab) = Lab::encrypted() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    let passphrase = format!("\u{feff}{STRONG} ");
    a.set_password(None);
    let settings = settings_with_passphrase(&a, &format!("{passphrase}\r\n"), 0o600);
    let said = [
        a.weft(&["config", "check", &settings]).err,
        a.try_launch(&["--config", &settings]).err,
        a.weft(&["status"]).ok(),
    ];
    for text in said {
        let is_named = text.contains("starts with a byte order mark")
            && text.contains("ends with white space");
        assert!(is_named && !text.contains(STRONG), "{text}");
    }
    wait_trouble(&a, "passphrase-suspect");
    b.set_password(Some(&passphrase));
    b.join(&[&a]);
    b.wait_established(1);
}

#[test]
#[ignore = "needs root"]
fn a_passphrase_file_that_other_users_can_read_gets_a_warning() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    for (mode, is_exposed) in [(0o644, true), (0o640, false)] {
        let settings = settings_with_passphrase(&host, STRONG, mode);
        let answer = host.weft(&["config", "check", &settings]);
        assert_eq!(
            answer.err.contains("other users can read"),
            is_exposed,
            "{answer:?}"
        );
        assert_eq!(
            answer.out.contains("no problems found"),
            !is_exposed,
            "{answer:?}"
        );
    }
}

#[test]
#[ignore = "needs root"]
fn usual_settings_that_are_skipped_for_another_state_directory_are_named() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let with_usual_settings = |flags: &str| {
        let script = "mount -t tmpfs none /etc; mkdir /etc/weft; : >/etc/weft/weft.toml";
        let launch = format!("weft launch --print-peer-name {flags}");
        host.shell(&format!("unshare --mount sh -ec '{script}; {launch}'"))
    };
    let skipped = with_usual_settings("");
    assert!(
        skipped.err.contains("/etc/weft/weft.toml is not read"),
        "{skipped:?}"
    );
    let named = with_usual_settings("--config /etc/weft/weft.toml");
    assert!(named.code == 0 && named.err.is_empty(), "{named:?}");
}
