//! Loads the rules of a new pod before CNI ADD is answered.

use std::net::Ipv4Addr;
use std::time::Duration;

use api::v1::policy::NOT_ADMITTED;
use policy::{Interface, PodName};
use tokio::time::sleep;
use wire::Cidr;

use super::Policies;
use super::rules::{Enforcer, NO_BRIDGE_NETFILTER};
use crate::base::sync::locked;
use crate::base::{clock, task};
use crate::endpoint::{Admission, Admitted, Candidate, forget_connections, pod_name};

/// How long a new pod waits for the watches. The kubelet tries again after a refusal.
const PATIENCE: Duration = Duration::from_secs(10);
const POLL_PERIOD: Duration = Duration::from_millis(25);

enum Attempt {
    Loaded { is_isolated: bool },
    TooEarly(&'static str),
    Refused(String),
}

impl Admission for Policies {
    fn admit(&self, candidate: Candidate) -> Admitted<'_> {
        let admitted = async move {
            // NetworkPolicies apply to pods alone.
            let (Some(id), Some(pod)) = (candidate.id.managed(), candidate.pod) else {
                return Ok(());
            };
            let interface = Interface {
                pod: Some(pod_name(pod)),
                port: candidate.port,
                mac: Some(candidate.mac),
                addresses: candidate
                    .addresses
                    .into_iter()
                    .filter_map(Cidr::ipv4)
                    .collect(),
            };
            let deadline = clock::now() + PATIENCE;
            loop {
                // This is read before the turn takes the changes, so those are at least as new.
                let is_live = locked(&self.inbox).is_live(clock::now());
                let (id, own) = (id.to_string(), interface.clone());
                let is_last = clock::now() >= deadline;
                let attempt = self
                    .turn(move |it| attempt(it, id, own, is_live, is_last))
                    .await;
                self.has_mail.notify_one();
                match attempt {
                    Attempt::Loaded { is_isolated: false } => return Ok(()),
                    Attempt::Loaded { is_isolated: true } => break,
                    Attempt::Refused(why) => return Err(why),
                    Attempt::TooEarly(why) if is_last => {
                        return Err(why.to_owned());
                    }
                    Attempt::TooEarly(_) => self.source.hurry(),
                }
                sleep(POLL_PERIOD).await;
            }
            // Connections of the address's last holder would count as established.
            let addresses: Vec<Ipv4Addr> =
                interface.addresses.iter().map(|it| it.address()).collect();
            let prefix = self.settings.families.prefix();
            task::run_blocking(move || forget_connections(&addresses, prefix)).await;
            Ok(())
        };
        Box::pin(async {
            admitted
                .await
                .map_err(|why| format!("{NOT_ADMITTED}: {why}"))
        })
    }
}

fn attempt(
    enforcer: &mut Enforcer,
    id: String,
    interface: Interface,
    is_live: bool,
    is_last: bool,
) -> Attempt {
    let name = interface.pod.as_ref().filter(|_| enforcer.can_compile());
    // A new pod must meet every policy that was created before it. One that has run here may go on with the known ones.
    match name.and_then(|name| enforcer.compiler.has_run(name)) {
        Some(has_run) if has_run || is_live => {}
        // The API server may reject the mirror of a static pod, which runs all the same.
        None if is_live && is_last && name.is_some_and(PodName::is_static) => {}
        None if is_live => {
            return Attempt::TooEarly("the API server has no running pod of this name and UID");
        }
        Some(_) | None => {
            return Attempt::TooEarly("the API server cannot be watched; see 'weft status'");
        }
    }
    enforcer.add(id.clone(), interface);
    if !enforcer.enforce() {
        return Attempt::TooEarly("another program keeps changing the rules");
    }
    let view = enforcer.view();
    let is_isolated = view
        .pods
        .get(&id)
        .is_none_or(|pod| !pod.isolation.is_empty());
    match &view.error {
        // Without its rules, any pod could pass the policies of others by forging its address.
        Some(error) if view.counts.policies > 0 => Attempt::Refused(error.clone()),
        _ if is_isolated && view.lacks_bridge_netfilter => {
            Attempt::Refused(NO_BRIDGE_NETFILTER.to_owned())
        }
        Some(_) | None => Attempt::Loaded { is_isolated },
    }
}
