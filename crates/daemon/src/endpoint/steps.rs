//! The steps of a worker: obtain an address, put addresses and names in place, take them away, and release them.
//!
//! Addresses, interface and DNS names change together here, so no caller of the service can forget one of them.

use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use host::{ManagedId, Outcome, Step};
use ipam::{Delete, Free};
use names::Remove;
use tokio::sync::{Notify, Semaphore};
use wire::{Cidr, Ipv4Cidr};

use super::addresses::{AddressError, Allocator, Owner, Wanted, refuse_other_prefix};
use super::changes::Changes;
use super::gc_handle::GcHandle;
use super::names::{Adding, Names};
use super::record::Records;
use super::refresh::Refresh;
use super::request::{Interface, Request};
use super::sandbox::OpenSandbox;
use super::veth::Veths;
use crate::base::store::Store;
use crate::base::task;
use crate::dns::Dns;
use crate::host::{Host, HostError, HostHandle};

/// How long a sandbox waits for an address before it gets a placeholder interface without one.
const ANNOUNCED_AFTER: Duration = Duration::from_millis(300);
/// The delay before a failed attempt to create the placeholder is repeated.
const ANNOUNCED_AGAIN: Duration = Duration::from_secs(2);
/// The most containers whose interfaces are changed concurrently.
const PLUGGED_AT_ONCE: usize = 8;

/// The parameters of a job.
#[derive(Debug)]
pub(super) struct Spec {
    pub(super) owner: Owner,
    pub(super) request: Request,
    pub(super) place: Place,
}

/// Where addresses are put or taken from.
#[derive(Debug)]
pub(super) enum Place {
    /// The interface of a sandbox.
    Sandbox(Arc<OpenSandbox>),
    /// The interface of a sandbox, which stays down and without addresses for now.
    Reserved(Arc<OpenSandbox>),
    /// Whichever sandbox has the owner's interface, if any. All addresses are taken away.
    AnySandbox,
    /// The bridge, with or without masquerading of traffic that leaves the subnet.
    Bridge { masquerade: bool },
    /// No interface: the addresses are only allocated.
    Nowhere,
    /// The allocator alone releases one address, or all, whatever the interfaces have.
    List(Option<Ipv4Addr>),
    /// No address changes: the owner's DNS names are brought up to date.
    Names(Refresh),
    /// No address is added: the endpoint is deleted if its namespace has ended.
    Expiry,
}

impl Place {
    pub(super) fn sandbox(&self) -> Option<&Arc<OpenSandbox>> {
        match self {
            Self::Sandbox(sandbox) | Self::Reserved(sandbox) => Some(sandbox),
            Self::AnySandbox
            | Self::Bridge { .. }
            | Self::Nowhere
            | Self::List(_)
            | Self::Names(_)
            | Self::Expiry => None,
        }
    }
}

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
    fn not_plugged(error: HostError, present: &[Cidr]) -> Self {
        let present = present
            .iter()
            .filter_map(|cidr| Some(cidr.ipv4()?.address()));
        Self::failed(Outcome::NotPlugged(present.collect()), error.into())
    }
}

/// Everything that the steps use; cheap to clone.
#[derive(Clone)]
pub(super) struct Steps {
    pub(super) allocator: Allocator,
    pub(super) host: HostHandle,
    pub(super) veths: Veths,
    pub(super) names: Names,
    pub(super) changes: Changes,
    pub(super) records: Records,
    /// Absent with `--no-dns`.
    pub(super) dns: Option<Dns>,
    gc: GcHandle,
    turns: Arc<Semaphore>,
}

impl Steps {
    pub(super) fn new(
        host: HostHandle,
        names: Names,
        dns: Option<Dns>,
        store: Arc<Store>,
        gc: GcHandle,
    ) -> Self {
        Self {
            allocator: Allocator::new(names.driver.clone()),
            veths: Veths {
                bridge: host.bridge().to_owned(),
                containers: host.containers().clone(),
            },
            host,
            names,
            changes: Changes::new(),
            records: Records(store),
            dns,
            gc,
            turns: Arc::new(Semaphore::new(PLUGGED_AT_ONCE)),
        }
    }

    /// Performs one step. A wait for an address ends when `unwanted` is notified.
    pub(super) async fn perform(
        self,
        spec: Arc<Spec>,
        step: Step,
        unwanted: Arc<Notify>,
    ) -> Performed {
        match step {
            Step::Ask(nth) => self.ask(&spec, nth, &unwanted).await,
            Step::Plug(cidrs) => match self.other_prefix(&spec, &cidrs).await {
                Some(refused) => refused,
                None => self.add(&spec, &cidrs).await,
            },
            Step::Unplug => match self.unplug(&spec).await {
                Ok(cidrs) => Outcome::Unplugged(cidrs).into(),
                Err(error) => Performed::failed(Outcome::NotUnplugged, error),
            },
            Step::Free(cidrs) => {
                self.release(&spec.owner.ident, &cidrs).await;
                Outcome::Freed.into()
            }
            Step::End(_) => unreachable!("the worker handles the end of a job itself"),
        }
    }

