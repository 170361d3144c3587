//! IPsec associations for encrypted fast datapath tunnels. A tunnel without them is hidden from the eBPF programs.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;

use linux::datapath::ipsec::{self, Association, Ipsec, IpsecError, SecurityAssociations};
use nacl::EspKey;
use overlay::fastdp::{EspParams, FastdpEvent, FastdpParams};
use overlay::kind::Kind;
use overlay::table::{ForwardingTable, Neighbour};
use wire::{LinkId, PeerName};

use crate::events::Sender;

/// The IPsec associations of all connections.
pub(crate) struct IpsecAssociations {
    ipsec: Option<Ipsec>,
    /// The set-up result for each connection. `None` means that it failed and is not retried.
    tried: BTreeMap<LinkId, Option<SecurityAssociations>>,
}

impl IpsecAssociations {
    /// Creates an empty set. `ipsec` is the handle to the kernel's IPsec state, or `None` if IPsec is not in use.
    pub(crate) const fn new(ipsec: Option<Ipsec>) -> Self {
        Self {
            ipsec,
            tried: BTreeMap::new(),
        }
    }

    /// Removes all of Weft's IPsec state. Safe to repeat, even after the next daemon has started.
    pub(crate) fn remove_all(&mut self) -> Result<(), IpsecError> {
        self.tried.clear();
        self.ipsec.take().map_or(Ok(()), |_| ipsec::remove_all())
    }

    /// Returns the table without the encrypted fast datapath tunnels that have no associations.
    pub(crate) fn filter_table(&self, table: &Arc<ForwardingTable>) -> Arc<ForwardingTable> {
        let mut filtered = Arc::clone(table);
        for neighbour in table
            .neighbours
            .values()
            .filter(|neighbour| needs_ipsec(neighbour))
        {
            if !matches!(self.tried.get(&neighbour.link), Some(Some(_))) {
                let mut without = Neighbour::clone(neighbour);
                without.tunnels.remove(Kind::Fastdp);
                Arc::make_mut(&mut filtered)
                    .neighbours
                    .insert(neighbour.remote, without.into());
            }
        }
        filtered
    }

    /// Removes the associations of closed connections, which must already be gone from the BPF maps, and creates those
    /// of new connections. Returns whether there were new ones.
    pub(crate) fn update(&mut self, table: &ForwardingTable, events: &Sender) -> bool {
        let mut old = std::mem::take(&mut self.tried);
        let staying = table
            .neighbours
            .values()
            .filter_map(|neighbour| old.remove_entry(&neighbour.link));
        self.tried = staying.collect();
        drop(old);

        let before = self.tried.len();
        for neighbour in table.neighbours.values() {
            let Neighbour {
                link, remote: peer, ..
            } = **neighbour;
            if let Some(params) = neighbour.tunnels.fastdp()
                && let Some(esp) = params.esp
                && !self.tried.contains_key(&link)
            {
                let seal = self.seal(params, esp, table.us, peer);
                if let Err(error) = &seal {
                    tracing::warn!(%peer, %error, "cannot set up IPsec encryption");
                    events.send(FastdpEvent::Broken.on(link));
                }
                self.tried.insert(link, seal.ok());
            }
        }
        self.tried.len() > before
    }

    /// Adopts the associations that the previous daemon created for this table. Returns its remaining IPsec objects,
    /// which are removed when the result is dropped.
    pub(crate) fn inherit(
        &mut self,
        table: &ForwardingTable,
    ) -> Result<SecurityAssociations, IpsecError> {
        let Some(ipsec) = &self.ipsec else {
            return Ok(SecurityAssociations::default());
        };
        let mut all = ipsec.inherit()?;
        for neighbour in table.neighbours.values() {
            if let Some(params) = neighbour.tunnels.fastdp()
                && let Some(esp) = params.esp
            {
                let find = |inward: &Association<'_>, outward: &Association<'_>| {
                    ipsec.take_existing(&mut all, inward, outward)
                };
                let found = with_associations(params, esp, table.us, neighbour.remote, find);
                self.tried.insert(neighbour.link, found.flatten());
            }
        }
        Ok(all)
    }

    /// Repairs the kernel's IPsec state after changes by other programs, as far as possible. Returns whether all
    /// associations are intact.
    pub(crate) fn reconcile(&self) -> Result<bool, IpsecError> {
        let associations_in_use = self.tried.values().flatten();
        self.ipsec
            .as_ref()
            .map_or(Ok(true), |ipsec| ipsec.reconcile(associations_in_use))
    }

    /// Installs the inbound and outbound security associations of one tunnel.
    fn seal(
        &self,
        params: &FastdpParams,
        esp: EspParams,
        us: PeerName,
        peer: PeerName,
    ) -> Result<SecurityAssociations, IpsecError> {
        let sealed = self.ipsec.as_ref().and_then(|ipsec| {
            with_associations(params, esp, us, peer, |inward, outward| {
                ipsec.install(inward, outward)
            })
        });
        sealed.unwrap_or_else(|| Err(io::Error::from(ErrorKind::Unsupported).into()))
    }
}

/// Calls `work` with a tunnel's inbound and outbound associations. Returns `None` if the tunnel cannot have any.
fn with_associations<T>(
    params: &FastdpParams,
    esp: EspParams,
    us: PeerName,
    peer: PeerName,
    work: impl FnOnce(&Association<'_>, &Association<'_>) -> T,
) -> Option<T> {
    let session = params.protection.key()?;
    let (IpAddr::V4(here), IpAddr::V4(there)) = (params.local_ip?, params.remote_address.ip())
    else {
        return None;
    };

    let ours = EspKey::derive(session, us.to_bytes(), &esp.ours.nonce);
    let theirs = EspKey::derive(session, peer.to_bytes(), &esp.theirs.nonce);
    let inward = Association {
        from: there,
        to: here,
        spi: esp.ours.spi,
        key: ours.expose_bytes(),
    };
    let outward = Association {
        from: here,
        to: there,
        spi: esp.theirs.spi,
        key: theirs.expose_bytes(),
    };
    Some(work(&inward, &outward))
}

/// Returns whether the neighbour has an encrypted fast datapath tunnel.
pub(crate) fn needs_ipsec(neighbour: &Neighbour) -> bool {
    neighbour
        .tunnels
        .get(Kind::Fastdp)
        .is_some_and(|params| params.is_encrypted())
}
