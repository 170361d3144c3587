//! Names on networks of the driver `weft`, and the DNS server inside their containers (docs/dns.md#names-on-a-network).

use lab::Lab;
use lab::docker::{Engine, IMAGE};
use lab::names::{Resolver, dig, short, status, wait_answer};
use lab::namespace::{Namespace, next_id};
use lab::polling::{during, wait_for, wait_until};

use super::Place;

/// The resolver in each container's `resolv.conf`.
const SERVER: &str = "127.0.0.11";
/// The options of a container whose outside resolver is that of [`outside`].
const WITH_OUTSIDE: [&str; 2] = ["--dns=127.0.0.53", "--dns-search=lan.test"];
/// The address of every name in `lan.test`.
const STRANGER: &str = "192.0.2.1";

/// Starts the LAN's resolver, inside the container that asks it.
fn outside(lab: &Lab, container: &Namespace) -> Resolver {
    let lan = format!("--address=/lan.test/{STRANGER}");
    let records = [&lan, "--local=/#/", "--txt-record=main,token"];
    Resolver::start(lab, container, "127.0.0.53", &records)
}

impl Place {
    /// Returns a container's namespace. Dropping it kills the container.
    fn inside(&self, container: &str) -> Namespace {
        let inspect = ["inspect", "-f", "{{.State.Pid}}", container];
        Namespace::of_process(&self.engine.docker(&inspect))
    }
}

#[test]
#[ignore = "needs root and Docker"]
fn a_container_resolves_the_names_of_its_networks_on_all_hosts() {
    let Some(lab) = Lab::plain() else { return };
    let hosts = lab.hosts(["a", "b"]);
    let one = Place::new(&hosts[0], 124, &[]);
    let two = Place::new(&hosts[1], 125, &[&hosts[0].address(0)]);
    hosts[0].wait_established(1);
    for place in [&one, &two] {
        place.try_create_named("My.Shop", &[]).ok();
    }
    one.try_create_named("other", &[]).ok();

    let alias = ["--network-alias", "db"];
    let far = one.start("far", "My.Shop", &[&alias[..], &["-h", "main"]].concat());
    one.start("decoy", "other", &alias);
    let near = two.start("near", "My.Shop", &alias);
    two.start("client", "My.Shop", &WITH_OUTSIDE);
    let client = two.inside("client");
    let _outside = outside(&lab, &client);

    let mut both = [far.as_str(), near.as_str()];
    both.sort_unstable();
    wait_answer(&client, SERVER, &["db"], &both);
    assert_eq!(short(&client, SERVER, &["db.my.shop", "+tcp"]), both);
    assert_eq!(short(&client, SERVER, &["near.db"]), [near.as_str()]);
    wait_answer(&client, SERVER, &["main"], &[&far]);
    assert_eq!(short(&client, SERVER, &["-x", &far]), ["far.my.shop."]);
    assert!(status(&client, SERVER, &["far.weave.local"]).starts_with("NXDOMAIN"));
    assert_eq!(short(&client, SERVER, &["main", "TXT"]), ["\"token\""]);
    a_link_comes_first_from_the_first_query(&two, &far);

    let local = other_names_are_dockers(&two, &client);
    the_first_network_with_a_name_decides(&two, &client, &both);
    an_unhealthy_neighbour_is_left_out(&two, &client);
    a_published_port_reaches_a_server_on_its_own_name(&two);

    let look_up = || {
        assert_eq!(short(&client, SERVER, &["far"]), [far.as_str()]);
        assert_eq!(short(&client, SERVER, &["local"]), [local.as_str()]);
    };
    during(look_up, || two.host.weft(&["reload"]).ok());

    // While no daemon runs, a query for another host's name gets neither an answer of Docker's nor an error.
    let look_up = || {
        let outcome = dig(&client, SERVER, &["far", "+time=1"]);
        let is_right = outcome.contains(&far) || outcome.contains("timed out");
        assert!(is_right || outcome.contains("SERVFAIL"), "{outcome}");
    };
    during(look_up, || {
        two.host.kill_daemon();
        wait_answer(&client, SERVER, &["far", "+time=1"], &[&far]);
    });

    docker_answers_while_the_daemon_is_stopped(&two, &client, (&near, &local));
    two.launch(&[&hosts[0].address(0)]);
    wait_answer(&client, SERVER, &["far", "+time=1"], &[&far]);
    all_queries_return_to_docker(&two, &client, &local);
    for place in [&one, &two] {
        let all = place.engine.docker(&["ps", "-aq"]);
        let remove = ["rm", "-f"].into_iter().chain(all.split_whitespace());
        place.engine.docker(&Vec::from_iter(remove));
    }
}

