//! Addresses in use here whose range is not known to be ours: who uses each, and whether it clashes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use crate::status::DisplacedStatus;
use wire::{Ipv4Cidr, Range};

/// After which time a clash is looked at again.
const CLASH_RETRY: Duration = Duration::from_secs(60);

/// An address that is in use on this host, in a range that we are not known to own.
#[derive(Debug, Clone)]
pub(super) struct Lost {
    pub(super) ident: String,
    pub(super) cidr: Ipv4Cidr,
    pub(super) is_container: bool,
    /// What the address clashes with, once the new owner said no.
    clash: Option<String>,
    /// When the new owner is asked again.
    retry_at: Option<Instant>,
}

/// Addresses in use here whose range is another's.
#[derive(Debug, Clone, Default)]
pub(super) struct Displaced {
    lost: BTreeMap<Ipv4Addr, Lost>,
    changed: BTreeSet<Ipv4Cidr>,
}

impl Displaced {
    pub(super) fn is_empty(&self) -> bool {
        self.lost.is_empty()
    }

    pub(super) fn add(&mut self, ident: String, cidr: Ipv4Cidr, is_container: bool) {
        self.changed.insert(cidr);
        self.lost.insert(
            cidr.address(),
            Lost {
                ident,
                cidr,
                is_container,
                clash: None,
                retry_at: None,
            },
        );
    }

    /// Iterates over all displaced addresses.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Lost> {
        self.lost.values()
    }

    /// Returns the displaced addresses whose new owner may be asked for them now.
    pub(super) fn due(&self, now: Instant) -> impl Iterator<Item = &Lost> {
        let is_due = move |lost: &&Lost| lost.retry_at.is_none_or(|at| now >= at);
        self.lost.values().filter(is_due)
    }

    /// Records that the new owner refused to donate an address, with the reason. Returns the entry if the reason is
    /// new.
    pub(super) fn clash(&mut self, address: Ipv4Addr, text: &str, now: Instant) -> Option<&Lost> {
        let lost = self.lost.get_mut(&address)?;
        lost.retry_at = Some(now + CLASH_RETRY);
        if lost.clash.as_deref() == Some(text) {
            return None;
        }
        lost.clash = Some(text.to_owned());
        Some(lost)
    }

    /// Who uses an address.
    pub(super) fn user(&self, address: Ipv4Addr) -> Option<&str> {
        self.lost.get(&address).map(|lost| lost.ident.as_str())
    }

    /// Returns the containers that use a displaced address.
    pub(super) fn containers(&self) -> Vec<String> {
        let containers = self.lost.values().filter(|lost| lost.is_container);
        containers.map(|lost| lost.ident.clone()).collect()
    }

    /// Returns the displaced addresses of `ident` that are not known to be in use on another host too.
    pub(super) fn kept(&self, ident: &str) -> impl Iterator<Item = Ipv4Cidr> {
        let lost = self.lost.values();
        let kept = lost.filter(move |lost| lost.ident == ident && lost.clash.is_none());
        kept.map(|lost| lost.cidr)
    }

    /// Returns a displaced address in `range` that `ident` may keep. If all of its addresses there are also in use on
    /// another host, removes them and returns `None`.
    pub(super) fn settle(&mut self, ident: &str, range: Range) -> Option<Ipv4Cidr> {
        let is_there = |lost: &&Lost| range.contains(lost.cidr.address().to_bits());
        let of_ident = self.lost.values().filter(|lost| lost.ident == ident);
        let inside: Vec<&Lost> = of_ident.filter(is_there).collect();
        let kept = inside.iter().find(|lost| lost.clash.is_none());
        if let Some(kept) = kept {
            return Some(kept.cidr);
        }
        let clashes: Vec<Ipv4Addr> = inside.iter().map(|lost| lost.cidr.address()).collect();
        for address in clashes {
            self.remove_address(address);
        }
        None
    }

    /// Removes an address, if `ident` uses it.
    pub(super) fn remove(&mut self, ident: &str, address: Ipv4Addr) -> bool {
        self.user(address) == Some(ident) && self.remove_address(address)
    }

    pub(super) fn remove_address(&mut self, address: Ipv4Addr) -> bool {
        let lost = self.lost.remove(&address);
        self.changed.extend(lost.as_ref().map(|lost| lost.cidr));
        lost.is_some()
    }

    /// Removes all displaced addresses of `ident`, and returns whether it had any.
    pub(super) fn remove_ident(&mut self, ident: &str) -> bool {
        let of_ident = self.lost.values().filter(|lost| lost.ident == ident);
        let addresses: Vec<Ipv4Addr> = of_ident.map(|lost| lost.cidr.address()).collect();
        for address in &addresses {
            self.remove_address(*address);
        }
        !addresses.is_empty()
    }

    /// What changed since the last call: each address with its user now, if it has one.
    pub(super) fn take_changes(&mut self) -> Vec<(Ipv4Cidr, Option<(String, bool)>)> {
        let changed = std::mem::take(&mut self.changed).into_iter();
        let state = |cidr: Ipv4Cidr| {
            let lost = self.lost.get(&cidr.address())?;
            (lost.cidr == cidr).then(|| (lost.ident.clone(), lost.is_container))
        };
        changed.map(|cidr| (cidr, state(cidr))).collect()
    }

    /// Returns the number of displaced addresses.
    pub(super) fn len(&self) -> usize {
        self.lost.len()
    }

    pub(super) fn status(&self) -> Vec<DisplacedStatus> {
        let lost = self.lost.values();
        lost.map(|lost| DisplacedStatus {
            ident: lost.ident.clone(),
            cidr: lost.cidr,
            clash: lost.clash.clone(),
        })
        .collect()
    }
}
