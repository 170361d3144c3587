//! A state directory that takes no writes: what needs one is refused, everything else goes on, and it heals by itself.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;

use lab::Lab;
use lab::control::{Said, request};
use lab::health_conditions::{wait_over, wait_trouble};
use lab::host::{Container, Host};
use lab::polling::{wait_for, wait_until};
use lab::traffic::{assert_pings, wait_ping};

/// Two hosts with a container each. The first has its state on a small file system, and owns most addresses.
struct Site {
    small: Rc<Host>,
    other: Rc<Host>,
    containers: [Container; 2],
    disk: Disk,
    lab: Lab,
}

/// A small file system, unmounted when dropped.
struct Disk(PathBuf);

impl Disk {
    fn run(&self, script: &str) -> bool {
        let mut shell = std::process::Command::new("sh");
        let status = shell.args(["-c", script, "sh"]).arg(&self.0).status();
        status.expect("a shell").success()
    }

    fn fill(&self) {
        assert!(!self.run(r#"cat /dev/zero >"$1/fill" 2>/dev/null"#));
    }

    fn make_room(&self) {
        std::fs::remove_file(self.0.join("fill")).expect("removed");
    }

    fn make_read_only(&self) {
        wait_until("the file system to be idle", || {
            self.run(r#"mount -o remount,ro "$1""#)
        });
    }

    /// The daemon has a mount namespace of its own.
    fn make_writable_for(&self, pid: i32) {
        assert!(self.run(&format!(
            r#"nsenter --mount --target {pid} mount -o remount,rw "$1""#
        )));
        assert!(self.run(r#"mount -o remount,rw "$1""#));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.run(r#"umount -l "$1""#);
    }
}

impl Site {
    fn new(lab: Option<Lab>) -> Option<Self> {
        let lab = lab?;
        let [small, other] = lab.hosts(["a", "b"]);
        let disk = Disk(small.path("state"));
        assert!(disk.run(r#"mkdir -p "$1" && mount -t tmpfs -o size=4m,mode=700 tmpfs "$1""#));
        small.launch(&[]);
        let first = lab.attached(&small, "c", &["10.32.0.1/12"]);
        small
            .weft(&["dns-add", "10.32.0.1", "-h", "old.weave.local"])
            .ok();
        other.join(&[&small]);
        other.wait_established(1);
        let second = lab.attached(&other, "c", &["10.32.0.2/12"]);
        wait_ping(&first.namespace, "10.32.0.2");
        Some(Self {
            small,
            other,
            containers: [first, second],
            disk,
            lab,
        })
    }

    fn assert_network_works(&self) {
        assert_pings(&self.containers[0].namespace, "10.32.0.2");
        self.small.wait_established(1);
        let found = self.small.weft(&["dns-lookup", "old.weave.local"]).ok();
        assert_eq!(found.trim(), "10.32.0.1");
    }

    fn assert_commands_are_refused(&self) {
        let container = self.lab.container(&self.small, "refused");
        let answers = [
            container.weft("attach", &[]),
            container.weft("attach", &["--wait", "10.32.0.77/12"]),
            self.small.weft(&["expose"]),
            self.small
                .weft(&["dns-add", "10.32.0.1", "-h", "new.weave.local"]),
            self.small
                .weft(&["dns-remove", "10.32.0.1", "-h", "old.weave.local"]),
            self.small.weft(&["connect", "192.168.77.99"]),
            self.small.weft(&["rmpeer", "--force", "b"]),
        ];
        for answer in answers {
            let is_explained = answer.err.contains("weft.redb cannot be written");
            assert!(answer.code != 0 && is_explained, "{answer:?}");
        }
        assert_eq!(container.namespace.interfaces("ethwe"), [""; 0]);
        assert!(!self.other.status("dns").contains("new"));
        assert!(!self.small.status("targets").contains("192.168.77.99"));
    }
}

fn ask(host: &Host, method: &str, path: &str) -> Said {
    let said = host.namespace.within(|| request(method, path));
    said.expect("the daemon answers")
}

/// The ring as a host tells it: first address and owner of each entry.
fn ring(host: &Host) -> String {
    let format = "{{range .IPAM.Entries}}{{.Token}} {{.Peer}},{{end}}";
    host.weft(&["report", "-f", format]).ok()
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_refuses_what_needs_a_write_and_heals_when_there_is_room() {
    let Some(site) = Site::new(Lab::encrypted()) else {
        return;
    };
    let (host, daemon) = (&site.small, site.small.daemon_pid());
    site.disk.fill();
    // The file may have room for some more.
    let mut given = BTreeMap::new();
    let refused = (0..100_000).map(|n| format!("/ip/c{n}")).find(|path| {
        let said = ask(host, "POST", path);
        if said.status == 200 {
            given.insert(path.clone(), said.body);
            return false;
        }
        assert!(
            said.status == 503 && said.body.contains("No space left"),
            "{said:?}"
        );
        true
    });
    assert_eq!(ask(host, "GET", &refused.expect("a refusal")).ok(), "");
    wait_trouble(host, "state-not-writable");
    site.assert_commands_are_refused();
    site.assert_network_works();
    assert_eq!(host.daemon_pid(), daemon);
    assert!(
        !site.other.log().contains("connection shutting down"),
        "{}",
        site.other.log()
    );

    // A release is accepted, and is written later.
    site.containers[0].detach(&[]);
    site.disk.make_room();
    wait_over(host, "state-not-writable");
    host.kill_everything();
    host.launch(&[]);
    for (path, address) in &given {
        assert_eq!(ask(host, "GET", path).ok(), *address);
    }
    assert_eq!(ask(host, "POST", "/ip/new").ok(), "10.32.0.1/12");
}

#[test]
#[ignore = "needs root"]
fn a_donation_that_cannot_be_written_is_not_announced() {
    let Some(site) = Site::new(Lab::plain()) else {
        return;
    };
    let host = &site.small;
    host.kill_everything();
    site.disk.make_read_only();
    host.launch(&[]);
    site.other.wait_established(1);
    let before = ring(&site.other);
    let container = site.lab.container(&site.other, "waiting");
    let answer = container.weft("attach", &[]);
    assert!(answer.err.contains("no answer yet"), "{answer:?}");
    assert_eq!(ring(&site.other), before);

    site.disk
        .make_writable_for(host.daemon_pid().expect("it runs"));
    let address = container.attach(&[]);
    let after = wait_for("both to have one ring", || {
        let rings = [ring(host), ring(&site.other)];
        (rings[0] == rings[1])
            .then(|| rings[0].clone())
            .ok_or_else(|| format!("{rings:?}"))
    });
    assert_ne!(after, before, "{address}");
    site.other.weft(&["stop"]).ok();
    host.kill_everything();
    host.launch(&[]);
    assert_eq!(ring(host), after);
}

#[test]
#[ignore = "needs root"]
fn a_daemon_starts_reloads_and_stops_without_a_write() {
    for is_read_only in [true, false] {
        let Some(site) = Site::new(Lab::encrypted()) else {
            return;
        };
        let host = &site.small;
        host.kill_everything();
        if is_read_only {
            site.disk.make_read_only();
        } else {
            site.disk.fill();
        }
        host.launch(&[]);
        wait_ping(&site.containers[0].namespace, "10.32.0.2");
        wait_trouble(host, "state-not-writable");
        if is_read_only {
            site.assert_commands_are_refused();
        }
        host.weft(&["reload"]).ok();
        site.assert_network_works();
        // The lock file still names the daemon that was killed.
        assert_eq!(host.try_launch(&[]).code, 3);
        host.weft(&["stop"]).ok();
        assert_eq!(host.processes(), []);
    }
}

#[test]
#[ignore = "needs root"]
fn unsaved_changes_outlast_a_reload_and_the_mark_of_a_stop_goes_when_the_disk_heals() {
    let Some(site) = Site::new(Lab::plain()) else {
        return;
    };
    let host = &site.small;
    let exposed = host.weft(&["expose"]).ok();
    ask(host, "POST", "/ip/released").ok();
    host.weft(&["stop"]).ok();
    site.disk.make_read_only();
    host.launch(&[]);
    let answer = host.weft(&["hide"]);
    assert!(
        answer.code != 0 && answer.err.contains("a restart would lose it"),
        "{answer:?}"
    );
    assert_eq!(ask(host, "DELETE", "/ip/released").status, 204);
    assert_eq!(ask(host, "DELETE", "/peer").status, 503);
    let assert_changed = || {
        assert!(
            !host
                .shell("ip -4 address show dev weave")
                .ok()
                .contains(exposed.trim())
        );
        assert_eq!(ask(host, "GET", "/ip/released").ok(), "");
    };
    host.weft(&["reload"]).ok();
    assert_changed();

    site.disk
        .make_writable_for(host.daemon_pid().expect("it runs"));
    wait_over(host, "state-not-writable");
    ask(host, "POST", "/ip/later").ok();
    wait_until("the start to be recorded", || {
        !host.path("state/weft.stopped").exists()
    });
    host.kill_everything();
    host.launch(&[]);
    assert_changed();
}

#[test]
#[ignore = "needs root"]
fn a_warning_that_cannot_be_written_does_not_end_the_program() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.shell("WEFT_PASSWORD=weak weft launch 2>/dev/full; weft status")
        .ok();
}
