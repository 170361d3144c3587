//! Turns the kernel's counters, which are never reset by the reader, into what has happened since the last reading.

use std::collections::BTreeMap;
use std::time::Duration;

use api::v1::flows::Tuple;
use policy::counters::{ELEMENT_LIFETIME, Key};
use serde::{Deserialize, Serialize};

/// How far the kernel's time of expiry may be from the computed one. A reading takes time.
const TOLERANCE: Duration = Duration::from_secs(1);

/// An element's tuple and MAC address.
type Element = (Tuple, Option<[u8; 6]>);

/// The increase of one nftables set element's counter between two readings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Increment {
    /// What it counts.
    pub tuple: Tuple,
    /// The client's MAC address, if the key has one.
    pub mac: Option<[u8; 6]>,
    /// The increase, in packets or bytes.
    pub count: u64,
    /// The time of its last packet.
    pub at: Duration,
}

/// The last reading of one counter.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Increments {
    /// The id of the nftables table. A new id means that the counters have restarted from zero.
    table: Option<u64>,
    /// Each element's count, and the time of its last packet.
    #[serde(with = "crate::as_pairs")]
    seen: BTreeMap<Element, (u64, Duration)>,
}

impl Increments {
    /// Takes a reading: the id of the table, and the elements with their counts and ages. The kernel can skip an element or list it
    /// twice while its set grows, which changes no sum.
    pub fn update(
        &mut self,
        table: Option<u64>,
        elements: &[(Key, u64, Duration)],
        now: Duration,
    ) -> Vec<Increment> {
        if std::mem::replace(&mut self.table, table) != table {
            self.seen.clear();
        }

        let mut increments = Vec::new();
        for &(key, total, age) in elements {
            let tuple = Tuple(key.source, key.destination, key.protocol, key.port);
            let mac = key.mac.map(|mac| mac.0);
            let at = now.saturating_sub(age);
            let (previous_total, previous_at) = self
                .seen
                .insert((tuple, mac), (total, at))
                .unwrap_or_default();

            // An element that has expired and returned counts from zero.
            let is_new = total < previous_total
                || total == previous_total && at > previous_at + ELEMENT_LIFETIME / 2;
            let count = if is_new {
                total
            } else {
                total - previous_total
            };
            if count > 0 {
                increments.push(Increment {
                    tuple,
                    mac,
                    count,
                    at,
                });
            }
        }

        self.seen
            .retain(|_, (_, at)| now < *at + ELEMENT_LIFETIME + TOLERANCE);
        increments
    }
}
