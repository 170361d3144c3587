//! Bridge discovery: reports Docker's bridges to the firewall, which blocks their containers from the daemon's ports.

use std::collections::BTreeSet;
use std::pin::Pin;

use super::client::Docker;
use crate::host::{BridgeSource, HostBridges};

/// Docker's bridges with custom names. The Engine is asked again only when a bridge has appeared on the host or gone.
pub(super) struct Bridges {
    docker: Docker,
    /// The host's bridges at the time of the last successful request to the Engine.
    seen: Option<HostBridges>,
    /// The interface names that the Engine reported then.
    named: BTreeSet<String>,
}

impl Bridges {
    pub(super) const fn new(docker: Docker) -> Self {
        Self {
            docker,
            seen: None,
            named: BTreeSet::new(),
        }
    }
}

impl BridgeSource for Bridges {
    fn bridges(
        &mut self,
        host_bridges: HostBridges,
    ) -> Pin<Box<dyn Future<Output = BTreeSet<String>> + Send + '_>> {
        Box::pin(async {
            let present = Some(host_bridges);
            if present != self.seen
                && let Ok(named) = self.docker.bridges().await
            {
                self.seen = present;
                self.named = named;
            }
            self.named.clone()
        })
    }
}
