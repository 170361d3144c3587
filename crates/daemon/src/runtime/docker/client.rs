//! The Docker Engine API client: version negotiation, containers, networks and events.
//!
//! Each call uses a connection of its own, over the Engine's Unix socket or plain TCP. Format: the Docker Engine API,
//! versions 1.24 to current.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use ipam::ContainerEvent;
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};

use crate::base::task::{Task, Tasks};

/// The newest API version that this client supports.
const VERSION_MAX: Version = (1, 51);
/// The oldest API version that this client supports.
const VERSION_MIN: Version = (1, 24);
/// The timeout of one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit of a response body, in bytes.
const BODY_BYTES_MAX: usize = 16 << 20;

/// The initial and maximum backoff before resubscribing to events. It is short, because containers may wait for Weft.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// The size limit of an event, in bytes. An event includes the container's labels.
const EVENT_BYTES_MAX: usize = 4 << 20;

/// A client of one Docker Engine.
#[derive(Debug, Clone)]
pub(crate) struct Docker {
    address: String,
    place: Place,
    tasks: Tasks,
    known: Arc<Mutex<Option<Known>>>,
}

/// Cached properties of the Engine.
#[derive(Debug, Clone, Copy)]
struct Known {
    /// The negotiated API version.
    version: Version,
    /// The result of [`Docker::maps_users`], after its first call.
    maps_users: Option<bool>,
}

/// The major and minor number of an API version.
pub(crate) type Version = (u32, u32);

#[derive(Debug, Clone)]
enum Place {
    Unix(PathBuf),
    Tcp(String),
}

/// The properties of a container that attaching needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Container {
    /// The full id.
    pub id: String,
    /// The name, without the leading slash.
    pub name: String,
    /// The PID of its init process; `None` unless it runs.
    pub pid: Option<u32>,
}

/// The read and write halves of a connection.
pub(crate) type Halves = (
    Box<dyn AsyncRead + Send + Unpin>,
    Box<dyn AsyncWrite + Send + Unpin>,
);

