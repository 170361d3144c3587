//! Bridge discovery: reports Docker's bridges to the firewall, which blocks their containers from the daemon's ports.

use std::collections::BTreeSet;
use std::pin::Pin;

use super::client::Docker;
use crate::host::BridgeSource;

/// Docker's bridges with custom names. The Engine is asked again only when a bridge has appeared on the host or gone.
pub(super) struct Bridges {
    docker: Docker,
    seen: BTreeSet<String>,
    named: BTreeSet<String>,
}

impl Bridges {
    pub(super) const fn new(docker: Docker) -> Self {
        Self {
            docker,
            seen: BTreeSet::new(),
            named: BTreeSet::new(),
        }
    }
}

impl BridgeSource for Bridges {
    fn bridges(&mut self) -> Pin<Box<dyn Future<Output = BTreeSet<String>> + Send + '_>> {
        Box::pin(async {
            let present = present();
            if present != self.seen
                && let Ok(named) = self.docker.bridges().await
            {
                (self.seen, self.named) = (present, named);
            }
            self.named.clone()
        })
    }
}

/// Returns the names of all bridges of this host.
fn present() -> BTreeSet<String> {
    let links = std::fs::read_dir("/sys/class/net").into_iter().flatten();
    let bridges = links
        .flatten()
        .filter(|link| link.path().join("bridge").exists());
    bridges
        .filter_map(|link| link.file_name().into_string().ok())
        .collect()
}
