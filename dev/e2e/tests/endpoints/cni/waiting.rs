//! The plugin while no daemon runs.

use std::io::{BufRead, BufReader};

use super::*;

#[test]
#[ignore = "needs root"]
fn only_add_waits_and_only_for_a_daemon_that_was_not_stopped_on_purpose() {
    let Some(site) = Site::new(&[]) else { return };
    let (config, [old, new]) = (
        config(&json!({})),
        ["old", "new"].map(|name| site.sandbox(name)),
    );
    site.call("ADD", &old, &config);
    let fails_at_once = || {
        let answer = cni::call(
            &mut site.command("ADD", Some(&new), &config),
            &config.to_string(),
        )
        .unwrap();
        assert!(
            answer.code != 0 && answer.out.contains("not running") && answer.err.is_empty(),
            "{answer:?}"
        );
    };

    // A shutdown of the host ends the daemon like this.
    let supervisor = site.host.supervisor_pid().unwrap().cast_unsigned();
    lab::program::signal(&[supervisor], "TERM");
    wait_until("the daemon to end", || {
        site.host
            .supervisor_pid()
            .or_else(|| site.host.daemon_pid())
            .is_none()
    });
    let mut add = cni::start(
        &mut site.command("ADD", Some(&new), &config),
        &config.to_string(),
    )
    .unwrap();
    let (mut errors, mut said) = (BufReader::new(add.stderr.take().unwrap()), String::new());
    errors.read_line(&mut said).unwrap();
    assert!(said.contains("waiting"), "{said}");
    assert_eq!(
        site.try_call("STATUS", None, &config).unwrap_err()["code"],
        50
    );
    site.call("DEL", &old, &config);
    site.host.launch(&[]);
    assert!(add.wait_with_output().unwrap().status.success());
    assert_eq!((site.ports().len(), site.containers().len()), (1, 1));

    site.host.weft(&["stop"]).ok();
    fails_at_once();
    site.host.weft(&["reset", "--force"]).ok();
    fails_at_once();
}
