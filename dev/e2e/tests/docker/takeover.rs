//! `takeover` beside a real engine (docs/migrating-from-weave.md). A stand-in has the place of Weave Net's router, with a database that
//! a real one wrote; `interop/takeover.rs` has the real one.

mod by_launch;

use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use lab::docker::Engine;
use lab::host::{Answer, Host};
use lab::polling::{wait_for, wait_until};
use lab::weave_in_docker::{self, DATABASE, EXPOSED, RANGE, Router};
use lab::{Lab, PASSWORD, names};
use wire::ipam::stored::{Database, Owned};

const WEB: &str = "10.40.3.3";
const STEPS: usize = 7;

/// A Weave Net host, with the container `web`.
struct Place {
    engine: Engine,
    host: Rc<Host>,
    database: PathBuf,
    lab: Lab,
}

impl Place {
    fn new(number: u8) -> Option<Self> {
        let lab = Lab::plain()?;
        let [host] = lab.hosts(["a"]);
        let engine = Engine::start(&host, number);
        let recorded = host.path("recorded.db");
        std::fs::write(&recorded, DATABASE).expect("written");
        let flags = format!(
            "--nickname old --ipalloc-range {RANGE} --proxy --dns-listen-address 172.21.{number}.1:53"
        );
        host.shell(&weave_in_docker::launch(
            Router::StandIn(&recorded),
            &host.path("original"),
            &flags,
        ))
        .ok();
        let id = host
            .shell(&weave_in_docker::start_beside_stand_in(
                "web",
                &format!("{WEB}/16"),
            ))
            .ok();
        let volume = engine.docker(&["inspect", "-f", "{{(index .Mounts 0).Source}}", "weavedb"]);
        let place = Self {
            engine,
            host,
            database: PathBuf::from(volume).join("weavedata.db"),
            lab,
        };
        let mut database = place.read();
        let held = Owned {
            is_container: true,
            cidrs: vec![(0x0a28_0303, 16)],
        };
        database.owned.insert(id.trim().to_owned(), held);
        std::fs::write(&place.database, database.encode()).expect("written");
        Some(place)
    }

    fn read(&self) -> Database {
        Database::decode(&std::fs::read(&self.database).expect("it is there")).expect("it is whole")
    }

    fn takeover(&self, flags: &str) -> Answer {
        let answer = self.host.shell(&format!("weft takeover {flags}"));
        assert!(!format!("{answer:?}").contains(PASSWORD));
        answer
    }

    /// Whether its router runs, and the restart policy.
    fn router(&self) -> String {
        self.engine.docker(&[
            "inspect",
            "-f",
            "{{.State.Running}} {{.HostConfig.RestartPolicy.Name}}",
            "weave",
        ])
    }

    /// Kills a takeover some time after it has named a step.
    fn interrupt(&self, flags: &[&str], step: usize, delay: Duration) {
        let mut takeover = self.host.launcher();
        takeover
            .args(["takeover", "--yes"])
            .args(flags)
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut child = takeover.spawn().expect("it starts");
        let mut lines = BufReader::new(child.stderr.take().expect("a pipe"))
            .lines()
            .map_while(Result::ok);
        assert!(
            lines.any(|line| line.starts_with(&format!("{step}/{STEPS} "))),
            "no step {step}"
        );
        std::thread::sleep(delay);
        child.kill().expect("it is ours");
        child.wait().expect("it ends");
    }

    fn assert_is_weft(&self) {
        assert_eq!(self.router(), "false no");
        // A daemon is ready before it has asked Docker which containers run.
        wait_for("the container to be listed", || {
            let attached = self.host.weft(&["ps"]).ok();
            assert!(attached.contains(EXPOSED), "{attached}");
            attached.contains(WEB).ok_or(attached)
        });
        assert!(
            self.host
                .status("peers")
                .starts_with("00:00:00:00:00:01(old)")
        );
        assert!(!self.host.weft(&["log"]).ok().contains("ERRO"));
        self.engine.wait_ping("web", "10.40.0.1");
    }

    /// Checks that an address which Weave Net has exposed stays open to other machines.
    fn assert_routes_for_everybody(&self) {
        let outside = self.lab.host("outside");
        self.lab.network("192.168.78", &[&self.host, &outside]);
        outside.shell("ip route add default via 192.168.78.1").ok();
        lab::traffic::wait_ping(&outside.namespace, WEB);
    }

