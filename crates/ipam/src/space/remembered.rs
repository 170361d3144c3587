//! Who had which address, so that it is kept for them for as long as others are free.
//!
//! Each address has a row `remembered/<address>`. The rows are only a preference: a damaged or outdated one is harmless.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use wire::{Cidr, Ipv4Cidr, Range};

use super::intervals::all_but;
use super::{Space, one};
use crate::address::{Subnet, merge_ranges};
use crate::rows::{REMEMBERED_PREFIX, RowWrite};
use crate::tenant::{DividedSubnet, Tenancy, Tenant};

/// How many addresses are remembered. Those in use are never dropped for this limit.
const REMEMBERED_MAX: usize = 4096;
/// The length limit of a tenant's name and id together, in bytes.
const TENANT_BYTES_MAX: usize = 512;

/// How much harm it does to give a remembered address to somebody else, least first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// Its container was removed and may be created again, or has a generated name.
    Removed,
    /// Its container exists, and would get another address.
    Stopped,
    /// It lies in a range for fixed addresses.
    SetAside,
    /// Its container could not start.
    Fixed,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    prefix_len: u8,
    /// Absent for a fixed address of an unknown owner.
    tenant: Option<Tenant>,
    is_fixed: bool,
    is_removed: bool,
    /// A higher number is newer.
    sequence: u64,
}

/// The remembered addresses, whether they are in use or not.
#[derive(Debug, Clone, Default)]
pub(crate) struct Remembered {
    entries: BTreeMap<u32, Entry>,
    divided: Vec<DividedSubnet>,
    /// The subnets of named networks.
    networks: Vec<Range>,
    next_sequence: u64,
    changed: BTreeSet<u32>,
}

impl Entry {
    fn priority(&self) -> Priority {
        if self.is_fixed {
            Priority::Fixed
        } else if self.is_removed || self.tenant.as_ref().is_some_and(Tenant::has_generated_name) {
            Priority::Removed
        } else {
            Priority::Stopped
        }
    }

    fn is_of(&self, tenant: &Tenant) -> bool {
        self.tenant.as_ref().is_some_and(|own| own.matches(tenant))
    }

    fn is_in(&self, address: u32, subnet: Subnet) -> bool {
        self.prefix_len == subnet.prefix_len() && subnet.contains(address)
    }
}

impl Remembered {
    /// Takes its own rows out of `rows`, and reads them.
    pub(crate) fn restore(rows: &mut Vec<(String, Vec<u8>)>) -> Self {
        let own = rows.extract_if(.., |(name, _)| name.starts_with(REMEMBERED_PREFIX));
        let mut remembered = Self::default();
        for (name, value) in own {
            let address = name[REMEMBERED_PREFIX.len()..].parse::<Ipv4Addr>();
            if let (Ok(address), Ok(entry)) = (address, serde_json::from_slice::<Entry>(&value)) {
                remembered.next_sequence = remembered
                    .next_sequence
                    .max(entry.sequence.saturating_add(1));
                remembered.entries.insert(address.to_bits(), entry);
            }
        }
        remembered
    }

    /// Records whose address this is. The tenant's earlier, unused addresses in that subnet are forgotten.
    pub(crate) fn set_tenant(&mut self, cidr: Ipv4Cidr, mut tenant: Tenant, space: &Space) {
        if tenant.name.len() + tenant.container.as_ref().map_or(0, String::len) > TENANT_BYTES_MAX {
            return;
        }

        // What the caller does not know of the same container stays as it was.
        let known = self.entries.get(&cidr.address().to_bits());
        if let Some(known) = known.and_then(|entry| entry.tenant.as_ref())
            && known.name == tenant.name
        {
            tenant.container = tenant.container.or_else(|| known.container.clone());
            if tenant.container == known.container {
                tenant.fingerprint = tenant.fingerprint.or_else(|| known.fingerprint.clone());
            }
        }

        let is_earlier = |address: &u32, entry: &mut Entry| {
            let earlier = Ipv4Cidr::new(Ipv4Addr::from_bits(*address), entry.prefix_len);
            let is_same_subnet = earlier
                .is_some_and(|earlier| Cidr::from(earlier).network() == Cidr::from(cidr).network());
            entry.is_of(&tenant) && is_same_subnet && !space.is_used(*address)
        };
        let earlier = self.entries.extract_if(.., is_earlier);
        self.changed.extend(earlier.map(|(address, _)| address));

        self.update(cidr, space, |entry| {
            entry.tenant = Some(tenant);
            entry.is_removed = false;
        });
    }

    /// Records that an address was asked for exactly.
    pub(crate) fn set_fixed(&mut self, cidr: Ipv4Cidr, space: &Space) {
        self.update(cidr, space, |entry| entry.is_fixed = true);
    }

    /// Sets the subnets that have a part for fixed addresses.
    pub(crate) fn set_aside(&mut self, subnets: Vec<DividedSubnet>) {
        self.divided = subnets;
    }

    /// Returns the part of a subnet that is meant for allocation, if the rest is set aside.
    pub(crate) fn dynamic_part(&self, subnet: Subnet) -> Option<Subnet> {
        let divided = self
            .divided
            .iter()
            .find(|divided| divided.subnet == subnet.range())?;
        let dynamic = divided.dynamic.intersection(divided.subnet)?;
        Subnet::new(dynamic.as_cidr()?).ok()
    }

    /// Sets the subnets of named networks.
    pub(crate) fn set_networks(&mut self, subnets: Vec<Range>) {
        self.networks = subnets;
    }

