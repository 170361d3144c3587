//! Lists the network namespaces that have a process in them or a name in `/run/netns`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::{Netns, NetnsInode};

/// Opens every network namespace except our own, once each. Each comes with the lowest process id in it, if it has a
/// process.
pub(crate) fn namespaces() -> Vec<(Option<u32>, Netns)> {
    let mut seen: BTreeMap<NetnsInode, (Option<u32>, Netns)> = BTreeMap::new();
    let own = Netns::current().map(|netns| netns.identity()).ok();
    let mut pids = names_in(Path::new("/proc"))
        .iter()
        .filter_map(|name| name.parse().ok())
        .collect::<Vec<u32>>();
    pids.sort_unstable();

    let by_pid = pids
        .into_iter()
        .map(|pid| (Some(pid), Netns::of_process(pid)));
    let named = names_in(Path::new("/run/netns"));
    let by_name = named.iter().map(|name| (None, Netns::named(name)));
    for (pid, netns) in by_pid.chain(by_name) {
        if let Ok(netns) = netns
            && Some(netns.identity()) != own
        {
            seen.entry(netns.identity()).or_insert((pid, netns));
        }
    }
    seen.into_values().collect()
}

fn names_in(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}
