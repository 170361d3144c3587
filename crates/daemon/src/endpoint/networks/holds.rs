//! What the isolation of networks must know of published ports (docs/internals/access.md#isolation). It is stored, so that the
//! rules stay the same when the daemon restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use linux::netfilter::isolation::{Hold, Plan};
use parking_lot::Mutex;
use platform::store::Store;
use serde::{Deserialize, Serialize};
use wire::Ipv4Cidr;

const RECORD: &str = "network_holds";

pub(super) struct Holds {
    store: Arc<Store>,
    record: Mutex<Record>,
}

/// All subnets are written as `10.34.96.0/22`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The subnets in which this host holds an address, each with whether that has no other purpose.
    is_guest: BTreeMap<String, bool>,
    /// The subnets whose members on this host have got connections from a published port.
    entered: BTreeSet<String>,
}

impl Holds {
    pub(super) fn load(store: &Arc<Store>) -> Self {
        Self {
            record: Mutex::new(store.get(RECORD).ok().flatten().unwrap_or_default()),
            store: Arc::clone(store),
        }
    }

    pub(super) fn held(&self) -> BTreeMap<Ipv4Cidr, Hold> {
        let hold = |is_guest| if is_guest { Hold::Guest } else { Hold::Shared };
        let record = self.record.lock();
        let all = record.is_guest.iter();
        all.filter_map(|(subnet, is_guest)| Some((subnet.parse().ok()?, hold(*is_guest))))
            .collect()
    }

    /// Begins to hold a subnet as a guest.
    pub(super) fn begin(&self, subnet: Ipv4Cidr) {
        self.change(|record| _ = record.is_guest.insert(subnet.to_string(), true));
    }

    /// Changes or ends a hold, if the subnet has one. Returns whether that is a change.
    pub(super) fn set(&self, subnet: Ipv4Cidr, hold: Option<Hold>) -> bool {
        let subnet = subnet.to_string();
        self.change(|record| {
            if record.is_guest.remove(&subnet).is_some() {
                record
                    .is_guest
                    .extend(hold.map(|hold| (subnet, hold == Hold::Guest)));
            }
        })
    }

    /// Returns whether that is new.
    pub(super) fn enter(&self, subnet: Ipv4Cidr) -> bool {
        self.change(|record| _ = record.entered.insert(subnet.to_string()))
    }

    /// Completes a plan, and forgets the entered subnets that this host has left.
    pub(super) fn add_to(&self, plan: &mut Plan) {
        plan.held = self.held();
        self.change(|record| {
            let entered = record
                .entered
                .iter()
                .filter_map(|subnet| subnet.parse().ok());
            plan.entered = entered
                .filter(|subnet| plan.local.contains(subnet))
                .collect();
            record.entered = plan.entered.iter().map(Ipv4Cidr::to_string).collect();
        });
    }

    fn change(&self, change: impl FnOnce(&mut Record)) -> bool {
        let mut record = self.record.lock();
        let before = record.clone();
        change(&mut record);
        if *record != before {
            self.store.put_eventually(RECORD, &*record);
        }
        *record != before
    }
}
