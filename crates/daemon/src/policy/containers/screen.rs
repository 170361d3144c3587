//! Applies the egress rules of containers to their DNS queries, and passes the responses for domain rules to the enforcer.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use names::screen::{Resolved, queried_name, resolved};
use policy::containers::{Options, Rule};
use tokio::sync::{mpsc, watch};
use wire::IpFamilies;

use super::ContainerPolicy;
use super::rules::View;
use crate::base::log::{self, Cause};
use crate::base::sync::locked;
use crate::dns::{Release, Screen};
use crate::policy::enforcer::RuleSource as _;

/// The most responses that wait for the kernel, and that one turn of the enforcer handles.
const WAITING_MAX: usize = 1024;
const BATCH_MAX: usize = 64;

type Lesson = (IpAddr, Resolved, Release);

/// The part of network policy that the DNS server calls.
pub(super) struct DnsScreen {
    view: watch::Receiver<Arc<View>>,
    families: IpFamilies,
    lessons: mpsc::Sender<Lesson>,
    /// The other end of `lessons`, until the task takes it.
    waiting: Mutex<Option<mpsc::Receiver<Lesson>>>,
}

impl DnsScreen {
    pub(super) fn new(view: watch::Receiver<Arc<View>>, families: IpFamilies) -> Self {
        let (lessons, waiting) = mpsc::channel(WAITING_MAX);
        Self {
            view,
            families,
            lessons,
            waiting: Mutex::new(Some(waiting)),
        }
    }

    /// Returns the options of a client that has egress rules.
    fn options_of(&self, client: IpAddr) -> Option<Arc<Options>> {
        let address = self.families.allocation_of(client.to_canonical())?;
        self.view.borrow().egress.get(&address).cloned()
    }
}

impl Screen for DnsScreen {
    fn forwards(&self, client: IpAddr, query: &[u8]) -> bool {
        let Some(options) = self
            .options_of(client)
            .filter(|it| !it.resolves_all_names())
        else {
            return true;
        };
        let name = queried_name(query);
        if name
            .as_ref()
            .is_some_and(|it| options.domains_of(it).next().is_some())
        {
            return true;
        }
        let container = self.view.borrow().name_of(client);
        log::because_of(Cause::Remote(client, None), || {
            tracing::info!(
                container,
                name,
                "DNS query not forwarded: no egress rule allows the name"
            );
        });
        false
    }

    fn to_learn(&self, client: IpAddr, response: &[u8]) -> Option<Resolved> {
        let options = self.options_of(client)?;
        options.all_rules().find_map(Rule::domain)?;
        let found = resolved(response).filter(|it| !it.addresses.is_empty())?;
        let is_named = options.domains_of(&found.name).next().is_some();
        is_named.then_some(found)
    }

    fn learn(&self, client: IpAddr, resolved: Resolved, release: Release) {
        if let Err(error) = self
            .lessons
            .try_send((client.to_canonical(), resolved, release))
        {
            error.into_inner().2(false);
        }
    }
}

impl ContainerPolicy {
    /// Writes the addresses of waiting responses to the kernel, and releases the responses.
    pub(super) async fn learn(self: Arc<Self>) {
        let Some(mut waiting) = locked(&self.screen.waiting).take() else {
            return;
        };
        let mut batch = Vec::new();
        while waiting.recv_many(&mut batch, BATCH_MAX).await > 0 {
            let lessons = std::mem::take(&mut batch);
            self.service
                .turn(|enforcer| {
                    for (client, resolved, release) in lessons {
                        let learned = enforcer.learn(client, &resolved);
                        if let Err(why) = &learned {
                            let (container, name) =
                                (enforcer.source.view().name_of(client), resolved.name);
                            log::because_of(Cause::Remote(client, None), || {
                                tracing::warn!(
                                    container,
                                    name,
                                    "a container gets SERVFAIL for a name that it may reach: {why}"
                                );
                            });
                        }
                        release(learned.is_ok());
                    }
                })
                .await;
        }
    }
}