fn all_queries_return_to_docker(place: &Place, client: &Namespace, local: &str) {
    place
        .engine
        .docker(&["network", "disconnect", "My.Shop", "client"]);
    assert_eq!(short(client, SERVER, &["local"]), [local]);
    assert!(
        !client
            .run("nft", &["list", "tables"])
            .contains("weft_container")
    );
    wait_until("Weft's sockets to be closed", || {
        !client.run("ss", &["-lntu"]).contains(":61053")
    });

    let near_inside = place.inside("near");
    place.host.weft(&["reset", "--force"]).ok();
    assert!(
        !near_inside
            .run("nft", &["list", "tables"])
            .contains("weft_container")
    );
    // Without the driver, the Engine would take a minute to remove each container.
    place.launch(&[]);
}

fn a_link_comes_first_from_the_first_query(place: &Place, far: &str) {
    let run = ["run", "--rm", "--net", "My.Shop", "--link", "far:db", IMAGE];
    let look_up = [&run[..], &["nslookup", "-type=a", "db."]].concat();
    assert_eq!(addresses_in(&place.engine.docker(&look_up)), [far]);
}

/// Returns the addresses that `nslookup` has found.
fn addresses_in(output: &str) -> Vec<&str> {
    output
        .lines()
        .filter_map(|line| line.strip_prefix("Address: "))
        .collect()
}

/// The client is on `My.Shop`, whose `db` has these `replicas`. Each query follows a change at once.
fn the_first_network_with_a_name_decides(place: &Place, client: &Namespace, replicas: &[&str]) {
    let alias = ["--network-alias", "db"];
    place.engine.docker(&["network", "create", "Blog"]);
    place.start("late", "plain", &alias);
    assert_eq!(short(client, SERVER, &["db"]), replicas);

    let own = place.start("own", "Blog", &alias);
    place
        .engine
        .docker(&["network", "connect", "Blog", "client"]);
    assert_eq!(short(client, SERVER, &["db"]), [own.as_str()]);
    assert_eq!(short(client, SERVER, &["db.my.shop"]), replicas);
    place.engine.docker(&["kill", "own"]);
    assert_eq!(short(client, SERVER, &["db"]), replicas);
    place.engine.docker(&["start", "own"]);
    assert_eq!(
        short(client, SERVER, &["db", "+tcp"]),
        [place.address("own")]
    );
    place.engine.docker(&["rm", "-f", "own"]);
}

fn docker_answers_while_the_daemon_is_stopped(
    place: &Place,
    client: &Namespace,
    (near, local): (&str, &str),
) {
    place.host.weft(&["stop"]).ok();
    for (name, address) in [
        ("near", near),
        ("local", local),
        ("far.away.lan.test", STRANGER),
    ] {
        for transport in ["+notcp", "+tcp"] {
            assert_eq!(short(client, SERVER, &[name, transport]), [address]);
        }
    }

    // Docker would ask the LAN for `far`, and prefer the bridge's `db`.
    for name in ["FAR.lan.test", "db"] {
        let outcome = dig(client, SERVER, &[name, "+time=1"]);
        assert!(outcome.contains("timed out"), "{outcome}");
    }
    let outcome = dig(client, SERVER, &["far.lan.test", "+tcp", "+time=1"]);
    assert!(outcome.contains("FORMERR"), "{outcome}");
}

