//! Programs see on a Weft network what they see on the runtime's own bridge, except as the manual lists.

use lab::Lab;
use lab::bundle::{self, COMPOSE, NEWER_ENGINE, PODMAN};
use lab::parity::{Comparison, Runtime, case};

/// The seed of the history. `cargo xtask bench parity` tries others, and longer ones.
const SEED: u64 = 1;

fn compare(lab: &Lab, runtime: &Runtime, history_steps: usize) {
    let mut cases = runtime.cases().expect("the cases parse");
    let history = case::parse(&runtime.history(SEED, history_steps));
    cases.splice(..0, history.expect("a history parses"));

    let mut comparison = Comparison::start(lab.testbed(), runtime).expect("the hosts start");
    let mut faults = Vec::new();
    for case in &cases {
        faults.extend(comparison.run(case).expect("the case can be run"));
    }
    if faults.is_empty() {
        faults = comparison.outdated();
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
#[ignore = "needs root, Docker and Compose"]
fn a_network_does_what_the_bridge_of_docker_does() {
    let Some(lab) = Lab::plain() else { return };
    if NEWER_ENGINE
        .require()
        .and_then(|_| COMPOSE.require())
        .is_none()
    {
        return;
    }
    let runtime = Runtime::Docker {
        path: bundle::newer_engine_path().expect("both bundles are there"),
        uses_nftables: false,
    };
    compare(&lab, &runtime, 12);
}

#[test]
#[ignore = "needs root and Podman"]
fn a_network_does_what_the_bridge_of_podman_does() {
    let Some(lab) = Lab::plain() else { return };
    let Some(bundle) = PODMAN.require() else {
        return;
    };
    compare(&lab, &Runtime::Podman(bundle), 8);
}
