//! The IPAM driver never frees an address that is in use, and keeps gateways and auxiliary addresses.

use lab::Lab;

use crate::docker::shell::Shell;

/// Prints the allocated addresses.
const HELD: &str = r"curl -s 127.0.0.1:6784/ip | grep -o '10\.[0-9.]*' | sort";

/// Releases an address of the network `weave`, as an Engine does that got it before a reset.
fn release(shell: &Shell, address: &str) {
    let request =
        format!(r#"{{"PoolID":"weave-10.32.0.0/12-10.32.0.0/12","Address":"{address}"}}"#);
    shell.run(&format!(
        "curl -sf --unix-socket /run/docker/plugins/$DRIVER.sock -d '{request}' http://plugin/IpamDriver.ReleaseAddress"
    ));
}

#[test]
#[ignore = "needs root and Docker"]
fn a_release_from_before_a_reset_frees_nothing_that_is_in_use() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::launched(&lab);
    shell.run("for name in old1 old2; do docker run -d --name $name --net weave box; done");
    assert!(
        shell
            .run("weft reset 2>&1")
            .contains("Docker waits for the driver")
    );

    // The containers are connected again.
    shell.run("launch");
    shell.wait("addresses old1 | wc -l; addresses old2 | wc -l", "1 1");
    shell.run("px run -d box");
    for address in ["10.32.0.1", "10.32.0.3"] {
        release(&shell, address);
    }
    assert_eq!(shell.run(HELD), "10.32.0.1 10.32.0.2 10.32.0.3");
}

#[test]
#[ignore = "needs root and Docker"]
fn gateways_and_auxiliary_addresses_are_reserved_while_any_host_has_the_network() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]).map(|host| Shell::new(host, &[]));
    a.run("launch");
    b.run(&format!("launch {}", a.host.address(0)));
    b.host.wait_established(1);
    let create = "network --subnet 10.40.0.0/24 --gateway 10.40.0.1 --aux-address nas=10.40.0.2";
    let reserved = "10.40.0.1 10.40.0.2";
    a.run(&format!("{create} shop; {create} twin"));
    b.run(&format!("{create} shop"));
    a.run("docker network rm twin; weft stop; launch");
    assert_eq!(a.run(HELD), reserved);
    b.host.wait_established(1);
    b.fails(
        "docker run --net shop --ip 10.40.0.2 box echo",
        "auxiliary address",
    );
    a.run("docker network rm shop");
    b.wait(HELD, reserved);
    b.run("docker network rm shop");
    b.wait(HELD, "");
}

#[test]
#[ignore = "needs root and Docker"]
fn any_pool_is_refused_if_docker_rejects_the_default_subnet() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::launched(&lab);
    shell.run("network before; weft expose");
    shell.fails("network after", "give --subnet");
    shell
        .run("network --subnet 10.32.0.0/12 after; docker run --net after --ip 10.32.0.9 box echo");
}

#[test]
#[ignore = "needs root and Docker"]
fn an_address_on_a_network_of_another_driver_survives_a_reload() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::launched(&lab);
    shell.run(
        "docker network create --ipam-driver $DRIVER --subnet 10.40.0.0/24 --gateway 10.40.0.1 own",
    );
    shell.run("docker run -d --name web --net own box; weft reload");
    assert_eq!(shell.run(HELD), "10.40.0.1 10.40.0.2");
    shell.run("docker rm -f web");
    shell.wait(HELD, "10.40.0.1");
}

#[test]
#[ignore = "needs root, Docker and an idle machine"]
fn containers_start_and_end_during_reloads() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::launched(&lab);
    shell.run(
        "(while [ ! -e done ] && weft reload; do sleep 0.3; done; touch ended) >/dev/null 2>&1 &
        for run in $(seq 12); do docker run --rm --net weave box echo; done
        test ! -e ended; touch done; wait",
    );
    shell.wait(HELD, "");
}

#[test]
#[ignore = "needs root and Docker"]
fn a_late_release_does_not_free_an_address_of_another_pool() {
    let Some(lab) = Lab::plain() else { return };
    let shell = Shell::launched(&lab);
    shell.run("docker run -d --name old --net weave --ip 10.42.0.1 box");
    shell.fails(
        "network --subnet 10.42.0.0/24 --aux-address nas=10.42.0.1 shop",
        "in use",
    );
    shell.run(
        "docker rm -f old; weft reset; launch; docker network create --ipam-driver $DRIVER --subnet 10.42.0.0/24 own",
    );
    shell.run("docker run -d --net own box");
    release(&shell, "10.42.0.1");
    assert_eq!(shell.run(HELD), "10.42.0.1");
}
