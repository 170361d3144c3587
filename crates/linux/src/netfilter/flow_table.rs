//! Loads the nftables table that counts flows, and reads the counters of that table and of network policy.

use std::io;

use policy::counters::{Counter, ELEMENT_LIFETIME, FLOWS_TABLE, Key};

use crate::netfilter::nft::{self, NftError};
use crate::netlink;
use crate::netlink::nftables::{Nftables, Transaction};

/// The elements of one counter.
#[derive(Debug, Default)]
pub struct Reading {
    /// The kernel's id of its table, which changes whenever the table is replaced. Absent without the table.
    pub table: Option<u64>,
    /// Each key, with its count and the time since its last packet.
    pub elements: Vec<(Key, u64, std::time::Duration)>,
}

/// Returns the table's name as `FAMILY NAME`.
pub(crate) fn name() -> String {
    format!("inet {FLOWS_TABLE}")
}

/// Replaces the table. `script` comes from [`policy::counters::flows_table`].
pub fn load(script: &str) -> Result<(), NftError> {
    nft::load(script)
}

/// Returns the kernel's id of the table, if it exists.
pub fn handle() -> io::Result<Option<u64>> {
    Nftables::open()?.table_handle(&name())
}

/// Returns whether the table exists and has its rules.
pub fn is_loaded() -> bool {
    netlink::rule_count(&name(), "forward").is_ok_and(|count| count > 0)
}

/// Removes the table, and returns whether it existed.
pub fn remove() -> io::Result<bool> {
    let name = name();
    if !netlink::tables().unwrap_or_default().contains(&name) {
        return Ok(false);
    }

    let mut transaction = Transaction::new(&name)?;
    transaction.delete_table();
    transaction.commit().map(|()| true)
}

/// Reads a counter, for both address families.
pub fn read(counter: Counter) -> io::Result<Reading> {
    let mut client = Nftables::open()?;
    let table = format!("inet {}", counter.table());
    let mut reading = Reading {
        table: client.table_handle(&table)?,
        elements: Vec::new(),
    };
    if reading.table.is_none() {
        return Ok(reading);
    }

    for is_ipv6 in [false, true] {
        let elements = client.elements(&table, &counter.set(is_ipv6))?.into_iter();
        reading.elements.extend(elements.filter_map(|element| {
            let (packets, bytes) = element.counter?;
            let count = if counter == Counter::Bytes {
                bytes
            } else {
                packets
            };
            let age = ELEMENT_LIFETIME.saturating_sub(element.expires_in?);
            Some((Key::parse(&element.key)?, count, age))
        }));
    }
    Ok(reading)
}