    fn assert_is_weave_net(&self) {
        assert_eq!(
            (self.router().as_str(), self.host.daemon_pid()),
            ("true always", None)
        );
        assert!(!self.host.path("state/weft.passphrase").exists());
        let database = self.read();
        assert!(
            database
                .owned
                .values()
                .any(|held| held.is_container && held.cidrs == [(0x0a28_0303, 16)])
        );
        assert_eq!(database.direct_peers, ["192.168.77.2"]);
        assert!(
            self.engine
                .docker(&["exec", "web", "head", "-c", "4", "/w/w"])
                .starts_with("#!")
        );
    }
}

#[test]
#[ignore = "needs root and Docker"]
fn a_takeover_keeps_containers_attached_and_they_restart_after_weave_net_is_removed() {
    let Some(place) = Place::new(70) else { return };
    let Place { engine, host, .. } = &place;
    let interface = || engine.docker(&["exec", "web", "ip", "-o", "link", "show", "ethwe"]);
    let (before, bridge) = (interface(), host.namespace.index("weave"));
    assert!(place.takeover("").ok().contains("Nothing was changed"));
    let shown: serde_json::Value =
        serde_json::from_str(&place.takeover("--json").ok()).expect("JSON");
    assert!(
        shown["steps"][STEPS - 1]["undo"].is_string() && shown["done"] == false,
        "{shown}"
    );
    assert_eq!(
        std::fs::read_dir(host.path("state"))
            .expect("it is there")
            .count(),
        0
    );
    place.assert_is_weave_net();

    place.takeover("--yes --json").ok();
    place.assert_is_weft();
    place.assert_routes_for_everybody();
    assert_eq!(
        (interface(), host.namespace.index("weave")),
        (before, bridge)
    );
    let passphrase = host.path("state/weft.passphrase");
    assert_eq!(
        std::fs::read_to_string(&passphrase)
            .expect("it is there")
            .trim(),
        PASSWORD
    );
    assert_eq!(
        passphrase
            .metadata()
            .expect("it is there")
            .permissions()
            .mode()
            & 0o777,
        0o600
    );
    assert_eq!(
        host.shell(&format!(
            "grep -rl {PASSWORD} $WEFT_STATE_DIR $WEFT_RUN_DIR"
        ))
        .out
        .lines()
        .count(),
        1
    );
    assert!(host.weft(&["status"]).ok().contains("Encryption: enabled"));
    assert!(!host.shell("iptables-save").ok().contains("WEAVE"));
    names::wait_answer(&host.namespace, "172.21.70.1", &["web.weave.local"], &[WEB]);
    assert!(place.takeover("--yes").ok().contains("This host runs Weft"));
    remove_weave_net(&place);
}

fn remove_weave_net(place: &Place) {
    let Place { engine, host, .. } = place;
    engine.docker(&["rm", "-v", "weave", "weavevolumes"]);
    wait_until("our wait program", || {
        host.shell("docker restart web && docker exec web /w/w echo")
            .code
            == 0
    });
    engine.wait_ping("web", "10.40.0.1");
    engine.docker(&["rm", "-v", "weavedb"]);
    assert!(
        place
            .takeover("--undo --yes")
            .err
            .contains("hint: docker create --name weavedb")
    );
    host.shell("docker create --name weavedb -v /weavedb lab/busybox sh")
        .ok();
    assert!(
        place
            .takeover("--undo --yes")
            .ok()
            .contains("Start Weave Net as you did before")
    );
    host.shell("docker cp weavedb:/weavedb/weavedata.db $WEFT_RUN_DIR")
        .ok();
}

#[test]
#[ignore = "needs root and Docker"]
fn a_takeover_or_undo_killed_at_any_step_can_be_resumed_or_reverted() {
    let Some(place) = Place::new(71) else { return };
    let mut attached = Vec::new();
    for step in 1..=STEPS {
        let delay = Duration::from_millis([0, 8, 40][step % 3]);
        place.interrupt(&[], step, delay);
        place.takeover("--undo --yes").ok();
        place.assert_is_weave_net();

        place.interrupt(&[], step, delay / 2);
        place.takeover("--yes").ok();
        place.assert_is_weft();
        // What is given out meanwhile is known to Weave Net afterwards.
        let address = format!("10.40.4.{step}/16");
        let new = place
            .lab
            .attached(&place.host, &format!("n{step}"), &[&address]);
        let knows_it = || {
            place
                .read()
                .owned
                .values()
                .any(|held| held.cidrs == [(0x0a28_0400 + step as u32, 16)])
        };

        place.interrupt(&["--undo"], step, delay);
        place.takeover("--yes").ok();
        place.assert_is_weft();

        place.interrupt(&["--undo"], step, delay / 2);
        // It may have come to its end.
        let again = place.takeover("--undo --yes");
        assert!(
            again.code == 0 || again.err.contains("nothing to undo"),
            "{again:?}"
        );
        place.assert_is_weave_net();
        assert!(knows_it());
        let offloads = new.namespace.run("ethtool", &["-k", "ethwe"]);
        assert!(offloads.contains("tx-checksumming: off"), "{offloads}");
        attached.push(new);
    }
}

