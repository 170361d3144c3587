//! Weft keeps attachments, DNS names and the network `weave` equal to what Docker Engine has.

use lab::Lab;
use lab::health_conditions::{wait_over, wait_trouble};

use crate::docker::shell::Shell;

const NAMES: &str = "weft status dns | cut -d ' ' -f 1";

/// Returns a script that prints the first label of the reverse name of each of these DNS names.
fn reverse_names(names: &str) -> String {
    format!(
        "server=$(weft dns-args | sed 's/--dns=//; s/ .*//')
        for name in {names}; do dig +short @$server -x $(weft dns-lookup $name) | cut -d . -f 1; done"
    )
}

#[test]
#[ignore = "needs root and Docker"]
fn names_follow_connect_rename_and_disconnect() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::launched(&lab);
    shell.run("docker run -d --name late box; docker network connect --alias short weave late");
    shell.run("px run -d --name web box; px run -d --name fixed -h own.weave.local box");
    shell.wait(NAMES, "late own short web");
    shell.run("weft dns-add late -h extra; weft dns-add web -h www");
    shell.run("for name in late web fixed; do docker rename $name ${name}2; done");
    shell.wait(NAMES, "extra late2 own short web2 www");
    shell.wait(&reverse_names("short own www"), "late2 own web2");
    for restart in ["weft reload", "weft stop; launch"] {
        shell.run(restart);
        shell.wait(NAMES, "extra late2 own short web2 www");
        shell.wait(&reverse_names("short own www"), "late2 own web2");
    }
    shell.run("docker network disconnect weave late2");
    assert_eq!(shell.run(NAMES), "own web2 www");
    shell.run("weft stop; docker rename web2 web3; launch");
    shell.wait(NAMES, "own web3 www");

    shell.run("docker rm -f web3 fixed2");
    name_new_containers_by_their_host_names(&shell);
}

fn name_new_containers_by_their_host_names(shell: &Shell) {
    shell.run("px run -d --name proxied -h rabbit1 box");
    shell.run("docker run -d --name worker -h rabbit2 --net weave box");
    shell.run("docker run -d --name hand -h rabbit3 box; weft attach hand");
    for restart in ["true", "weft reload", "weft stop; launch"] {
        shell.run(restart);
        shell.wait(NAMES, "rabbit1 rabbit2 worker");
        shell.wait(&reverse_names("rabbit1 rabbit2"), "rabbit1 worker");
    }
}

#[test]
#[ignore = "needs root and Docker"]
fn a_removed_name_stays_away_and_no_name_outlives_its_address() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::launched(&lab);
    shell.run("docker run -d --name web --net weave --network-alias gone box");
    shell.run("docker run -d --name hand -h hand.weave.local box; weft attach hand");
    shell.wait(NAMES, "gone hand web");
    shell.run("weft dns-remove web -h gone; docker rename web web2; docker restart -t 0 hand");
    shell.wait(NAMES, "web2");

    shell.run("px run -d --name proxied box; weft dns-remove proxied");
    for command in ["weft reload", "weft stop; launch"] {
        shell.run(command);
        shell.wait(NAMES, "web2");
    }
    shell.run("docker restart -t 0 web2 proxied");
    shell.wait(NAMES, "gone proxied web2");
    shell.run("weft reload");
    shell.wait(NAMES, "gone proxied web2");
}

#[test]
#[ignore = "needs root and Docker"]
fn a_labelled_container_is_in_dns_only_while_it_is_healthy_and_no_label_is_ignored() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::launched(&lab);
    let check = "--health-cmd 'test -e /well' --health-interval 1s --health-retries 1";
    let flags = format!("{check} -l weft.dns.require-healthy");
    shell.run(&format!(
        "px run -d --name api {flags} box; docker run -d --name db --net weave {flags} box"
    ));
    shell.run(&format!(
        "px run -d --name plain {check} box; weft dns-add api -h pool"
    ));
    assert_eq!(shell.run(NAMES), "plain");
    for _ in 0..2 {
        shell.run("for name in api db; do docker exec $name touch /well; done");
        shell.wait(NAMES, "api db plain pool");
        shell.run("for name in api db; do docker exec $name busybox rm /well; done");
        shell.wait(NAMES, "plain");
        shell.run("weft reload");
        assert_eq!(shell.run(NAMES), "plain");
    }

    refuse_ignored_settings_without_policy(&shell);
    stop_containers_that_docker_starts_unasked(&shell);
}

