//! The addresses that containers have learned from DNS responses for their domain rules.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::compiler::Member;
use super::rule::Pattern;
use crate::ruleset::{Name, TimedElement, ipv6_name, name_of};

/// The shortest time for which a resolved address is allowed, because programs cache addresses for longer than their
/// TTL.
const LIFETIME_MIN: Duration = Duration::from_secs(600);
const LIFETIME_MAX: Duration = Duration::from_secs(86_400);
/// The extra time in an element's timeout, so that repeated DNS queries cause at most one write to nftables in that
/// time.
const MARGIN: Duration = Duration::from_secs(60);
/// How long before its end an address that was used is renewed.
const RENEWAL_WINDOW: Duration = Duration::from_secs(120);
/// How long a renewed address lasts. A program that never looks its server up again may be idle for that long.
const LIFETIME_OF_USED: Duration = Duration::from_secs(3600);
/// The most addresses of one container.
const ADDRESSES_MAX: usize = 4096;

/// The container has learned as many addresses as it may.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooManyAddresses;

impl std::fmt::Display for TooManyAddresses {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "it has learned {ADDRESSES_MAX} addresses, which is the limit"
        )
    }
}

/// The nftables set for one domain pattern of one interface. A later interface with the same name or address gets a
/// different set.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LearnedSet(Name);

impl LearnedSet {
    pub(super) fn new(member: &Member, pattern: &Pattern) -> Self {
        Self(name_of(
            "learned",
            &(&member.port, member.serial, pattern.as_str()),
        ))
    }

    /// Returns its name in nftables for one address family.
    pub fn name(&self, is_ipv6: bool) -> Name {
        if is_ipv6 {
            ipv6_name(&self.0)
        } else {
            Name::clone(&self.0)
        }
    }
}

/// A copy of the sets in the kernel.
#[derive(Debug, Default)]
pub struct Learned(BTreeMap<LearnedSet, BTreeMap<IpAddr, Instant>>);

impl Learned {
    /// Returns what must be written before a container gets a response with these addresses for a name, and the timeout.
    pub fn missing(
        &mut self,
        member: &Member,
        (name, addresses, ttl): (&str, &[IpAddr], Duration),
        now: Instant,
    ) -> Result<(Vec<(LearnedSet, IpAddr)>, Duration), TooManyAddresses> {
        let lifetime = ttl.clamp(LIFETIME_MIN, LIFETIME_MAX);

        // `added` counts the missing elements that are new or have expired, as opposed to those that only need more time.
        let mut missing = BTreeSet::new();
        let mut added = 0;
        for pattern in member.options.domains_of(name) {
            let set = LearnedSet::new(member, pattern);
            for address in addresses {
                let expiry = self.0.get(&set).and_then(|elements| elements.get(address));
                let ends_too_soon = expiry.is_none_or(|expiry| *expiry < now + lifetime);
                if ends_too_soon && missing.insert((set.clone(), *address)) {
                    added += usize::from(expiry.is_none_or(|expiry| *expiry <= now));
                }
            }
        }

        if added > 0 {
            for set in member.learned_sets() {
                self.0
                    .entry(set)
                    .or_default()
                    .retain(|_, expiry| *expiry + MARGIN > now);
            }
            if self.count(member, now) + added > ADDRESSES_MAX {
                return Err(TooManyAddresses);
            }
        }

        Ok((Vec::from_iter(missing), lifetime + MARGIN))
    }

    /// Returns the elements of a container that end soon, unless they are renewed.
    pub fn ending_soon(&self, member: &Member, now: Instant) -> Vec<(LearnedSet, IpAddr)> {
        let mut ending = Vec::new();
        for set in member.learned_sets() {
            let elements = self.0.get(&set).into_iter().flatten();
            let due =
                elements.filter(|(_, expiry)| now < **expiry && **expiry <= now + RENEWAL_WINDOW);
            ending.extend(due.map(|(address, _)| (set.clone(), *address)));
        }
        ending
    }

    /// Returns the new timeout of an address that a container has used. A container with many learned addresses gets
    /// a shorter timeout, so that it does not reach the limit.
    pub fn renewal_timeout(&self, member: &Member, now: Instant) -> Duration {
        if self.count(member, now) < ADDRESSES_MAX / 4 {
            LIFETIME_OF_USED
        } else {
            LIFETIME_MIN
        }
    }

    /// Records an element that the kernel has.
    pub fn insert(&mut self, set: LearnedSet, address: IpAddr, expiry: Instant) {
        self.0.entry(set).or_default().insert(address, expiry);
    }

    /// Returns whether an element was written before. The kernel may have it a moment longer than its expiry says.
    pub fn was_written(&self, set: &LearnedSet, address: IpAddr) -> bool {
        self.0
            .get(set)
            .is_some_and(|elements| elements.contains_key(&address))
    }

    /// Returns whether a container has learned an address for one of its patterns.
    pub fn has(&self, member: &Member, pattern: &Pattern, address: IpAddr, now: Instant) -> bool {
        let set = self.0.get(&LearnedSet::new(member, pattern));
        set.and_then(|elements| elements.get(&address))
            .is_some_and(|expiry| *expiry > now)
    }

    /// Returns how many addresses a container has learned.
    pub fn count(&self, member: &Member, now: Instant) -> usize {
        let sets = member
            .learned_sets()
            .into_iter()
            .filter_map(|set| self.0.get(&set));
        sets.flat_map(BTreeMap::values)
            .filter(|expiry| **expiry > now)
            .count()
    }

    /// Forgets the sets of all other containers.
    pub fn retain<'a>(&mut self, members: impl Iterator<Item = &'a Member>) {
        let kept = BTreeSet::from_iter(members.flat_map(Member::learned_sets));
        self.0.retain(|set, _| kept.contains(set));
    }

    /// Returns all elements with the time that they have left, for tables that are loaded anew.
    pub fn elements(&self, now: Instant) -> Vec<TimedElement> {
        let all = self.0.iter().flat_map(|(set, addresses)| {
            addresses.iter().map(move |(address, expiry)| TimedElement {
                set: set.name(address.is_ipv6()),
                address: *address,
                timeout: expiry.saturating_duration_since(now),
            })
        });
        all.filter(|element| element.timeout.as_secs() > 0)
            .collect()
    }
}
