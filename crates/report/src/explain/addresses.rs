//! The steps `address`: what the other addresses of a name do, since a client may use any of them.

use api::v1::explain::{Explanation, Step, Verdict};

/// Joins the explanations for the addresses of a name. The first of `paths` is for the closest
/// address, and `untried` more addresses were left out.
///
/// A replica that stops the probes decides the result. An IPv6 address beside IPv4 ones gives only a warning, because most
/// clients then try IPv4.
pub fn join(name: &str, mut paths: Vec<Explanation>, untried: usize) -> Explanation {
    let is_ipv6 = |path: &Explanation| path.to.contains(':');
    let is_main_family = |path: &Explanation| is_ipv6(path) == is_ipv6(&paths[0]);
    let has_stopped = |path: &Explanation| path.result == Verdict::Stopped;

    let main = paths
        .iter()
        .position(|path| has_stopped(path) && is_main_family(path));
    let count = paths.len();
    let failed = paths.iter().filter(|path| has_stopped(path)).count();
    let mut joined = paths.remove(main.unwrap_or(0));

    joined.steps.splice(0..0, paths.iter().map(step));
    if failed > 0 && count > 1 {
        joined.summary += &format!(
            " The probes stop for {failed} of the {count} addresses of {name} that were tried."
        );
    }
    if untried > 0 {
        joined.summary += &format!(" {untried} more were not tried; give each by its address.");
    }
    joined
}

fn step(path: &Explanation) -> Step {
    let stop = path
        .steps
        .iter()
        .find(|step| step.result == Verdict::Stopped);
    let (result, detail) = match (stop, path.result) {
        // Only one step may stop the probes, so this is shown as a warning.
        (Some(stop), _) => (
            Verdict::Passed,
            format!("stopped at {}: {}", stop.at, stop.detail),
        ),
        (None, Verdict::Passed) => (
            Verdict::Passed,
            "the probes get there and back too".to_owned(),
        ),
        (None, _) => (
            Verdict::Unknown,
            "explain this address for the details".to_owned(),
        ),
    };

    Step {
        back: false,
        kind: "address".to_owned(),
        at: path.to.clone(),
        result,
        detail,
        guess: stop.map(|stop| {
            let general = || format!("clients that choose {} fail", path.to);
            stop.guess.clone().unwrap_or_else(general)
        }),
    }
}