fn refuse_ignored_settings_without_policy(shell: &Shell) {
    shell.engine.image("ruled", &["LABEL weft.ingress=none"]);
    shell.run(
        "named() { docker network create -d weft-$DRIVER --ipam-driver weft-$DRIVER $*; }
        named shop; named --label weft.egress=none labelled",
    );

    for (arguments, remedy) in [
        (
            "--net shop -l weft.ingress=none box",
            "driver-opt=weft.ingress",
        ),
        ("--net weave -l weft.ingress=none box", "policy"),
        ("--net shop -l weft.ingres=none box", "write weft.ingress"),
        ("--net shop -l weft.audit=true box", "driver-opt=weft.audit"),
        (
            "--net shop -l weft.dns.healthy box",
            "weft.dns.require-healthy",
        ),
        ("--net shop ruled", "--label weft.ingress="),
        ("--net name=shop,driver-opt=weft.ingress=none box", "policy"),
        (
            "--net name=shop,driver-opt=firewall=on box",
            "unknown option firewall",
        ),
        ("--net labelled box", "the label weft.egress"),
    ] {
        for client in ["docker", "px"] {
            let script = format!("{client} run --rm {arguments} echo");
            let answer = shell.try_run(&script);
            let is_explained = answer.err.contains(remedy) || client == "px";
            assert!(answer.code == 125 && is_explained, "{script}: {answer:?}");
        }
    }

    shell.fails(
        "px run --rm ruled echo",
        "the image has the label weft.ingress",
    );
    shell.fails(
        "px run --rm --net shop -e WEAVE_CIDR=10.2.1.1/24 box echo",
        "use --ip",
    );
    shell.fails(
        "network --subnet 10.40.0.0/24 -o encrypted wrong",
        "unknown option encrypted",
    );
    shell.fails(
        "network --subnet 10.40.0.0/24 --ipam-opt a=b wrong",
        "unknown option a",
    );
    shell.run(
        "px run --rm -l weft.ingress= ruled echo; docker run --rm --net shop -l weft.ingress= -l web.ingress=1 ruled echo",
    );

    shell.run("docker run -d --name alone --net none -l weft.ingress=none box");
    shell.fails("weft attach alone", "does not enforce");
    shell.run("docker run -d --name inherits ruled sleep 1000");
    shell.fails(
        "docker network connect shop inherits",
        "driver-opt=weft.ingress",
    );
    shell.run("docker rm -f alone inherits; docker network rm labelled");
}

fn stop_containers_that_docker_starts_unasked(shell: &Shell) {
    let running = "docker ps --filter label=case --format '{{.Names}}'";
    shell.run("docker network create -o weft.egress=none foreign; docker network create own");
    wait_trouble(&shell.host, "policy-label-ignored");

    // An upgrade stops no container.
    shell.run("weft stop; docker run -d --name earlier -l case -l weft.ingress=none box; launch");
    for flags in [
        "-l weft.ingress=none",
        "-l weft.egres=none --net host",
        "--net name=own,driver-opt=weft.ingress=none",
        "--net foreign",
        "--net shop -l weft.dns.require-healthy",
    ] {
        shell.run(&format!(
            "docker run -d --restart always -l case {flags} box"
        ));
        shell.wait(running, "earlier");
    }
    assert!(wait_trouble(&shell.host, "health-check-missing").contains("was stopped"));

    shell.run("docker rm -f $(docker ps -aq --filter label=case); docker network rm foreign");
    wait_over(&shell.host, "policy-label-ignored");
    wait_over(&shell.host, "health-check-missing");
}

