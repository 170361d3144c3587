//! Which encrypted lanes the kernel seals by IPsec. Of the others its programs never hear.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;

use linux::ipsec::{self, Association, Ipsec, IpsecError, Seal};
use nacl::EspKey;
use overlay::fastdp::{Esp, FastdpEvent, FastdpLane};
use overlay::kind::Kind;
use overlay::table::{ForwardingTable, Neighbour};
use wire::{LinkId, PeerName};

use crate::events::Sender;

/// The seals of all connections.
pub(crate) struct IpsecAssociations {
    ipsec: Option<Ipsec>,
    /// `None`: the kernel refused, and is not asked again.
    tried: BTreeMap<LinkId, Option<Seal>>,
}

impl IpsecAssociations {
    pub(crate) const fn new(ipsec: Option<Ipsec>) -> Self {
        Self {
            ipsec,
            tried: BTreeMap::new(),
        }
    }

    /// Removes all of IPsec that is ours. Safe to repeat, also when the next daemon has begun.
    pub(crate) fn end(&mut self) -> Result<(), IpsecError> {
        self.tried.clear();
        self.ipsec.take().map_or(Ok(()), |_| ipsec::remove_all())
    }

    /// The table without the encrypted lanes that have no seal.
    pub(crate) fn safe(&self, table: &Arc<ForwardingTable>) -> Arc<ForwardingTable> {
        let mut safe = Arc::clone(table);
        for neighbour in table
            .neighbours
            .values()
            .filter(|neighbour| needs_seal(neighbour))
        {
            if !matches!(self.tried.get(&neighbour.link), Some(Some(_))) {
                let mut without = Neighbour::clone(neighbour);
                without.lanes.remove(Kind::Fastdp);
                Arc::make_mut(&mut safe)
                    .neighbours
                    .insert(neighbour.remote, without.into());
            }
        }
        safe
    }

    /// Removes the seals of connections that are gone, of which the programs must know nothing any more, and makes those of
    /// new ones. Whether there were new ones.
    pub(crate) fn follow(&mut self, table: &ForwardingTable, events: &Sender) -> bool {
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
            if let Some(lane) = neighbour.lanes.fastdp()
                && let Some(esp) = lane.esp
                && !self.tried.contains_key(&link)
            {
                let seal = self.seal(lane, esp, table.us, peer);
                if let Err(error) = &seal {
                    tracing::warn!(%peer, %error, "cannot set up IPsec encryption");
                    events.send(FastdpEvent::Broken.on(link));
                }
                self.tried.insert(link, seal.ok());
            }
        }
        self.tried.len() > before
    }

    /// Takes over those that the daemon before us made for this table. Returns what else it made, which goes when that is
    /// dropped.
    pub(crate) fn inherit(&mut self, table: &ForwardingTable) -> Result<Seal, IpsecError> {
        let Some(ipsec) = &self.ipsec else {
            return Ok(Seal::default());
        };
        let mut all = ipsec.inherit()?;
        for neighbour in table.neighbours.values() {
            if let Some(lane) = neighbour.lanes.fastdp()
                && let Some(esp) = lane.esp
            {
                let find = |inward: &Association<'_>, outward: &Association<'_>| {
                    ipsec.find(&mut all, inward, outward)
                };
                let found = with_associations(lane, esp, table.us, neighbour.remote, find);
                self.tried.insert(neighbour.link, found.flatten());
            }
        }
        Ok(all)
    }

    /// Puts right what can be. Whether all seals are whole.
    pub(crate) fn reconcile(&self) -> Result<bool, IpsecError> {
        let seals = self.tried.values().flatten();
        self.ipsec
            .as_ref()
            .map_or(Ok(true), |ipsec| ipsec.reconcile(seals))
    }

    fn seal(
        &self,
        lane: &FastdpLane,
        esp: Esp,
        us: PeerName,
        peer: PeerName,
    ) -> Result<Seal, IpsecError> {
        let sealed = self.ipsec.as_ref().and_then(|ipsec| {
            with_associations(lane, esp, us, peer, |inward, outward| {
                ipsec.seal(inward, outward)
            })
        });
        sealed.unwrap_or_else(|| Err(io::Error::from(ErrorKind::Unsupported).into()))
    }
}

/// Does something with those of a lane, to us and from us. `None`: it cannot have any.
fn with_associations<T>(
    lane: &FastdpLane,
    esp: Esp,
    us: PeerName,
    peer: PeerName,
    work: impl FnOnce(&Association<'_>, &Association<'_>) -> T,
) -> Option<T> {
    let session = lane.protection.key()?;
    let (IpAddr::V4(here), IpAddr::V4(there)) = (lane.local_ip?, lane.remote_address.ip()) else {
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

/// Whether it has a lane by the kernel that is not in clear.
pub(crate) fn needs_seal(neighbour: &Neighbour) -> bool {
    neighbour
        .lanes
        .get(Kind::Fastdp)
        .is_some_and(|lane| lane.is_sealed())
}