    /// Returns whether an address lies in the subnet of a named network.
    pub(crate) fn is_in_network(&self, address: u32) -> bool {
        self.networks.iter().any(|subnet| subnet.contains(address))
    }

    /// Returns the subnets of named networks that a request for a range must leave alone.
    pub(crate) fn foreign_networks(&self, requested: Range) -> Vec<Range> {
        let networks = self.networks.iter().copied();
        let foreign =
            networks.filter(|subnet| subnet.overlaps(requested) && !subnet.encloses(requested));
        merge_ranges(foreign.collect())
    }

    /// Forgets who had an address.
    pub(crate) fn forget(&mut self, address: u32) {
        if self.entries.remove(&address).is_some() {
            self.changed.insert(address);
        }
    }

    /// Records that an address was released just now, which makes its entry the newest.
    pub(crate) fn note_release(&mut self, address: u32) {
        if let Some(entry) = self.entries.get_mut(&address) {
            entry.sequence = self.next_sequence;
            self.next_sequence = self.next_sequence.saturating_add(1);
            self.changed.insert(address);
        }
    }

    /// Records that a container was removed.
    pub(crate) fn note_removal(&mut self, container: &str) {
        for (address, entry) in &mut self.entries {
            let id = entry
                .tenant
                .as_ref()
                .and_then(|tenant| tenant.container.as_deref());
            if id == Some(container) {
                entry.is_removed = true;
                self.changed.insert(*address);
            }
        }
    }

    /// Lists the tenancies in a subnet: all, or those that match a tenant.
    pub(crate) fn tenancies(&self, subnet: Subnet, tenant: Option<&Tenant>) -> Vec<Tenancy> {
        self.select(|address, entry| entry.is_in(address, subnet), tenant)
    }

    /// Lists the tenancies of [stand-ins](crate::stand_in): all, or those that match a tenant.
    pub(crate) fn tenancies_of_stand_ins(&self, tenant: Option<&Tenant>) -> Vec<Tenancy> {
        self.select(|_, entry| entry.prefix_len == 32, tenant)
    }

    fn select(
        &self,
        is_wanted: impl Fn(u32, &Entry) -> bool,
        tenant: Option<&Tenant>,
    ) -> Vec<Tenancy> {
        let entries = self.entries.iter();
        let wanted = entries.filter(|(address, entry)| {
            is_wanted(**address, entry) && tenant.is_none_or(|tenant| entry.is_of(tenant))
        });
        let tenancies = wanted.filter_map(|(address, entry)| {
            Some(Tenancy {
                address: Ipv4Addr::from_bits(*address),
                tenant: entry.tenant.clone()?,
                is_fixed: entry.is_fixed,
                is_removed: entry.is_removed,
            })
        });
        tenancies.collect()
    }

    /// Returns the addresses in `range` that are kept with at least this priority.
    pub(crate) fn kept(&self, range: Range, least: Priority) -> Vec<Range> {
        let entries = self.entries.range(range.start..range.end);
        let addresses = entries
            .filter(|(_, entry)| entry.priority() >= least)
            .map(|(address, _)| one(*address));
        let divided = self.divided.iter().filter(|_| least <= Priority::SetAside);
        let set_aside = divided.flat_map(|divided| set_aside(*divided, range));
        merge_ranges(addresses.chain(set_aside).collect())
    }

    /// Returns the rows that have changed since the last call.
    pub(crate) fn take_changes(&mut self) -> Vec<RowWrite> {
        let row = |address: u32| RowWrite {
            name: format!("{REMEMBERED_PREFIX}{}", Ipv4Addr::from_bits(address)),
            value: self
                .entries
                .get(&address)
                .and_then(|entry| serde_json::to_vec(entry).ok()),
        };
        std::mem::take(&mut self.changed)
            .into_iter()
            .map(row)
            .collect()
    }

    /// Changes the entry of an address, which is created if necessary.
    fn update(&mut self, cidr: Ipv4Cidr, space: &Space, change: impl FnOnce(&mut Entry)) {
        let address = cidr.address().to_bits();
        let before = self.entries.get(&address).cloned();
        let mut entry = before.clone().unwrap_or_else(|| Entry {
            prefix_len: cidr.prefix_len(),
            tenant: None,
            is_fixed: false,
            is_removed: false,
            sequence: self.next_sequence,
        });
        change(&mut entry);
        if before.as_ref() == Some(&entry) {
            return;
        }

        self.entries.insert(address, entry);
        self.changed.insert(address);
        while self.entries.len() > REMEMBERED_MAX {
            let unused = self
                .entries
                .iter()
                .filter(|(address, _)| !space.is_used(**address));
            let Some((&weakest, _)) =
                unused.min_by_key(|(_, entry)| (entry.priority(), entry.sequence))
            else {
                break;
            };
            self.forget(weakest);
        }
    }
}

/// Returns the parts of a divided subnet that a request for any address in `requested` leaves alone.
fn set_aside(divided: DividedSubnet, requested: Range) -> Vec<Range> {
    if !divided.subnet.encloses(requested) {
        // The request can go elsewhere, and must not use up the dynamic part either.
        return Vec::from_iter(divided.subnet.intersection(requested));
    }
    match divided.dynamic.intersection(requested) {
        Some(dynamic) => all_but(requested, std::iter::once(dynamic)),
        // The request is for the dynamic part of another host or network.
        None => Vec::new(),
    }
}
