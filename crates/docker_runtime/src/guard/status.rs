//! Describes the guarded projects of all hosts, for `weft compose --status`.

use api::v1::compose::{HostParts, Question, ServiceContainer};
use api::v1::query::Query;
use docker::compose::{Placement, Service};
use docker::container::ListEntry;
use docker_engine::client::DockerError;
use futures_util::future::join_all;
use std::time::Duration;

use super::{Guard, now};

/// How long an inspection is waited for. It blocks while its container starts.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(1);

impl Guard {
    /// Returns the parts of all hosts, with their containers. This host comes first.
    pub(crate) async fn status(&self) -> Result<Vec<HostParts>, DockerError> {
        let others = self.ask_all::<HostParts>(Query::Compose(Question::Status));
        let (own, others) = tokio::join!(self.own_status(), others);
        let mut hosts = vec![own?];
        hosts.extend(others.into_iter().map(|(.., host)| host));

        for host in self.ledger.lock().others() {
            if hosts.iter().all(|answered| answered.name != host.name) {
                hosts.push(HostParts {
                    is_absent: true,
                    ..host.clone()
                });
            }
        }
        Ok(hosts)
    }

    pub(super) async fn own_status(&self) -> Result<HostParts, DockerError> {
        let mut host = self.ledger.lock().own_parts();
        let listed = self.view.containers().await?;
        let described = join_all(listed.iter().map(|container| self.describe(container))).await;

        for (listed, (service, container)) in listed
            .iter()
            .zip(described)
            .filter_map(|(listed, described)| Some((listed, described?)))
        {
            let labels = listed.labels.clone().unwrap_or_default();
            let placement = self.known_placement(&service, &labels).await;
            let part = host.parts.entry(service.project).or_default();
            part.placement.extend(placement);
            part.containers.push(container);
        }
        Ok(host)
    }

    /// Describes a container, if it is of a guarded project.
    async fn describe(&self, listed: &ListEntry) -> Option<(Service, ServiceContainer)> {
        let labels = listed.labels.as_ref()?;
        let service = Service::from_labels(labels).filter(|service| !service.is_one_off)?;
        if self.placement(&service, labels) == Placement::Unlisted
            && !self.ledger.lock().knows(&service.project)
        {
            return None;
        }

        let mut described = ServiceContainer {
            name: listed.name()?.to_owned(),
            service: service.name.clone(),
            state: listed.state.clone(),
            ..ServiceContainer::default()
        };
        let inspection = tokio::time::timeout(INSPECTION_TIMEOUT, self.view.inspect(&listed.id));
        if let Ok(Ok(container)) = inspection.await {
            let uptime = now().as_second() - container.started.as_second();
            let ledger = self.ledger.lock();
            let member = ledger.members.get(&container.id);
            described.is_outranked =
                member.is_some_and(|member| ledger.is_outranked(&member.places));
            described.uptime_secs = container.pid.map(|_| uptime.max(0).cast_unsigned());
            described.health = container.pid.and(container.health);
            described.image = container.image_name;
            described.restarts = container.restarts;
        }
        Some((service, described))
    }
}
