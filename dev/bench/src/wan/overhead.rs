//! The bytes that a network sends of its own accord, when it is idle or carries one ping a second.

use std::thread;
use std::time::Duration;

use lab::Outcome;
use lab::polling::Stopwatch;
use lab::program::Running;

use super::network::{Pair, SERVER};
use super::sites::Sites;

/// The time for the probes to adapt to the traffic.
const LEAD: Duration = Duration::from_secs(10);
const MEASURED: Duration = Duration::from_secs(90);
/// The IP packets of a ping and its reply. The tunnel's headers around them count as overhead.
const PING_BYTES: f64 = 2.0 * 84.0;
const ETHERNET_HEADER_BYTES: f64 = 14.0;

/// Returns the bytes per second on the line in both directions, less the pings themselves.
pub(super) fn measure(pair: &Pair<'_>, has_pings: bool) -> Outcome<String> {
    let mut ping = pair.client().entered("ping");
    ping.args(["-q", SERVER]);
    let _pings = has_pings.then(|| Running::start(&mut ping)).transpose()?;
    thread::sleep(LEAD);

    let bytes_before = bytes_on_line(pair.sites)?;
    let clock = Stopwatch::start();
    thread::sleep(MEASURED);
    let bytes = bytes_on_line(pair.sites)? - bytes_before;

    let payload_rate = if has_pings { PING_BYTES } else { 0.0 };
    let rate = bytes / clock.elapsed().as_secs_f64() - payload_rate;
    Ok(format!("{rate:.0} B/s"))
}

/// The line carries IP packets, so an Ethernet header is added for each.
fn bytes_on_line(sites: &Sites) -> Outcome<f64> {
    let router = &sites.near_router.namespace;
    let text = router.try_ip(&["-json", "-statistics", "link", "show", "line"])?;
    let links: serde_json::Value =
        serde_json::from_str(&text).map_err(|error| error.to_string())?;

    let mut bytes = 0.0;
    for direction in ["rx", "tx"] {
        let counters = &links[0]["stats64"][direction];
        let counter = |name: &str| counters[name].as_f64().ok_or("the line has no counters");
        bytes += counter("bytes")? + counter("packets")? * ETHERNET_HEADER_BYTES;
    }
    Ok(bytes)
}
