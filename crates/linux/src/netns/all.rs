//! Lists the network namespaces that have a process in them or a name in `/run/netns`.

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::AsRawFd as _;
use std::path::Path;

use parking_lot::Mutex;

use super::{Netns, NetnsInode, NetnsLocator};

/// The namespace that has neither a process nor a name, but that this process holds open.
static HELD: Mutex<Option<NetnsLocator>> = Mutex::new(None);

impl Netns {
    /// Lets this process find the namespace while this value lives, in place of the one before.
    pub(crate) fn make_findable(&mut self) {
        self.label = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        *HELD.lock() = Some(self.locator());
    }

    /// Returns whether it is the one that this process holds.
    pub fn is_held(&self) -> bool {
        HELD.lock()
            .as_ref()
            .is_some_and(|held| held.identity == self.identity)
    }
}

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
    let held = HELD.lock().as_ref().and_then(NetnsLocator::reopen);
    for (pid, netns) in by_pid
        .chain(by_name)
        .chain(held.map(|held| (None, Ok(held))))
    {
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
