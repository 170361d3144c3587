//! The operations that an endpoint's worker carries out. Every runtime changes its endpoints through these.

use std::net::Ipv4Addr;
use std::sync::Arc;

use host::{EndpointId, OperationId, PairUser, WorkQueue};
use ipam::WaitPolicy;
use wire::Ipv4Cidr;
use wire::ethernet::MacAddr;

use super::addresses::Wanted;
use super::refresh::Refresh;
use super::request::Request;
use super::runtime::OwnNames;
use super::sandbox::OpenSandbox;
use crate::host::Exposure;

/// One operation on an endpoint.
#[derive(Debug)]
pub(super) enum Operation {
    /// Gives a sandbox an interface with addresses and names.
    Attach(Arc<OpenSandbox>, Request),
    /// Allocates addresses for a later `Attach`. Until then the interface exists but is down.
    Reserve(Arc<OpenSandbox>, Request),
    /// Allocates addresses that go on no interface.
    Claim {
        request: Request,
        /// Whether the end of the owner is noticed, and releases them.
        ends_with_owner: bool,
    },
    /// Allocates and names addresses for an interface that the runtime creates itself.
    Delegate(Request),
    /// Puts addresses on the bridge.
    Expose {
        request: Request,
        exposure: Exposure,
    },
    /// Takes addresses off a sandbox's interface and releases them. The interface goes with the last one.
    Detach(Arc<OpenSandbox>, Vec<Wanted>),
    /// Takes addresses off the bridge and releases them.
    Hide(Vec<Wanted>),
    /// Deletes the interface, wherever it is, with the names, the record and all addresses.
    Delete,
    /// Like `Delete`, but only if the endpoint's namespace has ended.
    Expire,
    /// Releases one address, or all, in the allocator, regardless of what is on the interfaces.
    Release(Option<Ipv4Addr>),
    /// Brings the DNS names of a running container's interface up to date.
    RefreshNames(Refresh),
    /// Creates the veth pair of a Docker network's endpoint. Docker Engine moves and configures one end.
    CreatePair {
        /// Docker's id of the endpoint.
        pair: String,
        cidr: Option<Ipv4Cidr>,
        mac: Option<MacAddr>,
    },
    /// Records which container uses a veth pair from `CreatePair`, and brings its DNS names up to
    /// date.
    SetPairUser(String, PairUser, OwnNames),
    /// Deletes a veth pair from `CreatePair` and its DNS names. Docker Engine releases the address
    /// afterwards.
    DeletePair(String),
}

impl Operation {
    /// Queues the operation.
    pub(super) fn push(&self, id: OperationId, queue: &mut WorkQueue) {
        match self {
            Self::Attach(_, request)
            | Self::Reserve(_, request)
            | Self::Claim { request, .. }
            | Self::Delegate(request)
            | Self::Expose { request, .. } => queue.push_allocation(id, request.addresses.len()),
            Self::Expire | Self::RefreshNames(_) | Self::SetPairUser(..) => queue.push_update(id),
            // The garbage collector may consider a reservation dead until its pair exists, which must not cancel the creation.
            Self::CreatePair { .. }
            | Self::Detach(..)
            | Self::Hide(_)
            | Self::Delete
            | Self::Release(_)
            | Self::DeletePair(_) => queue.push_barrier(id),
        }
    }

    /// Returns what an operation that allocates addresses asks for.
    pub(super) const fn request(&self) -> Option<&Request> {
        if let Self::Attach(_, request)
        | Self::Reserve(_, request)
        | Self::Claim { request, .. }
        | Self::Delegate(request)
        | Self::Expose { request, .. } = self
        {
            return Some(request);
        }
        None
    }

    /// Returns the namespace that the operation holds open.
    pub(super) const fn sandbox(&self) -> Option<&Arc<OpenSandbox>> {
        if let Self::Attach(sandbox, _) | Self::Reserve(sandbox, _) | Self::Detach(sandbox, _) =
            self
        {
            return Some(sandbox);
        }
        None
    }

    /// Returns whether the addresses that it allocates are released when their owner ends.
    pub(super) const fn ends_with_owner(&self) -> bool {
        self.sandbox().is_some()
            || matches!(self, Self::Claim { ends_with_owner, .. } if *ends_with_owner)
    }

    /// Returns whether the operation times out if it is queued behind another one that waits for an
    /// address.
    pub(super) fn has_timeout(&self) -> bool {
        let wait = self.request().map(|request| request.wait);
        wait == Some(WaitPolicy::Short) || matches!(self, Self::Expire)
    }

    /// Logs one line for a completed operation that added or removed these addresses.
    pub(super) fn log(&self, id: &EndpointId, cidrs: &[Ipv4Cidr]) {
        let addresses: Vec<String> = cidrs.iter().map(ToString::to_string).collect();
        let addresses = addresses.join(",");
        let ident = id.to_string();

        match self {
            Self::Attach(sandbox, request) => {
                let container = sandbox.tag.called();
                let record = request.record.as_ref();
                let pod_uid = record.and_then(|record| record.pod.as_ref()?.uid.as_deref());
                tracing::info!(container, addresses, ident, pod_uid, "attached");
            }
            Self::Detach(sandbox, _) => {
                let container = sandbox.tag.called();
                tracing::info!(container, addresses, ident, "detached");
            }
            Self::Delete if !cidrs.is_empty() => tracing::info!(addresses, ident, "detached"),
            Self::Expire => {
                for cidr in cidrs {
                    tracing::info!(ident, address = %cidr, "released, because the namespace has ended");
                }
            }
            Self::Expose { .. } => tracing::info!(addresses, "exposed"),
            Self::Hide(_) => tracing::info!(addresses, "hidden"),
            Self::Reserve(..)
            | Self::Claim { .. }
            | Self::Delegate(_)
            | Self::Delete
            | Self::Release(_)
            | Self::RefreshNames(_)
            | Self::CreatePair { .. }
            | Self::SetPairUser(..)
            | Self::DeletePair(_) => {}
        }
    }
}
