//! Tells the firewall which addresses are allocated on this host. Only connections to those keep their client's address.

use std::collections::BTreeSet;

use super::service::Endpoints;

impl Endpoints {
    /// Runs until the daemon stops, if the firewall needs the addresses. Start it after the
    /// addresses in use have been claimed.
    pub(super) async fn publish_allocated(self) {
        let is_needed = self.steps.host.call(|host| Ok(host.needs_allocated()));
        if !is_needed.await.unwrap_or(false) {
            return;
        }

        let mut changes = self.subscribe();
        let mut passes = self.steps.host.plugged();
        let mut published = None;
        while let Ok(Some(holdings)) = self.steps.allocator.holdings().await {
            let cidrs = holdings.into_iter().flat_map(|holding| holding.cidrs);
            let addresses = BTreeSet::from_iter(cidrs.map(|cidr| cidr.address()));
            if published.as_ref() != Some(&addresses) {
                published = Some(addresses.clone());
                let updated = self.steps.host.call(|host| {
                    host.set_allocated(addresses);
                    Ok(())
                });
                if updated.await.is_err() {
                    return;
                }
            }

            // An address that was allocated without an endpoint is noticed at the reconciler's next pass.
            tokio::select! {
                _ = changes.next_of_addresses() => changes = self.subscribe(),
                passed = passes.changed() => if passed.is_err() {
                    return;
                },
            }
        }
    }
}
