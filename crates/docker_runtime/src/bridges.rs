//! Docker's bridges: reports them to the firewall, which blocks their containers from the daemon's ports, and leaves them
//! filtered as the Engine expects.

use std::collections::BTreeSet;
use std::ops::Range;

use linux::netfilter::bridge_netfilter;

use docker_engine::client::{Docker, Version};

/// The releases of Docker Engine that load `br_netfilter` at their start, and rely on its default. Later ones set the
/// sysctls if they need them. Lower numbers are those of Podman.
const RELYING_RELEASES: Range<Version> = (17, 0)..(27, 3);

/// Lets `br_netfilter` filter every bridge if Weft has loaded it before an Engine that would have done so. Rules in
/// `DOCKER-USER` would otherwise no longer apply between the containers of one bridge.
pub(crate) async fn restore_filtering(docker: &Docker) {
    if bridge_netfilter::has_turned_default_off()
        && let Ok(Some(release)) = docker.release().await
        && RELYING_RELEASES.contains(&release)
    {
        bridge_netfilter::restore_default();
    }
}

/// The host's bridges, and those of them that the previous update saw too.
type HostBridges = [BTreeSet<String>; 2];

/// Docker's bridges with custom names. The Engine is asked again only when a bridge has appeared on the host or gone.
#[derive(Default)]
pub(crate) struct Bridges {
    /// The host's bridges at the time of the last successful request to the Engine.
    seen: Option<HostBridges>,
    /// The interface names that the Engine reported then.
    named: BTreeSet<String>,
}

impl Bridges {
    /// Returns the names, which are the last known ones if the Engine cannot be asked.
    pub(crate) async fn names(
        &mut self,
        docker: &Docker,
        host_bridges: HostBridges,
    ) -> BTreeSet<String> {
        if self.seen.as_ref() != Some(&host_bridges)
            && let Ok(named) = docker.bridges().await
        {
            self.seen = Some(host_bridges);
            self.named = named;
        }
        self.named.clone()
    }
}
