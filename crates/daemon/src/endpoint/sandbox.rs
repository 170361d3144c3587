//! Whose namespace is meant, and who has addresses there.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::v1::Target;
use host::{DEFAULT_INTERFACE, EndpointId, IfaliasTag};
use linux::attach::{AttachError, Sandbox};
use linux::netns::{Identity, Netns};

use super::veth::Ports;
use crate::host::HostError;
use crate::runtime::docker::client::{Docker, DockerError};

/// How often it is looked whether a process lives that waits for an address.
const LOOK_PERIOD: Duration = Duration::from_secs(1);

/// Why a target cannot be attached.
#[derive(Debug, thiserror::Error)]
pub enum ResolveError {
    /// A container is given, and no engine is asked.
    #[error("container {0}: Docker is not used by this daemon")]
    NoEngine(String),
    /// The container does not run.
    #[error("container {0} not running")]
    NotRunning(String),
    /// The engine does not tell.
    #[error(transparent)]
    Docker(#[from] DockerError),
    /// The namespace cannot be used.
    #[error(transparent)]
    Host(#[from] HostError),
}

/// Where a target is to be found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Place {
    /// In the namespace of a process, perhaps of a container that the engine knows by id and name.
    Process(u32, Option<(String, String)>),
    /// At a name as in `ip netns`, or a path.
    Netns(String),
}

/// Asks the engine where a container is.
pub(super) async fn place(docker: Option<&Docker>, target: &Target) -> Result<Place, ResolveError> {
    let text = match target {
        Target::Netns(text) => return Ok(Place::Netns(text.clone())),
        Target::Pid(pid) => return Ok(Place::Process(*pid, None)),
        Target::Container(text) => text,
    };
    let docker = docker.ok_or_else(|| ResolveError::NoEngine(text.clone()))?;
    let container = docker.inspect(text).await?;
    let pid = container.pid;
    let pid = pid.ok_or_else(|| ResolveError::NotRunning(text.clone()))?;
    Ok(Place::Process(pid, Some((container.id, container.name))))
}

impl Place {
    /// Which namespace it is. Blocks, for two seconds at most.
    pub(super) fn identity(&self) -> Result<Identity, HostError> {
        self.open().map(|netns| netns.identity())
    }

    fn open(&self) -> Result<Netns, HostError> {
        Ok(match self {
            Self::Process(pid, _) => Netns::of_process(*pid)?,
            Self::Netns(text) => Netns::open(text)?,
        })
    }

    /// Looks into the namespace. One is one holder of addresses, however it is called later, and a new
    /// one is another, though it has the name of an older one. Blocks, for two seconds at most.
    pub(super) fn enter(self, ports: &Ports, interface: &str) -> Result<OpenSandbox, HostError> {
        let mut sandbox = Sandbox::enter(self.open()?)?;
        sandbox.restore(&ports.containers, interface)?;
        let known = match sandbox.state(interface) {
            Ok(state) => state,
            Err(AttachError::Foreign(_)) => None,
            Err(error) => return Err(error.into()),
        };
        let is_attached = known.is_some();
        let own = if interface == DEFAULT_INTERFACE {
            EndpointId::Namespace(sandbox.id())
        } else {
            EndpointId::Interface(sandbox.id(), interface.to_owned())
        };
        let (pid, own) = match self {
            Self::Process(pid, Some((_, name))) if interface != DEFAULT_INTERFACE => {
                (Some(pid), IfaliasTag::new(&own, &name))
            }
            Self::Process(pid, Some((id, name))) => {
                let container = IfaliasTag::new(&EndpointId::Container(id), &name);
                // One that was started again while others go on in its old namespace is another holder.
                let is_elsewhere = !is_attached && ports.lives_on(container.ident())?;
                let own = IfaliasTag::new(&own, &name);
                (Some(pid), if is_elsewhere { own } else { container })
            }
            Self::Process(pid, None) => (Some(pid), IfaliasTag::new(&own, &format!("pid:{pid}"))),
            Self::Netns(text) => (None, IfaliasTag::new(&own, &text)),
        };
        Ok(OpenSandbox {
            label: known.and_then(|known| known.label).unwrap_or(own),
            interface: interface.to_owned(),
            is_attached,
            pid,
            sandbox: Mutex::new(sandbox),
        })
    }
}

/// Who is at a place: a namespace held open, so whatever its name leads to later, this one is meant.
#[derive(Debug)]
pub(super) struct OpenSandbox {
    /// Whose it is: of whoever was attached there first.
    pub(super) label: IfaliasTag,
    /// Which of its interfaces is meant, by the name it is made with.
    pub(super) interface: String,
    /// Whether it has that interface.
    pub(super) is_attached: bool,
    /// The process it was found by.
    pub(super) pid: Option<u32>,
    sandbox: Mutex<Sandbox>,
}

impl OpenSandbox {
    /// The namespace, to be changed by one at a time.
    pub(super) fn sandbox(&self) -> MutexGuard<'_, Sandbox> {
        self.sandbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Completes when the process it was found by has ended.
    pub(super) async fn ended(&self) {
        loop {
            tokio::time::sleep(LOOK_PERIOD).await;
            if self.sandbox().netns().process_has_ended() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::docker::client::tests::engine;

    #[tokio::test]
    async fn a_container_is_where_its_engine_says() {
        let target = Target::Container("web".to_owned());
        let error = place(None, &target).await.expect_err("no engine");
        assert!(matches!(error, ResolveError::NoEngine(_)), "{error}");
        let state = |state| format!(r#"{{"Id":"abc","Name":"/web","State":{state}}}"#);
        let runs = state(r#"{"Running":true,"Pid":42}"#);
        let docker = engine("1.41", "/v1.41/containers/web/json", &runs).await;
        let found = place(Some(&docker), &target).await.expect("it runs");
        let names = ("abc".to_owned(), "web".to_owned());
        assert_eq!(found, Place::Process(42, Some(names)));
        let rests = state(r#"{"Running":false,"Pid":0}"#);
        let docker = engine("1.41", "/v1.41/containers/web/json", &rests).await;
        let error = place(Some(&docker), &target).await.expect_err("it rests");
        assert_eq!(error.to_string(), "container web not running");
    }

    #[tokio::test]
    async fn a_namespace_is_known_by_the_kernel_however_it_is_given() {
        let own = Target::Pid(std::process::id());
        let by_process = place(None, &own).await.expect("no engine is needed");
        let path = Target::Netns("/proc/self/ns/net".to_owned());
        let by_path = place(None, &path).await.expect("no engine is needed");
        let identity = by_process.identity().expect("it is ours");
        assert_eq!(by_path.identity().ok(), Some(identity));
        let nowhere = Place::Netns("/nonexistent".to_owned());
        assert!(nowhere.identity().is_err());
    }

    #[test]
    fn the_namespace_of_the_daemon_itself_is_not_entered() {
        let ports = Ports {
            bridge: "no-such-bridge".to_owned(),
            containers: linux::sandbox_reconcile::Containers::default(),
        };
        let own = Place::Process(std::process::id(), None);
        let error = own.enter(&ports, "ethwe").expect_err("it is the host");
        assert!(
            matches!(error, HostError::Netns(_) | HostError::Attach(_)),
            "{error}"
        );
    }
}
