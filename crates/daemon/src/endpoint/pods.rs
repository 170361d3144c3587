//! What network policy needs of the endpoint service: it lists the pods' interfaces, and has the rules of a new one loaded.

use std::collections::{BTreeMap, BTreeSet};

use api::v1::endpoint::Pod;
use host::{CNI, ManagedId};
use policy::{Interface, PodName};

use super::addresses::AddressError;
use super::request::EndpointResult;
use super::service::{EndpointError, Endpoints};
use super::veth;
use crate::base::task;
use crate::host::HostError;

impl Endpoints {
    /// Has the rules of a pod's endpoint loaded. If that fails, the endpoint is deleted.
    pub(super) async fn admit(
        &self,
        id: &str,
        pod: Option<&Pod>,
        added: &EndpointResult,
    ) -> Result<(), EndpointError> {
        let (Some(admission), Some(pod), Some(managed), Some(own)) =
            (&self.admission, pod, ManagedId::parse(id), &added.interface)
        else {
            return Ok(());
        };
        let interface = Interface {
            pod: Some(name_of(pod.clone())),
            port: own.host_name.clone(),
            mac: Some(own.mac),
            addresses: added.cidrs.clone(),
        };
        let Err(why) = admission.admit(id, interface).await else {
            return Ok(());
        };
        tracing::warn!(
            namespace = pod.namespace,
            pod = pod.name,
            "{}: {why}",
            api::v1::policy::NOT_ADMITTED
        );
        self.delete_by_id(&managed).await?;
        Err(EndpointError::NotAdmitted(why))
    }

    /// Lists the interfaces of pods by their endpoints. Those that Weave Net created have no record of their pod.
    pub(crate) async fn pod_interfaces(&self) -> Result<BTreeMap<String, Interface>, AddressError> {
        let links = task::aside(linux::netlink::cached_links)
            .await
            .map_err(HostError::from)?;
        let (visible, mut found) = (self.list().await?, BTreeMap::new());
        for link in links {
            let Some(id) = link
                .label
                .as_ref()
                .and_then(|tag| ManagedId::parse(tag.ident()))
            else {
                continue;
            };
            let key = id.to_string();
            let pod = match self.steps.records.get(&key).await.map(|record| record.pod) {
                Some(Some(pod)) => Some(name_of(pod)),
                None if id.runtime() == CNI => None,
                Some(None) | None => continue,
            };
            let holding = self.steps.allocator.holding(&key).await?;
            let own = visible
                .iter()
                .find(|it| it.interface.host_name == link.name);
            let interface = Interface {
                pod,
                port: link.name,
                mac: own.map(|it| it.interface.mac),
                addresses: holding.map(|it| it.cidrs).unwrap_or_default(),
            };
            found.insert(key, interface);
        }
        Ok(found)
    }

    /// Returns those of the endpoints that have neither an interface nor an address any more. Blocks.
    pub(crate) fn ended<'a>(&self, ids: impl Iterator<Item = &'a String>) -> BTreeSet<String> {
        let mut ended = BTreeSet::from_iter(
            ids.filter(|id| self.steps.changes.addresses(id).is_empty())
                .cloned(),
        );
        if !ended.is_empty() {
            let tags = veth::tags();
            ended.retain(|id| {
                tags.as_ref()
                    .is_ok_and(|tags| tags.iter().all(|tag| tag.ident() != id))
            });
        }
        ended
    }
}

fn name_of(
    Pod {
        namespace,
        name,
        uid,
    }: Pod,
) -> PodName {
    PodName {
        namespace,
        name,
        uid,
    }
}
