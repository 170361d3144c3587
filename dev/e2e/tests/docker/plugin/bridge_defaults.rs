//! What Docker Engine's `default-network-opts` restrict on a bridge is no more open on a Weft network.

use std::rc::Rc;

use lab::Lab;
use lab::docker::Engine;
use lab::health_conditions::{wait_over, wait_trouble};
use lab::namespace::next_id;

use super::Place;

const OPTION: &str = "com.docker.network.bridge";
const PUBLISHED: [&str; 4] = ["--stop-timeout", "0", "-p", "5432:5432"];

#[test]
#[ignore = "needs root, Docker and Compose"]
fn the_engines_defaults_for_bridges_are_honoured_or_refused() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let defaults = ["host_binding_ipv4=127.0.0.1", "enable_icc=false"]
        .map(|default| format!("--default-network-opt=bridge={OPTION}.{default}"));
    let place = Place {
        engine: Engine::start_with(
            &host,
            &["--bip=172.21.131.1/24", &defaults[0], &defaults[1]],
        ),
        host: Rc::clone(&host),
        driver: format!("weft{}", next_id()),
    };
    place.launch(&[]);
    let engine = &place.engine;
    let icc = format!("--opt={OPTION}.enable_icc=true");
    let assert_refused = |options: &[&str], words: &str| {
        let answer = place.try_create_named("refused", options);
        assert!(answer.err.contains(words), "{answer:?}");
    };

    assert_refused(
        &[],
        "default-network-opts com.docker.network.bridge.enable_icc=false",
    );
    assert_refused(
        &[&icc, &format!("--opt={OPTION}.gateway_mode_ipv4=routed")],
        "gateway_mode_ipv4=routed",
    );
    place.try_create_named("shop", &[&icc]).ok();

    // The second container starts after a prune has removed the gateway network.
    for network in ["shop", "weave"] {
        place.start("db", network, &PUBLISHED);
        assert_eq!(engine.docker(&["port", "db"]), "5432/tcp -> 127.0.0.1:5432");
        engine.remove_each(&["db"]);
        engine.docker(&["network", "rm", "docker_gwbridge"]);
    }

    // Weft does not replace the operator's own.
    let everywhere = format!("--opt={OPTION}.host_binding_ipv4=0.0.0.0");
    engine.docker(&["network", "create", &everywhere, "docker_gwbridge"]);
    wait_trouble(&host, "docker-defaults-ignored");
    assert_refused(&[&icc], "docker network rm docker_gwbridge");
    engine.docker(&["network", "rm", "docker_gwbridge"]);
    wait_over(&host, "docker-defaults-ignored");
}