    /// Puts the addresses and names in place. If that fails, [`release`](Self::release) undoes what was new.
    async fn add(&self, spec: &Arc<Spec>, cidrs: &[Ipv4Cidr]) -> Performed {
        let (id, request) = (&spec.owner.ident, &spec.request);
        let addresses: Vec<Ipv4Addr> = cidrs.iter().map(Ipv4Cidr::address).collect();
        let (own, pid) = match &spec.place {
            Place::Sandbox(sandbox) => (sandbox.names.as_ref(), sandbox.pid),
            Place::Reserved(_)
            | Place::AnySandbox
            | Place::Bridge { .. }
            | Place::Nowhere
            | Place::List(_)
            | Place::Names(_)
            | Place::Expiry => (None, None),
        };
        // Names come first, because a container that waits for its interface may look itself up at once.
        let warning = match (own, pid, request.register_hostname) {
            (Some(own), _, is_named) => {
                self.names
                    .unnamed
                    .set(id, &addresses, !is_named && !own.hostnames.is_empty())
                    .await;
                self.names.assign(id, &addresses, own, Adding::All).await
            }
            (None, Some(pid), true) => self.names.add_hostname(id, pid, &addresses).await,
            (None, _, _) => None,
        };
        let mut performed = self
            .plug(spec, cidrs.iter().copied().map(Cidr::from).collect())
            .await;
        if performed.error.is_some() || matches!(spec.place, Place::Reserved(_)) {
            return performed;
        }
        performed.warnings.extend(warning);
        for alias in &request.aliases {
            performed
                .warnings
                .extend(self.names.add_alias(id, alias, &addresses).await);
        }
        if let Some(record) = &request.record {
            self.records.save(id, Some(record)).await;
        }
        self.changes.add(id, &addresses);
        performed
    }

    async fn plug(&self, spec: &Arc<Spec>, addresses: Vec<Cidr>) -> Performed {
        match &spec.place {
            Place::AnySandbox | Place::Nowhere | Place::List(_) => Outcome::Plugged.into(),
            Place::Names(refresh) => {
                refresh
                    .apply(&spec.owner.ident, &self.names, &self.changes)
                    .await;
                Outcome::Plugged.into()
            }
            Place::Expiry => match self.expire(&spec.owner.ident).await {
                Ok(()) => Outcome::Plugged.into(),
                Err(error) => Performed::failed(Outcome::NotPlugged(Vec::new()), error),
            },
            Place::Reserved(sandbox) => match self.announce(sandbox).await {
                Ok(()) => Outcome::Plugged.into(),
                Err(error) => Performed::not_plugged(error, &[]),
            },
            &Place::Bridge { masquerade } => {
                let exposed = self.host.call(move |host| {
                    Ok(
                        match addresses
                            .iter()
                            .try_for_each(|cidr| host.expose(*cidr, masquerade))
                        {
                            Ok(()) => Outcome::Plugged.into(),
                            Err(error) => Performed::not_plugged(error, &host.exposed()),
                        },
                    )
                });
                exposed
                    .await
                    .unwrap_or_else(|error| Performed::not_plugged(error, &[]))
            }
            Place::Sandbox(sandbox) => self.plug_sandbox(spec, sandbox, addresses).await,
        }
    }

    async fn plug_sandbox(
        &self,
        spec: &Spec,
        sandbox: &Arc<OpenSandbox>,
        addresses: Vec<Cidr>,
    ) -> Performed {
        let (routing, warning) = match &spec.request.record {
            Some(record) => match self.prepare_routing(record, &addresses).await {
                Ok(prepared) => prepared,
                Err(error) => {
                    self.withdraw(spec).await;
                    return Performed::failed(Outcome::NotPlugged(Vec::new()), error);
                }
            },
            None => Default::default(),
        };
        let (veths, sandbox) = (self.veths.clone(), Arc::clone(sandbox));
        let request = spec.request.clone();
        let attach = move || {
            let attached = veths.overlaps(&addresses).and_then(|mut warnings| {
                let interface = veths.attach(&sandbox, &addresses, &request, routing)?;
                let actual = interface.mtu_bytes;
                let too_large = request.mtu_bytes.filter(|bytes| *bytes > actual);
                warnings.extend(warning.into_iter().chain(too_large.map(|bytes| {
                    format!("the MTU is {actual} instead of {bytes}: it cannot exceed that of the bridge")
                })));
                Ok(Performed {
                    interface: Some(interface),
                    warnings,
                    ..Outcome::Plugged.into()
                })
            });
            attached
                .unwrap_or_else(|error| Performed::not_plugged(error, &veths.addresses(&sandbox)))
        };
        let performed = self.in_turn(attach).await;
        if performed.error.is_none() {
            self.gc.attached(&spec.owner.ident).await;
        }
        performed
    }

