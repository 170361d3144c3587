//! Follows the Nodes: connects to their addresses, and keeps this one's condition set.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kube::node::{self, Nodes};
use kube::request::Backoff;
use kube::watch::Watch;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::{Kubernetes, random};
use crate::base::clock::{self, Calendar};
use crate::base::config::DEFAULT_PORT;
use crate::cluster::driver::Handle;
use crate::cluster::resolve;

const WATCHING: &str = "watch the Nodes";
const SETTING: &str = "set the node's condition";
/// The shortest interval between two changes of the peers.
const CONNECT_PAUSE: Duration = Duration::from_millis(500);

/// Returns the peers of the node `own`, as `weft connect` takes them.
pub(crate) fn targets(nodes: &Nodes, own: &str, port: u16) -> Vec<String> {
    let text = |address| match port {
        DEFAULT_PORT => format!("{address}"),
        _ => SocketAddr::new(address, port).to_string(),
    };
    node::peers(nodes, own).into_iter().map(text).collect()
}

impl Kubernetes {
    pub(super) async fn watch_nodes(self: Arc<Self>) {
        let publish = |watch: &mut Watch<node::Object>, _| {
            let has_changed = !watch.take_changes().is_empty();
            if has_changed || self.nodes.borrow().is_none() && watch.items().is_some() {
                self.nodes
                    .send_replace(watch.items().cloned().map(Arc::new));
            }
        };
        self.api.follow(WATCHING, &Notify::new(), publish).await;
    }

    /// Makes the Nodes the daemon's direct peers, which it also remembers for its next start.
    pub(super) async fn follow_nodes(self: Arc<Self>, driver: Handle) {
        let (mut changes, mut known) = (self.nodes.subscribe(), None);
        changes.mark_changed();
        while self.options.follows_nodes && changes.changed().await.is_ok() {
            let nodes = changes.borrow_and_update().clone();
            let wanted = nodes.map(|nodes| targets(&nodes, &self.options.node, self.mesh_port));
            if let Some(mut texts) = wanted.clone().filter(|_| wanted != known) {
                tracing::info!(count = texts.len(), "connecting to the other Nodes");
                let peers = resolve::take_addresses(&mut texts);
                // This fails only while the daemon stops.
                let _ = driver
                    .ask(::node::Connect {
                        peers,
                        replace: true,
                    })
                    .await;
                known = wanted;
                sleep(CONNECT_PAUSE).await;
            }
        }
    }

    /// Sets `NetworkUnavailable` to false whenever it is not. The backoff limits a fight with another controller.
    pub(super) async fn keep_condition(self: Arc<Self>) {
        let (name, mut backoff) = (&self.options.node, Backoff::default());
        let is_down = |nodes: &Option<Arc<Nodes>>| {
            let own = nodes.as_ref().and_then(|nodes| nodes.get(name));
            own.is_some_and(|node| !node.is_network_up)
        };
        let (mut nodes, mut is_ready) = (self.nodes.subscribe(), self.is_ready.subscribe());
        while is_ready.wait_for(|it| *it).await.is_ok() && nodes.wait_for(is_down).await.is_ok() {
            let now = Calendar::from_unix(clock::unix_time()).rfc3339();
            let failure = self
                .api
                .client
                .call(&node::set_network_up(name, &now))
                .await
                .err();
            self.api.report(SETTING, failure.as_ref());
            sleep(backoff.next(failure.as_ref(), random())).await;
            if !is_down(&nodes.borrow()) {
                self.api.report(SETTING, None);
            }
        }
    }
}
