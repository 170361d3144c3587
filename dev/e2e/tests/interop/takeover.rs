//! Live: three hosts of the original, in its containers and with a passphrase, become Wefts one by one and go back, by the
//! commands of docs/migrating-from-weave.md. `WEFT_PEER_WEAVER` names its router and `WEFT_PEER_WAIT` its wait program.

use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use lab::docker::{Engine, IMAGE};
use lab::guide::Guide;
use lab::host::Host;
use lab::namespace::{Namespace, next_id};
use lab::polling::{Stopwatch, wait_for, wait_until};
use lab::steady::{self, Load, Seen};
use lab::traffic::wait_ping;
use lab::weave::find_weaver;
use lab::weave_in_docker::{self, Router};
use lab::{Lab, names};

const PROXY: &str = "tcp://127.0.0.1:12375";
/// What is promised for the streams of a host that changes.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Less than the shortest change takes.
const NO_PAUSE: Duration = Duration::from_millis(500);

struct Place {
    engine: Engine,
    host: Rc<Host>,
    /// Where its names are answered.
    server: String,
    /// The socket of its drivers.
    socket: String,
}

/// A container of Docker's.
struct Guest {
    namespace: Namespace,
    name: String,
    address: String,
}

impl Place {
    fn new(host: &Rc<Host>, number: u8, programs: (&Path, &Path)) -> Option<Self> {
        let (engine, server) = (Engine::start(host, number), format!("172.21.{number}.1"));
        let socket = format!("/run/docker/plugins/weave{}.sock", next_id());
        let flags = format!(
            "--name {} --nickname {} --ipalloc-range 10.32.0.0/12 --dns-listen-address {server}:53 --proxy -H {PROXY} --no-rewrite-hosts \
             --plugin --plugin-socket '' --plugin-mesh-socket {socket} 192.168.77.1 192.168.77.2 192.168.77.3",
            host.peer_name(),
            host.name()
        );
        host.shell(&weave_in_docker::launch(
            Router::Real(programs.0, programs.1),
            &host.path("original"),
            &flags,
        ))
        .ok();
        Some(Self {
            engine,
            host: Rc::clone(host),
            server,
            socket,
        })
    }

    /// Whichever router it has.
    fn wait_connected(&self) {
        wait_for(&format!("two connections of {}", self.host.name()), || {
            let status = self
                .host
                .shell("curl -s 127.0.0.1:6784/status/connections")
                .out;
            let is_connected = status.matches(" established ").count() == 2;
            is_connected
                .then_some(())
                .ok_or_else(|| status + &self.host.shell("docker logs --tail 20 weave").err)
        });
    }

    fn start(&self, name: &str, by: &str) -> Guest {
        let run = format!(
            "docker {by} -d --stop-timeout 0 --name {name} -h {name}.weave.local {IMAGE} sleep 100000"
        );
        self.host.shell(&run).ok();
        self.guest(name)
    }

    fn start_by_proxy(&self, name: &str) -> Guest {
        self.start(
            &format!("{name}-{}", self.host.name()),
            &format!("-H {PROXY} run"),
        )
    }

