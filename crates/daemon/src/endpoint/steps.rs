//! The steps of a worker: allocate an address, put addresses and names in place, take them away, and release them.
//!
//! Addresses, interface, DNS names and the table change together here, so no caller of the service can forget one of them.

mod add;
mod admit;
mod remove;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use api::v1::access::WayBack;
use dns_server::Dns;
use host::{EndpointId, Outcome, Step};
use ipam::Order;
use names::SetIpv6Addresses;
use platform::store::Store;
use platform::task;
use tokio::sync::{Mutex, Notify, Semaphore};
use wire::{Cidr, Ipv6Prefix, embedded_ipv4};

use super::addresses::{AddressError, Allocator};
use super::admission::Gate;
use super::gc_handle::GcHandle;
use super::macs::GivenMacs;
use super::names::Names;
use super::networks::NamedNetworks;
use super::operation::Operation;
use super::records::Records;
use super::request::Interface;
use super::scopes::MemberScopes;
use super::table::Table;
use super::veth::Veths;
use crate::cluster::driver::Handle;
use crate::host::HostHandle;

/// The most containers whose interfaces are changed concurrently.
const CONCURRENT_CHANGES_MAX: usize = 8;

/// The result of a step.
pub(super) struct Performed {
    pub(super) outcome: Outcome,
    pub(super) interface: Option<Interface>,
    pub(super) warnings: Vec<String>,
    pub(super) error: Option<AddressError>,
}

impl From<Outcome> for Performed {
    fn from(outcome: Outcome) -> Self {
        Self {
            outcome,
            interface: None,
            warnings: Vec::new(),
            error: None,
        }
    }
}

impl Performed {
    fn failed(outcome: Outcome, error: AddressError) -> Self {
        Self {
            error: Some(error),
            ..outcome.into()
        }
    }

    /// The addresses could not be put in place, and the interface has only those that are `present`.
    fn not_configured(error: impl Into<AddressError>, present: &[Cidr]) -> Self {
        let present = present.iter().map(|cidr| embedded_ipv4(cidr.address()));
        Self::failed(Outcome::NotConfigured(present.collect()), error.into())
    }
}

/// How containers reply through other hosts' published ports, by the index of a container's port and the address of that host.
type WaysBack = BTreeMap<(u32, Ipv4Addr), WayBack>;

/// Everything that the steps use; cheap to clone.
#[derive(Clone)]
pub(super) struct Steps {
    pub(super) allocator: Allocator,
    pub(super) host: HostHandle,
    pub(super) veths: Veths,
    pub(super) names: Names,
    pub(super) networks: NamedNetworks,
    pub(super) macs: Arc<GivenMacs>,
    /// Held for reading from a plugin's join of a network until the endpoint has its record, and for writing to leave networks.
    pub(super) joining: Arc<tokio::sync::RwLock<()>>,
    pub(super) scopes: Arc<MemberScopes>,
    pub(super) table: Table,
    pub(super) records: Records,
    /// Absent with `--no-dns`.
    pub(super) dns: Option<Dns>,
    pub(super) gc: GcHandle,
    pub(super) gate: Gate,
    /// What the name table was last told about IPv6.
    pub(super) published_ipv6: Arc<Mutex<Option<SetIpv6Addresses>>>,
    pub(super) ways_back: Arc<Mutex<WaysBack>>,
    /// Limits how many interfaces are changed at once.
    permits: Arc<Semaphore>,
}

impl Steps {
    /// DNS names are registered only if `has_names` is true.
    pub(super) fn new(
        driver: Handle,
        host: HostHandle,
        (has_names, dns): (bool, Option<Dns>),
        store: Arc<Store>,
        gc: GcHandle,
        gate: Gate,
    ) -> Self {
        let table = Table::new(&host);
        let records = Records::new(Arc::clone(&store), table.clone());
        Self {
            allocator: Allocator::new(driver.clone()),
            networks: NamedNetworks::new(
                driver.clone(),
                host.clone(),
                Arc::clone(&store),
                table.clone(),
                dns.clone(),
            ),
            macs: GivenMacs::new(driver.clone(), Arc::clone(&store), table.clone()),
            veths: Veths {
                bridge: host.bridge().to_owned(),
                containers: host.containers().clone(),
                pins_macs: gate.for_containers().is_some(),
            },
            host,
            names: Names::new(driver, has_names, Arc::clone(&store), table.clone()),
            joining: Arc::default(),
            scopes: MemberScopes::new(store, dns.clone(), records.clone(), table.clone()),
            records,
            table,
            dns,
            gc,
            gate,
            ways_back: Arc::default(),
            published_ipv6: Arc::default(),
            permits: Arc::new(Semaphore::new(CONCURRENT_CHANGES_MAX)),
        }
    }