/// An error of a call to Docker Engine.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DockerError {
    /// The address is neither `unix://` nor `tcp://`.
    #[error("invalid Docker address {0:?}: use unix:///path or tcp://host:port")]
    Address(String),
    /// The connection failed or timed out.
    #[error("docker is not reachable at {address}: {cause}")]
    Unreachable {
        /// The Engine's address.
        address: String,
        /// The underlying error.
        cause: String,
    },
    /// The Engine does not know the container.
    #[error("No such container: {0}")]
    NoSuchContainer(String),
    /// The Engine does not know the network.
    #[error("No such network: {0}")]
    NoSuchNetwork(String),
    /// The Engine does not have the image.
    #[error("No such image: {0}")]
    NoSuchImage(String),
    /// The Engine returned an error, or a response that cannot be parsed.
    #[error("docker refused: {0}")]
    Refused(String),
    /// The Engine's API version is too old.
    #[error("Docker Engine has API version {0}, but at least 1.24 is required")]
    TooOld(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Versions {
    #[serde(default)]
    api_version: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Info {
    security_options: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Inspected {
    id: String,
    #[serde(default)]
    name: String,
    state: State,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct State {
    #[serde(default)]
    running: bool,
    #[serde(default)]
    pid: u32,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Network {
    options: Option<BTreeMap<String, String>>,
}

/// The network option that holds the name of the network's bridge.
const BRIDGE_NAME: &str = "com.docker.network.bridge.name";

/// An event in the Engine's JSON format.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Happened {
    #[serde(default)]
    r#type: String,
    #[serde(default)]
    action: String,
    actor: Actor,
}

#[derive(Deserialize)]
struct Actor {
    #[serde(rename = "ID", default)]
    id: String,
}

#[derive(Deserialize)]
struct Complaint {
    message: String,
}

impl Docker {
    /// Creates a client for the Engine at `unix:///path`, `/path` or `tcp://host:port`.
    pub(crate) fn new(address: &str, tasks: Tasks) -> Result<Self, DockerError> {
        let bad = || DockerError::Address(address.to_owned());
        let place = if let Some(path) = address.strip_prefix("unix://") {
            Place::Unix(PathBuf::from(path))
        } else if address.starts_with('/') {
            Place::Unix(PathBuf::from(address))
        } else if let Some(host) = address.strip_prefix("tcp://") {
            let host = host.trim_end_matches('/');
            if host.is_empty() {
                return Err(bad());
            }
            let with_port = if host.contains(':') {
                host.to_owned()
            } else {
                format!("{host}:2375")
            };
            Place::Tcp(with_port)
        } else {
            return Err(bad());
        };
        Ok(Self {
            address: address.to_owned(),
            place,
            tasks,
            known: Arc::default(),
        })
    }

    /// Looks up a container by id, id prefix or name.
    pub(crate) async fn inspect(&self, container: &str) -> Result<Container, DockerError> {
        let inspected: Inspected = serde_json::from_slice(&self.describe(container).await?)
            .map_err(|error| DockerError::Refused(error.to_string()))?;
        let running = inspected.state.running && inspected.state.pid != 0;
        Ok(Container {
            id: inspected.id,
            name: inspected.name.trim_start_matches('/').to_owned(),
            pid: running.then_some(inspected.state.pid),
        })
    }

    /// Returns the Engine's description of a container, as JSON.
    pub(crate) async fn describe(&self, container: &str) -> Result<Bytes, DockerError> {
        let unknown = || DockerError::NoSuchContainer(container.to_owned());
        if !is_reference(container) {
            return Err(unknown());
        }
        let (status, body) = self.call(&format!("containers/{container}/json")).await?;
        told(status, body, unknown)
    }

    /// Returns the Engine's description of an image, as JSON.
    pub(crate) async fn describe_image(&self, image: &str) -> Result<Bytes, DockerError> {
        let unknown = || DockerError::NoSuchImage(image.to_owned());
        let is_name = |c: char| c.is_ascii_alphanumeric() || "_.-/:@".contains(c);
        if image.is_empty() || image.contains("..") || !image.chars().all(is_name) {
            return Err(unknown());
        }
        let (status, body) = self.call(&format!("images/{image}/json")).await?;
        told(status, body, unknown)
    }

    /// Returns the Engine's description of a network, as JSON.
    pub(crate) async fn describe_network(&self, network: &str) -> Result<Bytes, DockerError> {
        let unknown = || DockerError::NoSuchNetwork(network.to_owned());
        if !is_reference(network) {
            return Err(unknown());
        }
        let (status, body) = self.call(&format!("networks/{network}")).await?;
        told(status, body, unknown)
    }

    /// Creates a network from its JSON description.
    pub(crate) async fn create_network(&self, description: Vec<u8>) -> Result<(), DockerError> {
        let path = versioned(self.negotiate().await?, "networks/create");
        let (status, body) = self.send(Method::POST, &path, description).await?;
        let unknown = || DockerError::Refused(complaint(&body));
        told(status, body.clone(), unknown).map(drop)
    }

    /// Removes a network that no container uses.
    pub(crate) async fn remove_network(&self, network: &str) -> Result<(), DockerError> {
        let unknown = || DockerError::NoSuchNetwork(network.to_owned());
        if !is_reference(network) {
            return Err(unknown());
        }
        let path = versioned(self.negotiate().await?, &format!("networks/{network}"));
        let (status, body) = self.fetch(Method::DELETE, &path).await?;
        told(status, body, unknown).map(drop)
    }

    /// Kills a container as `docker kill` does, so that it is not restarted.
    pub(crate) async fn kill(&self, container: &str) -> Result<(), DockerError> {
        let unknown = || DockerError::NoSuchContainer(container.to_owned());
        if !is_reference(container) {
            return Err(unknown());
        }
        let path = versioned(
            self.negotiate().await?,
            &format!("containers/{container}/kill"),
        );
        let (status, body) = self.fetch(Method::POST, &path).await?;
        // The container may have exited already.
        if status == 409 {
            return Ok(());
        }
        told(status, body, unknown).map(drop)
    }

    /// Opens a raw connection to the Engine, for a caller that speaks HTTP itself.
    pub(crate) async fn connect(&self) -> Result<Halves, DockerError> {
        let failed = |error: std::io::Error| self.unreachable(crate::cluster::links::words(&error));
        Ok(match &self.place {
            Place::Unix(socket) => {
                let stream =
                    self.in_time(async { UnixStream::connect(socket).await.map_err(failed) });
                let (reader, writer) = stream.await?.into_split();
                (Box::new(reader), Box::new(writer))
            }
            Place::Tcp(host) => {
                let stream = self.in_time(async { TcpStream::connect(host).await.map_err(failed) });
                let stream = stream.await?;
                // Nagle's algorithm would delay writes that the client has already sent.
                let _ = stream.set_nodelay(true);
                let (reader, writer) = stream.into_split();
                (Box::new(reader), Box::new(writer))
            }
        })
    }

    /// Returns the path of the Engine's Unix socket; `None` for TCP.
    pub(crate) fn socket(&self) -> Option<&Path> {
        match &self.place {
            Place::Unix(socket) => Some(socket),
            Place::Tcp(_) => None,
        }
    }

    /// Returns the ids of the running containers.
    pub(crate) async fn running(&self) -> Result<BTreeSet<String>, DockerError> {
        let (status, body) = self.call("containers/json").await?;
        if status != 200 {
            return Err(DockerError::Refused(complaint(&body)));
        }
        let listed: Vec<Listed> = serde_json::from_slice(&body)
            .map_err(|error| DockerError::Refused(error.to_string()))?;
        Ok(listed.into_iter().map(|container| container.id).collect())
    }

    /// Returns the interface names of Docker's bridge networks.
    pub(crate) async fn bridges(&self) -> Result<BTreeSet<String>, DockerError> {
        let query = api::client::encode_form([("filters", r#"{"driver":["bridge"]}"#)]);
        let (status, body) = self.call(&format!("networks?{query}")).await?;
        if status != 200 {
            return Err(DockerError::Refused(complaint(&body)));
        }
        let listed: Vec<Network> = serde_json::from_slice(&body)
            .map_err(|error| DockerError::Refused(error.to_string()))?;
        let named = listed
            .into_iter()
            .filter_map(|network| network.options?.remove(BRIDGE_NAME));
        Ok(named.collect())
    }

    /// Subscribes to container events.
    pub(crate) async fn events(&self) -> Result<Events, DockerError> {
        // The Engine may have been replaced since the last negotiation.
        let version = self.negotiate().await?;
        let filters = r#"{"type":["container"],"event":["start","die","destroy"]}"#;
        let query = api::client::encode_form([("filters", filters)]);
        let path = versioned(version, &format!("events?{query}"));
        let (response, connection) = self
            .in_time(self.open(Method::GET, &path, Vec::new()))
            .await?;
        if response.status() != 200 {
            let status = response.status();
            return Err(DockerError::Refused(format!("events: {status}")));
        }
        Ok(Events {
            address: self.address.clone(),
            body: response.into_body(),
            buffer: Vec::new(),
            _connection: connection,
        })
    }

    /// Sends a GET request with the cached API version. Negotiates a version if there is none or the request fails.
    async fn call(&self, path: &str) -> Result<(u16, Bytes), DockerError> {
        let known = *self.known();
        if let Some(known) = known {
            let path = versioned(known.version, path);
            let answer = self.fetch(Method::GET, &path).await;
            if !matches!(answer, Err(_) | Ok((400, _))) {
                return answer;
            }
            // The Engine may have been replaced.
            *self.known() = None;
        }
        let version = self.negotiate().await?;
        self.fetch(Method::GET, &versioned(version, path)).await
    }

    fn known(&self) -> MutexGuard<'_, Option<Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the Engine remaps users by default (userns-remap or rootless mode). Returns false if the Engine
    /// does not say.
    pub(crate) async fn maps_users(&self) -> bool {
        let known = self.known().and_then(|known| known.maps_users);
        if let Some(maps_users) = known {
            return maps_users;
        }
        // A 4xx response is cached too, because a later request would also be refused.
        let Ok((200 | 400..500, body)) = self.call("info").await else {
            return false;
        };
        let info = serde_json::from_slice::<Info>(&body);
        let options = info.map(|info| info.security_options);
        let options = options.ok().flatten().unwrap_or_default();
        let maps_users = options.iter().any(|option| {
            let mut parts = option.split(',');
            parts.any(|part| matches!(part, "name=userns" | "name=rootless"))
        });
        if let Some(known) = &mut *self.known() {
            known.maps_users = Some(maps_users);
        }
        maps_users
    }

    /// Returns the API version that this client uses: the Engine's newest, up to [`VERSION_MAX`].
    pub(crate) async fn version(&self) -> Result<Version, DockerError> {
        let known = *self.known();
        match known {
            Some(known) => Ok(known.version),
            None => self.negotiate().await,
        }
    }

    /// Negotiates and caches the newest API version that both sides support.
    async fn negotiate(&self) -> Result<Version, DockerError> {
        let version = self.newest().await?.min(VERSION_MAX);
        *self.known() = Some(Known {
            version,
            maps_users: None,
        });
        Ok(version)
    }

    /// Returns the Engine's newest API version, which it uses for requests without a version.
    pub(crate) async fn newest(&self) -> Result<Version, DockerError> {
        let (status, body) = self.fetch(Method::GET, "/version").await?;
        if status != 200 {
            return Err(DockerError::Refused(complaint(&body)));
        }
        let text = serde_json::from_slice::<Versions>(&body)
            .map_err(|error| DockerError::Refused(error.to_string()))?
            .api_version;
        let theirs = text
            .split_once('.')
            .and_then(|(major, minor)| Some((major.parse().ok()?, minor.parse().ok()?)))
            .unwrap_or(VERSION_MIN);
        if theirs < VERSION_MIN {
            return Err(DockerError::TooOld(text));
        }
        Ok(theirs)
    }

    async fn fetch(&self, method: Method, path: &str) -> Result<(u16, Bytes), DockerError> {
        self.send(method, path, Vec::new()).await
    }

    /// Sends a request with a JSON body, which may be empty, and reads the response.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<(u16, Bytes), DockerError> {
        let call = async {
            let (response, _connection) = self.open(method, path, body).await?;
            let status = response.status().as_u16();
            let body = Limited::new(response.into_body(), BODY_BYTES_MAX)
                .collect()
                .await
                .map_err(|error| self.unreachable(error.to_string()))?
                .to_bytes();
            Ok((status, body))
        };
        self.in_time(call).await
    }

    async fn in_time<T>(
        &self,
        call: impl Future<Output = Result<T, DockerError>>,
    ) -> Result<T, DockerError> {
        match tokio::time::timeout(CALL_TIMEOUT, call).await {
            Ok(answer) => answer,
            Err(_) => Err(self.unreachable("timed out".to_owned())),
        }
    }

    fn unreachable(&self, cause: String) -> DockerError {
        DockerError::Unreachable {
            address: self.address.clone(),
            cause,
        }
    }

    /// Sends a request. Returns the response head, and the task that drives the connection for its body.
    async fn open(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<(Response<Incoming>, Task), DockerError> {
        let failed = |error: std::io::Error| self.unreachable(crate::cluster::links::words(&error));
        let answer = match &self.place {
            Place::Unix(socket) => {
                let stream = UnixStream::connect(socket).await.map_err(failed)?;
                self.exchange(stream, method, path, body).await
            }
            Place::Tcp(host) => {
                let stream = TcpStream::connect(host).await.map_err(failed)?;
                self.exchange(stream, method, path, body).await
            }
        };
        answer.map_err(|error| self.unreachable(error.to_string()))
    }

    async fn exchange<S>(
        &self,
        stream: S,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<(Response<Incoming>, Task), hyper::Error>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let connection = self.tasks.spawn("docker call", async move {
            // A connection error is reported through the request.
            let _ = connection.await;
        });
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("Host", "docker")
            .header("User-Agent", "weft")
            .header("Content-Type", "application/json")
            .body(Full::<Bytes>::from(body))
            .expect("paths are made of plain characters");
        Ok((sender.send_request(request).await?, connection))
    }
}

/// An update about the Engine's containers.
#[derive(Debug)]
pub(crate) enum Heard {
    /// The ids of the running containers, after each new subscription: earlier events may have been missed.
    Running(BTreeSet<String>),
    /// An event of the container with this id.
    Event(String, ContainerEvent),
}

/// Follows the Engine's container events indefinitely, and resubscribes when the Engine restarts.
#[derive(Debug)]
pub(crate) struct Follower {
    docker: Docker,
    events: Option<Events>,
    pause: Duration,
}

impl Follower {
    /// Creates a follower of this Engine.
    pub(crate) const fn new(docker: Docker) -> Self {
        Self {
            docker,
            events: None,
            pause: PAUSE_MIN,
        }
    }

    /// Waits for the next update.
    pub(crate) async fn next(&mut self) -> Heard {
        loop {
            match self.try_next().await {
                Ok(Some(heard)) => return heard,
                // The Engine is shutting down.
                Ok(None) => self.pause = PAUSE_MIN,
                Err(error) => {
                    tracing::debug!(%error, "events of Docker not followed");
                    self.pause = self.pause.mul_f32(1.5).min(PAUSE_MAX);
                }
            }
            self.events = None;
            tokio::time::sleep(self.pause).await;
        }
    }

    async fn try_next(&mut self) -> Result<Option<Heard>, DockerError> {
        if let Some(events) = &mut self.events {
            let event = events.next().await?;
            return Ok(event.map(|(id, event)| Heard::Event(id, event)));
        }
        let events = self.docker.events().await?;
        // The list is taken after subscribing, so that no event falls between the two.
        let running = self.docker.running().await?;
        self.events = Some(events);
        self.pause = PAUSE_MIN;
        Ok(Some(Heard::Running(running)))
    }
}

/// A stream of container events.
#[derive(Debug)]
pub(crate) struct Events {
    address: String,
    body: Incoming,
    /// The received bytes that are not parsed yet.
    buffer: Vec<u8>,
    _connection: Task,
}

impl Events {
    /// Waits for the next event, and returns it with the container's id. Returns `None` when the Engine ends the stream.
    pub(crate) async fn next(&mut self) -> Result<Option<(String, ContainerEvent)>, DockerError> {
        loop {
            while let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                if let Some(event) = event_of(&line) {
                    return Ok(Some(event));
                }
            }
            let unreachable = |cause: String| DockerError::Unreachable {
                address: self.address.clone(),
                cause,
            };
            let frame = match self.body.frame().await {
                Some(frame) => frame.map_err(|error| unreachable(error.to_string()))?,
                None => return Ok(None),
            };
            if let Ok(bytes) = frame.into_data() {
                self.buffer.extend_from_slice(&bytes);
            }
            if self.buffer.len() > EVENT_BYTES_MAX {
                return Err(unreachable("an event is too long".to_owned()));
            }
        }
    }
}

/// Parses one line of the event stream. Returns `None` for an event that Weft does not follow.
fn event_of(line: &[u8]) -> Option<(String, ContainerEvent)> {
    let happened: Happened = serde_json::from_slice(line).ok()?;
    let event = match happened.action.as_str() {
        "start" => ContainerEvent::Started,
        "die" => ContainerEvent::Died,
        "destroy" => ContainerEvent::Destroyed,
        _ => return None,
    };
    (happened.r#type == "container").then_some((happened.actor.id, event))
}

/// Returns the body of a successful response, and otherwise the error for its status.
fn told(
    status: u16,
    body: Bytes,
    unknown: impl FnOnce() -> DockerError,
) -> Result<Bytes, DockerError> {
    match status {
        200..=299 => Ok(body),
        404 => Err(unknown()),
        _ => Err(DockerError::Refused(complaint(&body))),
    }
}

fn versioned((major, minor): Version, path: &str) -> String {
    format!("/v{major}.{minor}/{path}")
}

/// Returns whether `text` can be a container's id or name. This keeps paths and queries out of the request line.
fn is_reference(text: &str) -> bool {
    !text.is_empty()
        && text.len() <= 255
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

fn complaint(body: &[u8]) -> String {
    match serde_json::from_slice::<Complaint>(body) {
        Ok(complaint) => complaint.message,
        Err(_) => String::from_utf8_lossy(body).trim().to_owned(),
    }
}

#[cfg(test)]
pub(crate) mod tests;
