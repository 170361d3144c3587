//! The commands and defaults that Weave Net's scripts rely on (`dev/xtask/src/tidy/claims/weave-tests.tsv`).

use lab::Lab;

use crate::docker::proxy_wire::make_certificates;
use crate::docker::shell::Shell;

const PROXY_PORTS: &str = "ss -Hltn sport = :12375 | awk '{ print $4 }'";

/// T690, and T610 for commits.
#[test]
#[ignore = "needs root and Docker"]
fn only_weave_opens_a_proxy_port_beside_an_engine_on_tcp() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let shell = Shell::new(host, &["-H", "tcp://0.0.0.0:2375", "--tls=false"]);
    let own = shell.host.address(0);
    let by_tcp =
        |script: &str| shell.run(&format!("export DOCKER_HOST=tcp://{own}:2375; {script}"));
    for launch in [
        "weft launch --no-encryption",
        "weave launch --docker-api $DIR/docker.sock",
    ] {
        assert_eq!(
            by_tcp(&format!("{launch}; {PROXY_PORTS}; weft stop")),
            "",
            "{launch}"
        );
    }
    let said = by_tcp("WEAVE_DOCKER_ARGS=-m1g weave launch 2>&1");
    for expected in [
        &format!("listens on tcp://{own}:12375"),
        "root access",
        "WEAVE_DOCKER_ARGS has no effect",
    ] {
        assert!(said.contains(expected), "{said}");
    }
    by_tcp(
        "eval $(weave env extra); weave stop; weave launch; weave reload; docker run --name draft box echo",
    );
    assert_eq!(shell.run(PROXY_PORTS), format!("{own}:12375"));
    shell.run(
        "test ! -e run/weave.sock; weave prime extra; docker $(weave config extra) commit draft saved",
    );
    assert_eq!(
        shell.run("docker inspect -f '{{.Config.Entrypoint}}' saved"),
        "[/w/w]"
    );
    shell.fails(
        &format!("weave stop; DOCKER_CLIENT_ARGS='--tls -H {own}:2375' weave launch"),
        "uses TLS",
    );
}

#[test]
#[ignore = "needs root and Docker"]
fn the_proxy_port_of_weave_verifies_clients_as_the_engine_does() {
    let Some(lab) = Lab::plain() else { return };
    make_certificates(lab.directory());
    let keys = lab.directory().display();
    let flags = format!(
        "-H tcp://127.0.0.1:2376 --tlsverify --tlscacert {keys}/ca.pem --tlscert {keys}/cert.pem --tlskey {keys}/key.pem"
    );
    let mut shell = Shell::new(lab.host("a"), &Vec::from_iter(flags.split(' ')));
    shell.run(&format!(
        "export DOCKER_HOST=tcp://127.0.0.1:2376 DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH={keys}
        weave launch --docker-api $DIR/docker.sock; docker $(weave config) run --rm box ip link show ethwe"
    ));
    assert_eq!(shell.run(PROXY_PORTS), "127.0.0.1:12375");
    shell.fails("curl -sSk https://127.0.0.1:12375/_ping", "curl:");
    shell.engine.stop();
    shell.run("rm -r docker/root");
    let _without_tls = lab::docker::Engine::start_with(&shell.host, &[]);
    shell.run("weft reload");
    shell.fails("curl -sSf http://127.0.0.1:12375/_ping", "curl:");
}

/// T280.
#[test]
#[ignore = "needs root and Docker"]
fn attach_rewrites_the_hosts_file_and_can_leave_dns_alone() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::launched(&lab);
    shell.run("docker run -d $(weave dns-args --name=web -h x) --name web -h web.weave.local box");
    shell.fails("weft attach --add-host nonsense web", "use NAME:ADDRESS");
    assert_eq!(shell.run("addresses web"), "");
    shell.run("weft attach --rewrite-hosts --without-dns web; weft reload");
    assert_eq!(
        shell.run("docker exec web hostname -i; weft dns-lookup web"),
        "10.32.0.1"
    );
    shell.run("weave attach --add-host=db:10.9.9.9 web");
    assert_eq!(
        shell.run("docker exec web grep -w db /etc/hosts; weft dns-lookup web"),
        "10.9.9.9 db 10.32.0.1"
    );
}

#[test]
#[ignore = "needs root and Docker"]
fn containers_on_attached_bridges_reach_each_other_with_their_own_addresses() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    let a = Shell::new(
        a,
        &["--bip", "10.2.1.1/16", "--fixed-cidr", "10.2.1.128/25"],
    );
    let b = Shell::new(
        b,
        &["--bip", "10.2.2.1/16", "--fixed-cidr", "10.2.2.128/25"],
    );
    assert_eq!(a.try_run("weave docker-bridge-ip").out, "10.2.1.1");
    a.fails("weave bridge-type", "no bridge");
    assert_eq!(a.run("launch; weave bridge-type"), "bridged_fastdp");
    let launch = format!(
        "launch --no-fastdp --mtu 1376 {}; weave bridge-type",
        a.host.address(0)
    );
    assert_eq!(b.run(&launch), "bridge");
    for name in ["weave", "lo", "nosuch"] {
        a.fails(&format!("weft attach-bridge {name}"), "cannot attach");
    }
    let [_, server] = [&a, &b].map(|shell| {
        shell.run("weave attach-bridge; weft attach-bridge docker0; weft reload");
        shell.run("docker run -d --name web box");
        shell.run("docker exec web hostname -i")
    });
    a.engine.wait_ping("web", &server);
    let ncat = "nsenter --net -t $(docker inspect -f '{{.State.Pid}}' web) timeout 60 ncat";
    b.run(&format!(
        "{ncat} -l 80 -c 'echo $NCAT_REMOTE_ADDR' >/dev/null 2>&1 &"
    ));
    a.wait(
        &format!("{ncat} --recv-only {server} 80"),
        &a.run("docker exec web hostname -i"),
    );
    a.run("weft reset");
    assert!(a.host.namespace.interfaces("vethwe").is_empty());
}
