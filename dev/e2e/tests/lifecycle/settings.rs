//! `weft config set`, and how `weft status` shows the result on a terminal.

use lab::Lab;
use lab::guide::on_terminal;

use super::init::read;
use super::invitations::init;

#[test]
#[ignore = "needs root"]
fn config_set_checks_the_value_keeps_comments_and_applies_what_a_reload_can() {
    let Some(lab) = Lab::plain() else { return };
    let [a] = lab.hosts(["a"]);
    let set = |words: &str| a.shell(&format!("weft config set {words}"));
    assert!(
        a.shell(&on_terminal("weft status"))
            .out
            .contains("run 'weft init'")
    );
    assert!(set("flows true").err.contains("not set up"));

    init(&a, "");
    a.shell("echo 'flows = false # ours' >>$WEFT_STATE_DIR/weft.toml")
        .ok();
    let before = read(&a, "weft.toml");
    for mistake in [
        "flows yes",
        "flow true",
        "mtu 5",
        "mtu",
        "peers a,b",
        "no-encryption true",
        // Only the new daemon finds out that it cannot listen there.
        "metrics-addr 192.0.2.99:80",
    ] {
        assert_eq!(set(mistake).code, 1, "{mistake}");
        assert_eq!(read(&a, "weft.toml"), before);
    }

    for _ in 0..2 {
        assert!(set("flows true").ok().contains("reloaded"));
        assert_eq!(
            read(&a, "weft.toml"),
            before.replace("false # ours", "true # ours")
        );
    }
    let screen = a.shell(&on_terminal("weft status")).ok();
    assert!(
        screen.contains("Features: encryption, DNS") && screen.contains("flows"),
        "{screen}"
    );

    assert!(
        set("mtu 1300")
            .ok()
            .contains("needs a restart to change mtu")
    );
    a.shell("weft init").ok();
    assert!(a.weft(&["status"]).ok().contains("MTU: 1300"));

    a.shell("weft stop; weft launch --dns-ttl 5").ok();
    assert!(set("dns-ttl 6").err.contains("override dns-ttl"));
}