#[test]
#[ignore = "needs root and Docker"]
fn a_container_leaves_a_shared_name_at_its_stop_signal_and_keeps_its_own() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::launched(&lab);
    // Their first processes ignore all signals.
    shell
        .run("docker run -d --name plugged --net weave --network-alias web --stop-signal QUIT box");
    shell.run(
        "for name in proxied other; do px run -d --name $name box; weft dns-add $name -h web; done",
    );
    let replicas = "weft dns-lookup web | wc -l";
    shell.wait(replicas, "3");

    shell.run("docker kill -s HUP plugged; docker kill -s QUIT other; docker kill -s TERM proxied");
    shell.wait(replicas, "2");
    shell.run("docker kill -s QUIT plugged");
    shell.wait(replicas, "1");
    assert_eq!(
        shell.run("weft dns-lookup web"),
        shell.run("weft dns-lookup other")
    );
    assert_eq!(shell.run("weft dns-lookup plugged | wc -l"), "1");

    shell.run("docker restart -t 0 plugged");
    shell.wait(replicas, "2");
}

#[test]
#[ignore = "needs root and Docker"]
fn a_detach_and_a_change_of_subnet_last_until_the_container_restarts() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::launched(&lab);
    shell.run("px run -d --name off --init box; px run -d --name moved box");
    shell.wait(
        "for name in off moved; do docker top $name -o pid,comm; done | grep -c sleep",
        "2",
    );
    shell.run("weft detach off; weft detach moved; weft attach 10.2.0.1/24 moved");
    for restart in ["weft reload", "weft upgrade", "weft stop; launch"] {
        // A new container is attached after those that the daemon found at its start.
        shell.run(&format!("{restart}; px run --rm box echo"));
        assert_eq!(
            shell.run("addresses off; addresses moved"),
            "10.2.0.1/24",
            "{restart}"
        );
    }
    assert_eq!(shell.run("px exec off echo ran"), "ran");
    shell.run("px restart -t 0 moved; weft stop; docker restart -t 0 off; launch");
    let subnets = "(addresses off; addresses moved; weft dns-lookup moved) | cut -c -5";
    shell.wait(subnets, "10.32 10.32 10.32");
    shell.run("weft reset; launch");
    shell.wait(subnets, "10.32 10.32 10.32");
}

#[test]
#[ignore = "needs root and Docker"]
fn a_stopped_container_starts_after_a_relaunch_and_after_a_prune() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::launched(&lab);
    let id = "docker network inspect -f '{{.Id}}' weave";
    let before = shell.run(id);
    shell.run("docker run -d --name job --net weave --ip 10.32.0.9 --network-alias task box");
    assert!(
        shell
            .run("docker kill job; weft stop 2>&1; launch")
            .contains("is kept for")
    );
    assert_eq!(shell.run(id), before);
    shell.run("docker start job; docker kill job");
    assert!(shell.run("docker network prune -f").contains("weave"));
    shell.wait("docker start job; addresses job", "job 10.32.0.9/12");
    shell.wait(NAMES, "job task");
    shell.run("docker rm -f job; docker network rm weave");
    shell.wait("docker run --rm --net weave box echo ran", "ran");
    shell.run("docker create --net weave box; weft stop; launch --ipalloc-range 10.2.0.0/16");
    wait_trouble(&shell.host, "docker-network-unusable");
}

/// The kernel keeps a namespace for a while after its last process. An open handle makes that last for the whole test.
#[test]
#[ignore = "needs root and Docker"]
fn the_name_and_address_of_a_removed_container_do_not_wait_for_its_namespace() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::launched(&lab);
    let run = "px run -d -e WEAVE_CIDR=10.32.0.9/12";
    let pid = shell.run(&format!(
        "docker inspect -f '{{{{.State.Pid}}}}' $({run} --name old box)"
    ));
    let _namespace = std::fs::File::open(format!("/proc/{pid}/ns/net")).expect("it runs");
    shell.run("docker rm -f old");
    shell.wait(NAMES, "");
    shell.run(&format!("{run} --name new box"));
    assert_eq!(shell.host.namespace.interfaces("vethwepl").len(), 1);
}
