//! Fills the inbox from the API server, and publishes this node's address in the pod network there.

use std::sync::Arc;
use std::time::Duration;

use kube::node::Nodes;
use kube::request::Backoff;
use kube::watch::{Resource, Watch};
use tokio::sync::watch::Receiver;
use tokio::time::{sleep, timeout};
use wire::Cidr;

use super::inbox::{Feed, Inbox};
use super::{CHECK_PERIOD, Policies};
use crate::base::clock;
use crate::endpoint::Endpoints;
use crate::runtime::kubernetes::client::random;
use crate::runtime::kubernetes::follow::locked;

const OTHER_PODS: &str = "watch the pods of other nodes";
const PUBLISHING: &str = "publish the node's address in the pod network";
/// How long the pods of other nodes are watched after the last policy has gone. A new one often follows.
const LINGER: Duration = Duration::from_secs(600);
/// The interval between looks for an address on the bridge, while it has none.
const ADDRESS_PAUSE: Duration = Duration::from_millis(250);

impl Policies {
    pub(super) async fn watch_own_pods(self: Arc<Self>) {
        let watch = kube::policy::pods_on(&self.settings.node);
        self.feed(watch, "watch the pods", |it| &mut it.own_pods)
            .await;
    }

    pub(super) async fn watch_namespaces(self: Arc<Self>) {
        self.feed(Watch::default(), "watch the namespaces", |it| {
            &mut it.namespaces
        })
        .await;
    }

    pub(super) async fn watch_policies(self: Arc<Self>) {
        self.feed(Watch::default(), "watch the NetworkPolicies", |it| {
            &mut it.policies
        })
        .await;
    }

    /// Only policies need the pods of other nodes, which in a large cluster are most of the download and the memory.
    pub(super) async fn watch_other_pods(self: Arc<Self>) {
        let mut has_policies = self.has_policies.subscribe();
        while has_policies.wait_for(|it| *it).await.is_ok() {
            let unneeded = async {
                while has_policies.wait_for(|it| !it).await.is_ok()
                    && timeout(LINGER, has_policies.wait_for(|it| *it))
                        .await
                        .is_ok()
                {}
            };
            let watch = kube::policy::pods_elsewhere(&self.settings.node);
            tokio::select! {
                () = self.feed(watch, OTHER_PODS, |it| &mut it.other_pods) => {}
                () = unneeded => {}
            }
            locked(&self.inbox).forget_other_pods();
            self.has_mail.notify_one();
            self.api.report(OTHER_PODS, None);
        }
    }

    async fn feed<R: Resource<Item: Send> + Send>(
        &self,
        watch: Watch<R>,
        activity: &'static str,
        feed: fn(&mut Inbox) -> &mut Feed<R>,
    ) {
        let publish = |watch: &mut Watch<R>, is_live| {
            let mut inbox = locked(&self.inbox);
            if feed(&mut inbox).update(watch, is_live, clock::now()) {
                self.has_mail.notify_one();
                let has_any = inbox.has_policies();
                self.has_policies
                    .send_if_modified(|it| std::mem::replace(it, has_any) != has_any);
            }
        };
        self.api.run(watch, activity, &self.hurry, publish).await;
    }

    pub(super) async fn follow_nodes(self: Arc<Self>, mut nodes: Receiver<Option<Arc<Nodes>>>) {
        nodes.mark_changed();
        while nodes.changed().await.is_ok() {
            let all = nodes.borrow_and_update().clone();
            if let Some(all) = all {
                locked(&self.inbox).set_nodes(kube::policy::node_addresses(&all));
                self.has_mail.notify_one();
            }
        }
    }

    /// Keeps the address from which this node connects to pods in an annotation of its Node.
    pub(super) async fn publish_bridge_address(
        self: Arc<Self>,
        nodes: Receiver<Option<Arc<Nodes>>>,
        endpoints: Endpoints,
    ) {
        let (name, mut backoff) = (&self.settings.node, Backoff::default());
        loop {
            let published = nodes
                .borrow()
                .as_ref()
                .and_then(|all| Some(all.get(name)?.bridge));
            let exposed = endpoints.bridge().await.map(|it| it.1).unwrap_or_default();
            let exposed = exposed.into_iter().filter_map(Cidr::ipv4);
            let mut exposed = exposed
                .map(|it| it.address())
                .filter(|it| self.settings.is_in_range(*it));
            let pause = match (published, exposed.next()) {
                (Some(published), Some(address)) if published != Some(address) => {
                    let request = kube::policy::set_bridge_address(name, address);
                    let failure = self.api.client.call(&request).await.err();
                    self.api.report(PUBLISHING, failure.as_ref());
                    backoff.next(failure.as_ref(), random())
                }
                (Some(_), Some(_)) => {
                    self.api.report(PUBLISHING, None);
                    CHECK_PERIOD
                }
                (None, _) | (_, None) => ADDRESS_PAUSE,
            };
            sleep(pause).await;
        }
    }
}
