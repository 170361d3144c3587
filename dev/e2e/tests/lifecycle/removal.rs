//! Removing a host takes a command on one host only.

use api::v1::Status;
use lab::Lab;
use lab::host::Host;
use lab::polling::wait_for;

use super::invitations::{add, init};

/// Waits until a host has failed to dial an address, and has no health condition about its peers all the same.
fn wait_calm(host: &Host, address: &str) {
    wait_for("the alarm to end", || {
        let text = host.try_weft(&["status", "--json"])?;
        let status: Status = serde_json::from_str(&text).expect("a status");

        let mut links = status.connections.iter();
        let has_failed = links.any(|link| {
            link.error
                .as_ref()
                .is_some_and(|error| error.contains(address))
        });
        let has_alarm = status
            .troubles
            .iter()
            .any(|trouble| trouble.id.starts_with("peer-"));
        if has_failed && !has_alarm {
            Ok(())
        } else {
            Err(text)
        }
    });
}

#[test]
#[ignore = "needs root"]
fn the_others_need_no_command_after_the_first_host_is_reset_or_removed() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b, c, d] = lab.hosts(["a", "b", "c", "d"]);
    init(&a, "");
    for newcomer in [&b, &c, &d] {
        add(&a, newcomer);
    }
    d.wait_established(3);

    // No host owns addresses yet, and d is down meanwhile.
    d.weft(&["stop"]).ok();
    a.weft(&["reset"]).ok();
    d.weft(&["launch"]).ok();
    for host in [&b, &c, &d] {
        wait_calm(host, &a.address(0));
    }

    b.kill_everything();
    wait_for("the removal", || c.try_weft(&["rmpeer", "b"]));
    for host in [&c, &d] {
        host.shell("weft stop; weft launch").ok();
    }
    for host in [&c, &d] {
        host.wait_established(1);
        wait_calm(host, &b.address(0));
    }
}