    fn guest(&self, name: &str) -> Guest {
        let namespace =
            Namespace::of_process(
                &self
                    .engine
                    .docker(&["inspect", "-f", "{{.State.Pid}}", name]),
            );
        let address = wait_for("its address", || {
            let all = namespace.ip(&["-o", "-4", "address"]);
            let own = all.split(' ').find_map(|word| word.strip_suffix("/12"));
            own.map(str::to_owned).ok_or_else(|| all.clone())
        });
        Guest {
            namespace,
            name: name.to_owned(),
            address,
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.host
            .shell("docker stop weave; docker ps -q | xargs -r docker kill");
        // Other engines of this machine would ask there.
        let _ = std::fs::remove_file(&self.socket);
    }
}

#[test]
#[ignore = "needs root, Docker, Weave Net and an idle machine"]
fn three_originals_become_wefts_one_by_one_and_go_back_while_their_containers_talk() {
    let Some((router, lab)) = find_weaver().zip(Lab::encrypted()) else {
        return;
    };
    let Some(wait) = lab::require::given("WEFT_PEER_WAIT") else {
        return;
    };
    let hosts = lab.hosts(["a", "b", "c"]);
    let places = hosts
        .iter()
        .zip(60..)
        .map(|(host, number)| Place::new(host, number, (&router, &wait)));
    let Some(places) = places.collect::<Option<Vec<_>>>() else {
        return;
    };
    let forth_and_back = ["Take over a running router", "Go back"];
    let mut guide = Guide::new(include_str!("../../../../docs/migrating-from-weave.md"))
        .only(|heading| forth_and_back.contains(&heading));
    let forth = guide.take(forth_and_back[0]) + &guide.take(forth_and_back[0]);
    let back = guide.take(forth_and_back[1]);
    places.iter().for_each(Place::wait_connected);
    let mut guests = Vec::from_iter(places.iter().map(|place| place.start_by_proxy("first")));
    wait_until("the network of the plugin", || {
        hosts[1].shell("docker network inspect weave").code == 0
    });
    guests.push(places[1].start("plugged", "run --net weave"));
    assert_all_well(&places, &guests);

    let rest = || std::thread::sleep(Duration::from_secs(3));
    lab::say(&format!(
        "without a change: {:?}\n",
        during_streams(&guests[..3], 0, &rest)
    ));
    for (round, commands) in [("weft", &forth), ("back", &back)] {
        for (at, place) in places.iter().enumerate() {
            let seen = during_streams(&guests[..3], 0, &|| {
                let watch = Stopwatch::start();
                place.host.shell(commands).ok();
                places.iter().for_each(Place::wait_connected);
                lab::say(&format!(
                    "{round} {}: all are connected after {watch}\n",
                    place.host.name()
                ));
                assert!(watch.elapsed() < PAUSE_MAX * 2);
            });
            lab::say(&format!("  {seen:?}\n"));
            assert!(seen.iter().all(|seen| seen.longest_pause < PAUSE_MAX));
            assert!(
                seen[(at + 1) % 3].longest_pause < NO_PAUSE,
                "between the two others"
            );
            assert!(!place.host.weft(&["log"]).ok().contains("bridge-not-ours"));
            guests.push(place.start_by_proxy(round));
            guests.push(place.start(&format!("{round}-plugged-{at}"), "run --net weave"));
            assert_all_well(&places, &guests);
        }
        // By our program first, then by its own again. They end with their namespaces.
        for (at, place) in places.iter().enumerate() {
            let name = guests.remove(at).name;
            place.engine.docker(&["restart", &name]);
            guests.insert(at, place.guest(&name));
        }
        assert_all_well(&places, &guests);
    }
}

#[test]
#[ignore = "needs root, Docker and Weave Net"]
fn a_takeover_keeps_the_names_and_the_masquerading_that_the_router_has() {
    let Some((router, lab)) = find_weaver().zip(Lab::plain()) else {
        return;
    };
    let Some(wait) = lab::require::given("WEFT_PEER_WAIT") else {
        return;
    };
    let [host] = lab.hosts(["a"]);
    let Some(place) = Place::new(&host, 63, (&router, &wait)) else {
        return;
    };
    wait_until("the router", || {
        host.shell("curl -sf 127.0.0.1:6784/status").code == 0
    });
    host.shell(
        "curl -sf -d 'replace=true' 127.0.0.1:6784/connect; curl -sf -m 60 127.0.0.1:6784/ring",
    )
    .ok();
    let named = place.start_by_proxy("named");
    // The requests and the interface of `weave expose`, `dns-add` and `attach --without-dns`.
    host.shell(&format!(
        r#"ask() {{ method=$1 path=$2; shift 2; curl -sf -X $method "$@" 127.0.0.1:6784/$path; }}
        ask POST expose/10.2.0.1/24; ask POST expose/10.3.0.1/24?skipNAT=true
        ask PUT name/weave:expose/10.2.0.1 -d fqdn=host.weave.local
        ask PUT name/weave:extern/192.0.2.9 -d fqdn=far.weave.local
        id=$(docker inspect -f '{{{{.Id}}}}' {name})
        ask PUT name/$id/{address} -d fqdn=alias.weave.local
        ask PUT name/$id/192.0.2.8 -d fqdn=virtual.weave.local
        docker run -d --name unnamed -h unnamed.weave.local --stop-timeout 0 {IMAGE} sleep 100000
        pid=$(docker inspect -f '{{{{.State.Pid}}}}' unnamed)
        ip link add vethwepl$pid up master weave type veth peer name ethwe netns $pid
        nsenter -t $pid -n sh -c 'ip address add 10.2.0.7/24 dev ethwe && ip link set ethwe up'"#,
        name = named.name,
        address = named.address
    ))
    .ok();

    let preview = host.shell("weft takeover").ok();
    assert!(
        preview.contains("virtual.weave.local (192.0.2.8) is kept, but"),
        "{preview}"
    );
    host.shell("weft takeover --yes").ok();
    for (name, address) in [
        ("host", "10.2.0.1"),
        ("far", "192.0.2.9"),
        ("alias", &named.address),
        ("virtual", "192.0.2.8"),
        (&named.name, &named.address),
    ] {
        names::wait_answer(
            &host.namespace,
            &place.server,
            &[&format!("{name}.weave.local")],
            &[address],
        );
    }
    assert!(!host.status("dns").contains("unnamed"));
    let rules = host
        .shell("nft list table inet weft | grep masquerade")
        .ok();
    assert!(
        rules.contains("10.2.0.0/24") && !rules.contains("10.3.0.0/24"),
        "{rules}"
    );
}

/// Streams from each of the guests to the next, from this one on; what each saw.
fn during_streams(guests: &[Guest], at: usize, work: &dyn Fn()) -> Vec<Seen> {
    let Some(from) = guests.get(at) else {
        work();
        return Vec::new();
    };
    let (to, mut rest) = (&guests[(at + 1) % guests.len()], Vec::new());
    let seen = steady::during(
        &from.namespace,
        (&to.namespace, &to.address),
        Load::LIGHT,
        || rest = during_streams(guests, at + 1, work),
    );
    [vec![seen], rest].concat()
}

/// Each has an address of its own, at which it is reached, and its name on every host.
fn assert_all_well(places: &[Place], guests: &[Guest]) {
    assert_eq!(
        BTreeSet::from_iter(guests.iter().map(|guest| &guest.address)).len(),
        guests.len()
    );
    for guest in guests {
        for (place, first) in places.iter().zip(guests) {
            wait_ping(&first.namespace, &guest.address);
            let name = format!("{}.weave.local", guest.name);
            names::wait_answer(
                &place.host.namespace,
                &place.server,
                &[&name],
                &[&guest.address],
            );
        }
    }
}