#[test]
#[ignore = "needs root and Docker"]
fn names_outlast_a_restart_of_the_engine() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let mut place = Place {
        engine: Engine::start_with(&host, &["--bip", "172.21.187.1/24", "--live-restore"]),
        driver: format!("weft{}", next_id()),
        host,
    };
    place.launch(&[]);
    place.try_create_named("shop", &[]).ok();

    // With few source ports, most queries meet the conntrack entry of an earlier one.
    let few_ports = [
        "--sysctl=net.ipv4.ip_local_port_range=40000 40031",
        "--network-alias=db",
    ];
    place.start("client", "shop", &[&WITH_OUTSIDE[..], &few_ports].concat());
    let client = place.inside("client");
    let _outside = outside(&lab, &client);
    let names = ["www.lan.test"; 40];
    assert_eq!(short(&client, SERVER, &names), [STRANGER; 40]);

    let target = place.start("target", "shop", &[]);
    let script =
        "until ip -4 addr | grep -q ethwe; do :; done; nslookup -type=a db.; exec sleep 1000";
    let run = [
        "run",
        "-d",
        "--name=linked",
        "--restart=always",
        "--net=shop",
        "--link=target:db",
    ];
    place
        .engine
        .docker(&[&run[..], &[IMAGE, "sh", "-c", script]].concat());
    let wait_lookups = |place: &Place, count: usize| {
        wait_for("the link to lead to its target", || {
            let log = place.engine.docker(&["logs", "linked"]);
            let is_right = addresses_in(&log) == vec![target.as_str(); count];
            is_right.then_some(()).ok_or(log)
        });
    };
    wait_lookups(&place, 1);

    // The Engine starts this container again before it serves any request.
    let linked = place.inside("linked");
    place.engine.stop();
    drop(linked);
    place.engine.start_again();
    wait_lookups(&place, 2);
    assert_eq!(short(&client, SERVER, &names), [STRANGER; 40]);
}

/// Connects the client to a bridge network too, and returns the address of the container `local` there.
fn other_names_are_dockers(place: &Place, client: &Namespace) -> String {
    place.engine.docker(&["network", "create", "plain"]);
    let local = place.start("local", "plain", &[]);
    place
        .engine
        .docker(&["network", "connect", "plain", "client"]);

    for transport in ["+notcp", "+tcp"] {
        assert_eq!(
            short(client, SERVER, &["local", transport]),
            [local.as_str()]
        );
    }
    local
}

/// Docker's resolver knows a container on its own host, whatever its health.
fn an_unhealthy_neighbour_is_left_out(place: &Place, client: &Namespace) {
    let check = [
        "--label=weft.dns.require-healthy",
        "--health-cmd=cat /well",
        "--health-interval=500ms",
    ];
    let address = place.start("patient", "My.Shop", &check);
    for transport in ["+notcp", "+tcp"] {
        wait_until("the name to be denied", || {
            status(client, SERVER, &["patient", transport]).starts_with("NXDOMAIN")
        });
    }
    let own = ["exec", "patient", "nslookup", "-type=a", "patient."];
    assert!(place.engine.docker(&own).contains(&address));

    place.engine.docker(&["exec", "patient", "touch", "/well"]);
    wait_answer(client, SERVER, &["patient"], &[&address]);
    place.engine.docker(&["rm", "-f", "patient"]);
}

fn a_published_port_reaches_a_server_on_its_own_name(place: &Place) {
    let script = "echo hello >/index.html; httpd -p 81; exec httpd -f -p $(hostname -i):80";
    let run = ["run", "-d", "--net", "My.Shop", "-p", "8080-8081:80-81"];
    place
        .engine
        .docker(&[&run[..], &[IMAGE, "sh", "-c", script]].concat());

    for port in [8080, 8081] {
        let url = format!("http://{}:{port}/", place.host.address(0));
        wait_for("the server to answer", || {
            place
                .host
                .namespace
                .try_run("busybox", &["wget", "-Y", "off", "-qO-", &url])
        });
    }
}