    /// Takes the requested addresses off their interface, and returns them to be released.
    async fn unplug(&self, spec: &Spec) -> Result<Vec<Ipv4Cidr>, AddressError> {
        let id = &spec.owner.ident;
        let sandbox = match &spec.place {
            &Place::List(address) => return self.forget(id, address).await.map(|()| Vec::new()),
            Place::Names(_) | Place::Expiry => return Ok(Vec::new()),
            Place::AnySandbox => return self.delete_managed(id).await,
            Place::Sandbox(sandbox) | Place::Reserved(sandbox) => Some(Arc::clone(sandbox)),
            Place::Bridge { .. } | Place::Nowhere => None,
        };
        let chosen = self.allocator.look_up(id, &spec.request.addresses).await?;
        let addresses: Option<Vec<Cidr>> = chosen
            .as_ref()
            .map(|cidrs| cidrs.iter().copied().map(Cidr::from).collect());
        let unplugged = match sandbox {
            Some(sandbox) => {
                let veths = self.veths.clone();
                self.in_turn(move || veths.detach(&sandbox, addresses))
                    .await
            }
            None if matches!(spec.place, Place::Nowhere) => Ok(addresses.unwrap_or_default()),
            None => {
                let hide = |host: &mut Host| {
                    let addresses = addresses.unwrap_or_else(|| host.exposed());
                    addresses.iter().try_for_each(|cidr| host.hide(*cidr))?;
                    Ok(addresses)
                };
                self.host.call(hide).await
            }
        };
        if unplugged.as_ref().is_err_and(HostError::is_link_gone) {
            // Without an interface nobody uses the addresses.
            self.release(id, &chosen.unwrap_or_default()).await;
        }
        Ok(unplugged?.into_iter().filter_map(Cidr::ipv4).collect())
    }

    /// Deletes the interface, names and record of an endpoint that a runtime added, and returns the addresses that it had or
    /// that are allocated to it. The caller releases those.
    pub(super) async fn delete_managed(&self, id: &str) -> Result<Vec<Ipv4Cidr>, AddressError> {
        let mut cidrs = self
            .allocator
            .holding(id)
            .await?
            .map(|it| it.cidrs)
            .unwrap_or_default();
        let (veths, own) = (self.veths.clone(), id.to_owned());
        let removed = self.in_turn(move || veths.delete(&own)).await?;
        // Without an interface and an allocator, nothing else knows the addresses of these names.
        let container = Some(id.to_owned());
        self.names
            .remove_matching(Remove {
                container,
                ..Remove::default()
            })
            .await;
        self.changes.remove(id, |_| true);
        for cidr in removed.into_iter().filter_map(Cidr::ipv4) {
            if !cidrs.contains(&cidr) {
                cidrs.push(cidr);
            }
        }
        let addresses = Vec::from_iter(cidrs.iter().map(Ipv4Cidr::address));
        self.in_turn(move || forget_connections(&addresses)).await;
        // The record goes with the last address: without it, nothing would release the others after a crash.
        if cidrs.len() == 1 {
            self.records.stage(id, None).await;
        } else if cidrs.is_empty() {
            self.records.save(id, None).await;
        }
        Ok(cidrs)
    }

    /// Has the allocator release one address, or all. The interface and its names stay, as in Weave Net.
    async fn forget(&self, id: &str, address: Option<Ipv4Addr>) -> Result<(), AddressError> {
        let ident = id.to_owned();
        match address {
            Some(address) => self.allocator.ask(Free { ident, address }).await?,
            None => self.allocator.ask(Delete { ident }).await?,
        }
        self.changes
            .remove(id, |known| address.is_none_or(|address| address == *known));
        let (veths, id) = (self.veths.clone(), id.to_owned());
        self.in_turn(move || veths.release(&id, address)).await;
        Ok(())
    }

    /// Removes the names of these addresses, and then releases them.
    pub(super) async fn release(&self, id: &str, cidrs: &[Ipv4Cidr]) {
        for cidr in cidrs {
            self.names.remove(id, cidr.address()).await;
        }
        self.changes.remove(id, |known| {
            cidrs.iter().any(|cidr| cidr.address() == *known)
        });
        self.allocator.free(id, cidrs).await;
        if ManagedId::parse(id).is_some() && matches!(self.allocator.holding(id).await, Ok(None)) {
            self.records.save(id, None).await;
        }
    }