    /// Performs one step. A wait for an address ends when `unwanted` is notified.
    pub(super) async fn perform(
        &self,
        id: &EndpointId,
        operation: &Operation,
        step: Step,
        unwanted: &Notify,
    ) -> Performed {
        match (step, operation.request()) {
            (Step::Allocate(nth), Some(request)) => {
                self.allocate(id, operation, (request, nth), unwanted).await
            }
            (Step::Configure(cidrs), Some(request)) => {
                self.configure(id, operation, request, &cidrs).await
            }
            (Step::Run, _) => {
                let performed = self.run(id, operation).await;
                performed.unwrap_or_else(|error| Performed::failed(Outcome::Failed, error))
            }
            (Step::Release(cidrs), _) => {
                self.release(id, &cidrs).await;
                Outcome::Released.into()
            }
            (Step::Allocate(_) | Step::Configure(_), None) => {
                unreachable!("only an operation with a request is queued as an allocation")
            }
            (Step::End(_), _) => unreachable!("the worker ends an operation itself"),
        }
    }

    /// Carries out an operation that allocates nothing.
    async fn run(&self, id: &EndpointId, operation: &Operation) -> Result<Performed, AddressError> {
        let mut unused = Vec::new();
        let mut interface = None;
        match operation {
            Operation::Detach(sandbox, wanted) => unused = self.detach(id, sandbox, wanted).await?,
            Operation::Hide(wanted) => return self.hide(id, wanted).await,
            Operation::Delete => unused = self.delete(id).await?,
            Operation::Expire => unused = self.expire(id).await?,
            Operation::Release(address) => self.forget(id, *address).await?,
            Operation::RefreshNames(refresh) => refresh.apply(id, &self.names, &self.table).await,
            Operation::CreatePair { pair, cidr, mac } => {
                interface = Some(self.create_pair(id, pair, *cidr, *mac).await?);
            }
            Operation::SetPairUser(pair, user, names) => {
                self.set_pair_user(id, pair, user, names).await;
            }
            Operation::DeletePair(pair) => self.delete_pair(id, pair).await?,
            Operation::Attach(..)
            | Operation::Reserve(..)
            | Operation::Claim { .. }
            | Operation::Delegate(_)
            | Operation::Expose { .. } => unreachable!("it is queued as an allocation"),
        }
        Ok(Performed {
            interface,
            ..Outcome::Ran(unused).into()
        })
    }

    /// Returns which free address is allocated unless a request says otherwise. Policy rules
    /// identify a container by its address, and other hosts learn of the container's end with a
    /// delay. A quickly reused address would inherit the old container's permissions, so with
    /// network policy the address that has been free for longest is chosen.
    pub(super) fn default_order(&self) -> Order {
        if self.gate.for_containers().is_some() {
            Order::LongestFree {
                former: None,
                except: None,
            }
        } else {
            Order::Lowest
        }
    }

    /// Runs blocking work, with a limit on concurrency.
    pub(super) async fn in_turn<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let permit = permit.expect("it is never closed");
        task::run_blocking(move || {
            let _permit = permit;
            work()
        })
        .await
    }
}

/// Deletes the connection-tracking entries of these addresses, and of those derived from them. Blocks.
pub(super) fn forget_connections(addresses: &[Ipv4Addr], prefix: Option<Ipv6Prefix>) {
    for &address in addresses {
        if let Err(error) = linux::netlink::conntrack::delete_entries_of(address, prefix) {
            tracing::warn!(%address, %error, "cannot delete connection-tracking entries");
        }
    }
}
