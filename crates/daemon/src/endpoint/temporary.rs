//! An endpoint for the daemon's own connections over the network. It is a namespace like a container's, so it reaches every host
//! that containers reach, and no firewall of a host applies to it.

use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::sync::Arc;

use anyhow::Context as _;
use ipam::WaitPolicy;
use linux::netns::Netns;
use platform::task;

use super::addresses::Wanted;
use super::request::{CallersNetns, Request, Sandbox, Target};
use super::service::Endpoints;

/// A namespace with an address in the default subnet. It also ends with the daemon's process.
pub struct TemporaryEndpoint {
    /// The namespace, in which sockets can be opened.
    pub netns: Arc<Netns>,
    /// Its address.
    pub address: Ipv4Addr,
    target: Target,
}

impl Endpoints {
    /// Creates an endpoint. `label` stands for it in lists.
    pub async fn add_temporary(&self, label: &str) -> anyhow::Result<TemporaryEndpoint> {
        let netns = task::run_blocking(Netns::create).await?;
        let target = Target::bare(Sandbox::Callers(CallersNetns {
            path: label.to_owned(),
            inode: None,
            descriptor: Some(Arc::new(netns.as_fd().try_clone_to_owned()?)),
        }));

        let request = Request::new(vec![Wanted::In(None)], WaitPolicy::Short);
        let added = self.add(&target, request).await?;
        Ok(TemporaryEndpoint {
            netns: Arc::new(netns),
            address: added
                .cidrs
                .first()
                .context("there is no address")?
                .address(),
            target,
        })
    }

    /// Removes such an endpoint, and releases its address at once.
    pub async fn remove_temporary(&self, endpoint: TemporaryEndpoint) {
        if let Err(error) = self.delete(&endpoint.target, vec![Wanted::In(None)]).await {
            tracing::debug!(%error, "cannot remove a temporary endpoint");
        }
    }
}