    async fn ask(&self, spec: &Spec, nth: usize, unwanted: &Notify) -> Performed {
        let ended = async {
            match spec.place.sandbox() {
                Some(sandbox) => sandbox.ended().await,
                None => std::future::pending().await,
            }
        };
        let is_over = async {
            tokio::select! {
                () = unwanted.notified() => {}
                () = ended => {}
            }
        };
        let (id, record) = (&spec.owner.ident, spec.request.record.as_ref());
        // A repeated request may fail, so it replaces the record only at its end.
        if record.is_some() && nth == 0 && self.records.get(id).await.is_none() {
            self.records.stage(id, record).await;
        }
        let granted = self.allocator.grant(
            &spec.owner,
            (spec.request.addresses[nth], spec.request.order()),
            spec.request.wait,
            is_over,
        );
        let mut granted = pin!(granted);
        let mut pause = ANNOUNCED_AFTER;
        let answer = loop {
            if let Ok(answer) = tokio::time::timeout(pause, &mut granted).await {
                break answer;
            }
            let Some(sandbox) = spec.place.sandbox() else {
                break granted.await;
            };
            match self.announce(sandbox).await {
                Ok(()) => break granted.await,
                Err(error) if error.is_death() => {}
                Err(error) => {
                    let who = &sandbox.tag;
                    tracing::warn!(%who, %error, "cannot create interface yet");
                }
            }
            pause = ANNOUNCED_AGAIN;
        };
        let performed = match answer {
            Ok(grant) => return Outcome::Granted(grant).into(),
            Err(AddressError::Cancelled) => Outcome::TakenBack.into(),
            Err(error) => Performed::failed(Outcome::Refused, error),
        };
        self.withdraw(spec).await;
        performed
    }

    /// Gives a sandbox that waits for an address an interface that is down. The program that waits in the container
    /// then knows that the request is in progress (docs/protocol/docker.md B).
    async fn announce(&self, sandbox: &Arc<OpenSandbox>) -> Result<(), HostError> {
        let (veths, sandbox) = (self.veths.clone(), Arc::clone(sandbox));
        self.in_turn(move || veths.announce(&sandbox)).await
    }

    async fn withdraw(&self, spec: &Spec) {
        if let Some(sandbox) = spec.place.sandbox() {
            let sandbox = Arc::clone(sandbox);
            let withdrawn = self.in_turn(move || Veths::withdraw(&sandbox)).await;
            if let Err(error) = withdrawn {
                tracing::debug!(%error, "interface without address not removed");
            }
        }
    }

    /// Returns a failure if a requested address is present with another prefix length. The allocator may not know of
    /// the address, or may be off.
    async fn other_prefix(&self, spec: &Spec, cidrs: &[Ipv4Cidr]) -> Option<Performed> {
        spec.request
            .addresses
            .iter()
            .find(|wanted| matches!(wanted, Wanted::Exactly(_)))?;
        let present = match &spec.place {
            Place::Sandbox(sandbox) => {
                let (veths, sandbox) = (self.veths.clone(), Arc::clone(sandbox));
                self.in_turn(move || veths.addresses(&sandbox)).await
            }
            Place::Bridge { .. } => self.host.call(|host| Ok(host.exposed())).await.ok()?,
            Place::Reserved(_)
            | Place::AnySandbox
            | Place::Nowhere
            | Place::List(_)
            | Place::Names(_)
            | Place::Expiry => {
                return None;
            }
        };
        let present: Vec<Ipv4Cidr> = present.into_iter().filter_map(Cidr::ipv4).collect();
        let all = || present.iter().chain(cidrs).copied();
        let error = cidrs
            .iter()
            .find_map(|cidr| refuse_other_prefix(all(), *cidr).err())?;
        let present = present.iter().map(|cidr| cidr.address()).collect();
        Some(Performed::failed(Outcome::NotPlugged(present), error))
    }

    /// Runs blocking work, with a limit on concurrency.
    async fn in_turn<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let turn = Arc::clone(&self.turns).acquire_owned().await;
        let turn = turn.expect("it is never closed");
        task::aside(move || {
            let _turn = turn;
            work()
        })
        .await
    }
}

/// Deletes the connection-tracking entries of these addresses. Blocks.
pub(crate) fn forget_connections(addresses: &[Ipv4Addr]) {
    for &address in addresses {
        if let Err(error) = linux::netlink::conntrack::delete_entries_of(address) {
            tracing::warn!(%address, %error, "cannot delete connection-tracking entries");
        }
    }
}