#[test]
#[ignore = "needs root and Docker"]
fn addresses_that_weave_net_allocates_after_an_interrupted_takeover_are_kept() {
    let Some(place) = Place::new(73) else { return };
    let give_out = |last: u8| {
        let (mut database, address) = (place.read(), [10, 40, 5, last]);
        let held = Owned {
            is_container: false,
            cidrs: vec![(u32::from_be_bytes(address), 16)],
        };
        database.owned.insert(format!("10.40.5.{last}"), held);
        std::fs::write(&place.database, database.encode()).expect("written");
    };
    place.interrupt(&[], 5, Duration::ZERO);
    give_out(1);
    place.takeover("--undo --yes").ok();
    assert!(place.read().owned.contains_key("10.40.5.1"));

    place.interrupt(&[], 5, Duration::ZERO);
    let anew = "docker rename weave former; docker run -d --name weave --restart always --net host --volumes-from former lab/busybox /entry/weaver";
    place.host.shell(anew).ok();
    give_out(2);
    place.takeover("--yes").ok();
    place.assert_is_weft();
    let late = place.lab.container(&place.host, "late");
    assert_eq!(late.weft("attach", &["10.40.5.2/16"]).code, 1);

    late.attach(&["10.40.5.9/16"]);
    give_out(3);
    assert!(
        place
            .takeover("--undo --yes")
            .err
            .contains("both Weft and Weave Net have run")
    );
    place.assert_is_weft();
}

#[test]
#[ignore = "needs root and Docker"]
fn an_impossible_takeover_or_undo_is_refused_with_the_reason_and_changes_nothing() {
    let Some(place) = Place::new(72) else { return };
    let refuses = |flags: &str, why: &str| {
        let answer = place.takeover(&format!("--yes {flags}"));
        assert!(answer.code == 1 && answer.err.contains(why), "{answer:?}");
    };
    for (options, flag, why) in [
        ("", "", "is stopped, but another router is running"),
        ("", "--awsvpc", "--awsvpc"),
        ("", "--plugin-v2", "managed plugin"),
        ("-e KUBERNETES_SERVICE_HOST=a", "", "Kubernetes"),
    ] {
        place
            .host
            .shell(&format!(
                "docker create --name other {options} --entrypoint /weaver lab/busybox {flag}"
            ))
            .ok();
        refuses("--container other", why);
        place.engine.docker(&["rm", "other"]);
    }
    let mut damaged = DATABASE.to_vec();
    damaged[40] ^= 1;
    let mut foreign = place.read();
    foreign.owned.clear();
    let (name, ring) = foreign.ring.as_mut().expect("it has one");
    (*name, ring.peer) = (wire::PeerName::from_u64(2), wire::PeerName::from_u64(2));
    for (bytes, why) in [
        (
            &DATABASE[..9000],
            "xdata.db as Weave Net's database: it is truncated",
        ),
        (&damaged, "it is damaged"),
        (b"text", "not a bbolt database"),
        (&foreign.encode(), "belongs to peer 00:00:00:00:00:02"),
    ] {
        std::fs::write(place.host.path("xdata.db"), bytes).expect("written");
        refuses(
            &format!("--db-prefix {}", place.host.path("x").display()),
            why,
        );
    }
    refuses("--undo", "nothing to undo");
    place
        .host
        .shell("echo other >$WEFT_STATE_DIR/weft.passphrase")
        .ok();
    refuses("", "weft.passphrase already exists");
    place.host.shell("rm $WEFT_STATE_DIR/weft.passphrase").ok();
    place.assert_is_weave_net();

    place
        .host
        .shell("echo piped-in | weft takeover --yes --password-file -")
        .ok();
    place
        .host
        .shell("grep -x piped-in $WEFT_STATE_DIR/weft.passphrase")
        .ok();
    place
        .host
        .shell("weft stop; rm $WEFT_STATE_DIR/weft.redb")
        .ok();
    refuses("--undo", "Weave Net's database is outdated");
    assert_eq!(place.router(), "false no");
}
