//! Containers go on when the disk of their host is lost. As the daemon does, a peer is told the addresses they have when it
//! starts again, and nobody else may be given one of them.

use std::net::Ipv4Addr;

use ipam::status::IpamStatus;
use ipam::{Holding, Keep, Request};
use wire::Range;

use super::World;
use crate::addresses::peer::{Gift, Peer};
use crate::violation::Violation;

impl World<'_> {
    /// The disk of a peer is lost, and with it who has which address.
    pub(super) fn lose_disk(&mut self, n: usize) {
        self.note_cause(n);
        if self.has_unheard_gift(n) {
            let fault = "blank, with a gift that nobody who runs knows";
            self.befell(fault, || format!("{n} lost a gift with it"));
        }
        let peer = &mut self.peers[n];
        let containers = &peer.containers;
        let runs = |ident: &str| containers.get(ident).copied().unwrap_or(false);
        peer.promises.restart(runs);
        let living = peer.promises.of_containers();
        let living = living.map(|(ident, address)| (address, ident.to_owned()));
        peer.living.extend(living);
        peer.promises.clear();
        peer.rows.clear();
    }

    /// Whether a peer gave something away that its receiver has, and that all who run take for the giver's still.
    fn has_unheard_gift(&self, n: usize) -> bool {
        let says = |peer: &Peer, gift: &Gift, owner: usize| {
            let entry = peer.entry_around(gift.range.start);
            entry.is_some_and(|entry| entry.peer == self.peers[owner].site.name)
        };
        self.gifts.iter().any(|gift| {
            let mut running = self.peers.iter().filter(|peer| peer.is_running());
            gift.giver == n
                && says(&self.peers[gift.heir], gift, gift.heir)
                && running.clone().next().is_some()
                && running.all(|peer| says(peer, gift, n))
        })
    }

    /// Tells a peer what containers have.
    pub(super) fn tell_living(&mut self, n: usize) -> Result<(), Violation> {
        let living = self.peers[n].living.clone();
        if living.is_empty() {
            return Ok(());
        }
        for (address, ident) in living {
            let request = Request::Keep(Keep {
                ident,
                cidr: self.plan.universe.cidr(address),
                is_container: true,
            });
            self.submit(n, &request, false);
        }
        self.after_input(n)
    }

    /// What a peer knows again is promised again.
    pub(in crate::addresses) fn note_known(&mut self, n: usize, holdings: &[Holding]) {
        let peer = &mut self.peers[n];
        let promises = &mut peer.promises;
        peer.living.retain(|address, ident| {
            let holding = holdings.iter().find(|holding| holding.ident == *ident);
            let mut held = holding.iter().flat_map(|holding| &holding.cidrs);
            let is_known = held.any(|cidr| u32::from(cidr.address()) == *address);
            if is_known {
                promises.add(ident, *address, true);
            }
            !is_known
        });
    }

    /// At rest every address that is in use where its range is not belongs to a clash, which is told, or to an owner that
    /// cannot be asked.
    pub(in crate::addresses) fn check_displaced(
        &self,
        peer: &Peer,
        status: &IpamStatus,
    ) -> Result<(), Violation> {
        for lost in &status.displaced {
            let address = lost.cidr.address();
            let entry = peer.entry_around(address.to_bits());
            let owner = entry.and_then(|entry| self.by_name.get(&entry.peer).copied());
            let Some(owner) = owner.filter(|owner| self.peers[*owner].is_running()) else {
                continue;
            };
            if self.peers[owner].holds(Range::single(address.to_bits())) {
                continue;
            }
            let is_used = self.users.are_used_by(owner, address.to_bits());
            if !is_used || lost.clash.is_none() {
                let n = peer.number;
                let clash = &lost.clash;
                return Err(format!(
                    "{n} uses {address} of {owner}, which does not; clash: {clash:?}"
                ));
            }
        }
        Ok(())
    }

    /// Nobody is given what a container has whose peer does not know it yet.
    pub(super) fn check_living(&self, n: usize, who: &str, address: u32) -> Result<(), Violation> {
        let has_it = |user: &usize| {
            let living = &self.peers[*user].living;
            living.get(&address).is_some_and(|ident| ident != who)
        };
        let mut users = (0..self.peers.len()).filter(has_it);
        let has_cause = || self.has_cause(Range::single(address));
        match users.find(|user| !(self.peers[*user].is_outlaw && has_cause())) {
            None => Ok(()),
            Some(user) => {
                let address = Ipv4Addr::from(address);
                Err(format!(
                    "{n} gives {address} out, which a container of {user} has"
                ))
            }
        }
    }
}
