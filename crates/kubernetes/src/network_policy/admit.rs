//! Loads the rules of a new pod before CNI ADD is answered.

use std::time::Duration;

use api::v1::policy::NOT_ADMITTED;
use daemon::runtime::rules::{
    AddressError, Admission, Admitted, Candidate, Enforcer, RuleSource as _, pod_name,
};
use platform::clock;
use policy::{Interface, PodName};
use tokio::time::sleep;
use wire::Cidr;

use super::rules::PodRules;
use super::{NO_BRIDGE_NETFILTER, Policies};

/// How long a new pod waits for the watches. The kubelet tries again after a refusal.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_PERIOD: Duration = Duration::from_millis(25);

/// Why a pod with the rules of a Docker container does not start.
const CONTAINER_RULES: &str = "weft.ingress and weft.egress would have no effect on a pod: remove that label or annotation, \
    and write a NetworkPolicy";

/// The result of one attempt to load a new pod's rules. After `TooEarly`, the attempt is repeated.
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
                return Ok(Vec::new());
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

            let deadline = clock::now() + ADMISSION_TIMEOUT;
            loop {
                // The state of the watches is read before the enforcer empties the inbox. So if they are up to date
                // here, the changes that the enforcer applies are too.
                let is_live = self.service.inbox().is_live(clock::now());
                let id = id.to_string();
                let own = interface.clone();
                let is_last_attempt = clock::now() >= deadline;
                let attempt = self
                    .service
                    .turn(move |enforcer| attempt(enforcer, id, own, is_live, is_last_attempt))
                    .await;
                self.service.wake();

                match attempt {
                    Attempt::Loaded { is_isolated: false } => return Ok(Vec::new()),
                    Attempt::Loaded { is_isolated: true } => break,
                    Attempt::Refused(why) => return Err(why),
                    Attempt::TooEarly(why) if is_last_attempt => {
                        return Err(why.to_owned());
                    }
                    Attempt::TooEarly(_) => self.source.hurry(),
                }
                sleep(POLL_PERIOD).await;
            }

            Ok(interface
                .addresses
                .iter()
                .map(|cidr| cidr.address())
                .collect())
        };
        Box::pin(async {
            admitted
                .await
                .map_err(|why| AddressError::NotAdmitted(format!("{NOT_ADMITTED}: {why}")))
        })
    }
}

/// Tries once to load the rules with a new pod. `is_live` says that the watches are up to date.
fn attempt(
    enforcer: &mut Enforcer<PodRules>,
    id: String,
    interface: Interface,
    is_live: bool,
    is_last_attempt: bool,
) -> Attempt {
    let name = interface
        .pod
        .as_ref()
        .filter(|_| enforcer.source.can_compile());
    // Every policy that was created before a new pod must apply to it, so a new pod needs watches that are up to
    // date. A pod that has already run on this node may continue with the policies that are known.
    match name.and_then(|name| enforcer.source.compiler.has_run(name)) {
        Some(has_run) if has_run || is_live => {}
        // The API server may reject the mirror of a static pod, which runs all the same.
        None if is_live && is_last_attempt && name.is_some_and(PodName::is_static) => {}
        None if is_live => {
            return Attempt::TooEarly("the API server has no running pod of this name and UID");
        }
        Some(_) | None => {
            return Attempt::TooEarly("the API server cannot be watched; see 'weft status'");
        }
    }

    if name.is_some_and(|name| enforcer.source.compiler.has_container_rules(name)) {
        return Attempt::Refused(CONTAINER_RULES.to_owned());
    }

    enforcer.source.add(id.clone(), interface);
    if !enforcer.enforce_now() {
        return Attempt::TooEarly("another program keeps changing the rules");
    }

    let view = enforcer.source.view();
    let is_isolated = view
        .pods
        .get(&id)
        .is_none_or(|pod| !pod.isolation.is_empty());
    match &enforcer.status.error {
        // If the load failed, nothing checks the pod's source address. Even a pod that is not isolated could then
        // evade the policies of other pods by forging its address.
        Some(error) if view.counts.policies > 0 => Attempt::Refused(error.clone()),
        _ if is_isolated && enforcer.status.lacks_bridge_netfilter => {
            Attempt::Refused(NO_BRIDGE_NETFILTER.to_owned())
        }
        Some(_) | None => Attempt::Loaded { is_isolated },
    }
}
