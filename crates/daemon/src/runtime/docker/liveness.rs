//! Container liveness: reports the process of each Docker container, and whether it runs, to the endpoint service.

use std::collections::BTreeSet;
use std::convert::Infallible;

use host::{DOCKER, LivenessEvent};
use ipam::ContainerEvent;

use super::client::{Docker, DockerError, Follower, Heard};
use crate::endpoint::{Answer, Container, GcHandle, Inspected, Runtime, RuntimeError};

impl Runtime for Docker {
    fn name(&self) -> &'static str {
        DOCKER
    }

    fn running(&self) -> Answer<'_, BTreeSet<String>> {
        Box::pin(async { Ok(Self::running(self).await?) })
    }

    fn inspect<'a>(&'a self, reference: &'a str) -> Answer<'a, Inspected> {
        Box::pin(async {
            let found = Self::inspect(self, reference).await?;
            let container = Container {
                runtime: DOCKER.to_owned(),
                network: String::new(),
                id: found.id,
                name: found.name,
            };
            Ok(Inspected {
                container,
                pid: found.pid,
            })
        })
    }
}

impl From<DockerError> for RuntimeError {
    fn from(error: DockerError) -> Self {
        let text = error.to_string();
        match error {
            DockerError::NoSuchContainer(_)
            | DockerError::NoSuchNetwork(_)
            | DockerError::NoSuchImage(_) => Self::NotFound(text),
            DockerError::Unreachable { .. } => Self::Unreachable(text),
            DockerError::Address(_) | DockerError::Refused(_) | DockerError::TooOld(_) => {
                Self::Failed(text)
            }
        }
    }
}

/// Passes the Engine's events to the garbage collector, and its running containers whenever events may have been missed.
pub(super) async fn report(docker: Docker, gc: GcHandle) -> Result<(), Infallible> {
    let mut engine = Follower::new(docker);
    loop {
        match engine.next().await {
            Heard::Running(ids) => gc.running(DOCKER, ids).await,
            Heard::Event(id, event) => {
                let event = match event {
                    ContainerEvent::Started => LivenessEvent::Started,
                    ContainerEvent::Died => LivenessEvent::Died,
                    ContainerEvent::Destroyed => LivenessEvent::Destroyed,
                };
                gc.event(DOCKER, id, event).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::client::tests::engine;
    use super::*;

    #[tokio::test]
    async fn a_container_is_where_the_engine_says() {
        for (state, pid) in [
            (r#"{"Running":true,"Pid":42}"#, Some(42)),
            (r#"{"Running":false,"Pid":0}"#, None),
        ] {
            let described = format!(r#"{{"Id":"abc","Name":"/web","State":{state}}}"#);
            let docker = engine("1.41", "/v1.41/containers/web/json", &described).await;
            let found = Runtime::inspect(&docker, "web").await.expect("it exists");
            assert_eq!(
                (found.pid, &*found.container.id, &*found.container.name),
                (pid, "abc", "web")
            );
        }
    }
}
