//! The few calls Weft makes to a Docker engine: version negotiation, what runs, what happens to it.
//!
//! One connection per call, over the engine's Unix socket or plain TCP. Format: the Docker Engine
//! API, versions 1.24 to current.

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

/// Newest API version we were written for.
const VERSION_MAX: Version = (1, 51);
/// Oldest API version we speak.
const VERSION_MIN: Version = (1, 24);
/// How long one call may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Largest answer accepted, bytes.
const BODY_BYTES_MAX: usize = 16 << 20;

/// First and longest pause before the engine is asked again for its events: its containers may wait for us.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Longest event accepted, bytes: labels of a container are part of it.
const EVENT_BYTES_MAX: usize = 4 << 20;

/// Where the engine is.
#[derive(Debug, Clone)]
pub(crate) struct Docker {
    address: String,
    place: Place,
    tasks: Tasks,
    known: Arc<Mutex<Option<Known>>>,
}

/// What was last found out about the engine.
#[derive(Debug, Clone, Copy)]
struct Known {
    /// The newest version both sides speak.
    version: Version,
    /// See [`Docker::maps_users`], once somebody asked.
    maps_users: Option<bool>,
}

/// Major and minor number of a version of the API.
pub(crate) type Version = (u32, u32);

#[derive(Debug, Clone)]
enum Place {
    Unix(PathBuf),
    Tcp(String),
}

/// A container as far as attaching needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Container {
    /// Full id.
    pub id: String,
    /// Name without the slash.
    pub name: String,
    /// Its first process; `None` unless it runs.
    pub pid: Option<u32>,
}

/// A connection to an engine, by its directions.
pub(crate) type Halves = (
    Box<dyn AsyncRead + Send + Unpin>,
    Box<dyn AsyncWrite + Send + Unpin>,
);

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DockerError {
    /// Not `unix://` or `tcp://`.
    #[error("invalid Docker address {0:?}: use unix:///path or tcp://host:port")]
    Address(String),
    /// Nobody answers.
    #[error("docker is not reachable at {address}: {cause}")]
    Unreachable {
        /// Where.
        address: String,
        /// Why.
        cause: String,
    },
    /// The engine does not know the container.
    #[error("No such container: {0}")]
    NoSuchContainer(String),
    /// The engine does not know the network.
    #[error("No such network: {0}")]
    NoSuchNetwork(String),
    /// The engine does not have the image.
    #[error("No such image: {0}")]
    NoSuchImage(String),
    /// The engine refuses.
    #[error("docker refused: {0}")]
    Refused(String),
    /// Too old.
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

/// Option of a network that says how its interface is called.
const BRIDGE_NAME: &str = "com.docker.network.bridge.name";

/// What happened to a container, as the engine says it.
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
    /// An engine at `unix:///path`, `/path` or `tcp://host:port`.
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

    /// Looks a container up by id, part of an id, or name.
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

    /// All the engine says of a container, as JSON.
    pub(crate) async fn describe(&self, container: &str) -> Result<Bytes, DockerError> {
        let unknown = || DockerError::NoSuchContainer(container.to_owned());
        if !is_reference(container) {
            return Err(unknown());
        }
        let (status, body) = self.call(&format!("containers/{container}/json")).await?;
        told(status, body, unknown)
    }

    /// All the engine says of an image, as JSON.
    pub(crate) async fn describe_image(&self, image: &str) -> Result<Bytes, DockerError> {
        let unknown = || DockerError::NoSuchImage(image.to_owned());
        let is_name = |c: char| c.is_ascii_alphanumeric() || "_.-/:@".contains(c);
        if image.is_empty() || image.contains("..") || !image.chars().all(is_name) {
            return Err(unknown());
        }
        let (status, body) = self.call(&format!("images/{image}/json")).await?;
        told(status, body, unknown)
    }

    /// All the engine says of a network, as JSON.
    pub(crate) async fn describe_network(&self, network: &str) -> Result<Bytes, DockerError> {
        let unknown = || DockerError::NoSuchNetwork(network.to_owned());
        if !is_reference(network) {
            return Err(unknown());
        }
        let (status, body) = self.call(&format!("networks/{network}")).await?;
        told(status, body, unknown)
    }

    /// Makes a network as described in JSON.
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

    /// Ends a container as its user would: it is not started again.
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
        // It may have ended by itself.
        if status == 409 {
            return Ok(());
        }
        told(status, body, unknown).map(drop)
    }

    /// A connection to the engine, for whoever talks to it himself.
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
                // What is passed on came in pieces that were meant to be sent.
                let _ = stream.set_nodelay(true);
                let (reader, writer) = stream.into_split();
                (Box::new(reader), Box::new(writer))
            }
        })
    }

    /// The engine's socket, if it is a file.
    pub(crate) fn socket(&self) -> Option<&Path> {
        match &self.place {
            Place::Unix(socket) => Some(socket),
            Place::Tcp(_) => None,
        }
    }

    /// Ids of the containers that run.
    pub(crate) async fn running(&self) -> Result<BTreeSet<String>, DockerError> {
        let (status, body) = self.call("containers/json").await?;
        if status != 200 {
            return Err(DockerError::Refused(complaint(&body)));
        }
        let listed: Vec<Listed> = serde_json::from_slice(&body)
            .map_err(|error| DockerError::Refused(error.to_string()))?;
        Ok(listed.into_iter().map(|container| container.id).collect())
    }

    /// Names of the interfaces of all networks that are bridges.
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

    /// What happens to containers from now on.
    pub(crate) async fn events(&self) -> Result<Events, DockerError> {
        // It may have been another engine the last time.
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

    /// Asks for something in the version that is remembered, or else in the newest both sides speak.
    async fn call(&self, path: &str) -> Result<(u16, Bytes), DockerError> {
        let known = *self.known();
        if let Some(known) = known {
            let path = versioned(known.version, path);
            let answer = self.fetch(Method::GET, &path).await;
            if !matches!(answer, Err(_) | Ok((400, _))) {
                return answer;
            }
            // It may be another engine by now.
            *self.known() = None;
        }
        let version = self.negotiate().await?;
        self.fetch(Method::GET, &versioned(version, path)).await
    }

    fn known(&self) -> MutexGuard<'_, Option<Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether users in containers are others on the host, unless a container is told otherwise. An engine that
    /// does not say has the usual.
    pub(crate) async fn maps_users(&self) -> bool {
        let known = self.known().and_then(|known| known.maps_users);
        if let Some(maps_users) = known {
            return maps_users;
        }
        // Who may not be asked that will not be later either.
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

    /// The newest version both sides speak.
    async fn negotiate(&self) -> Result<Version, DockerError> {
        let version = self.newest().await?.min(VERSION_MAX);
        *self.known() = Some(Known {
            version,
            maps_users: None,
        });
        Ok(version)
    }

    /// The newest version the engine speaks, which it means where none is given.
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

    /// Asks with a body of JSON, or without any.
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

    /// Asks, and returns the head of the answer with the connection its body comes by.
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
            // Its error reaches us through the request.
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

/// What is heard of an engine's containers.
#[derive(Debug)]
pub(crate) enum Heard {
    /// Those that run, each time its events can be had again: what happened before may have been missed.
    Running(BTreeSet<String>),
    /// Something happened to one.
    Event(String, ContainerEvent),
}

/// Follows what happens to the containers of an engine for ever, also while that comes and goes.
#[derive(Debug)]
pub(crate) struct Follower {
    docker: Docker,
    events: Option<Events>,
    pause: Duration,
}

impl Follower {
    /// Of this engine.
    pub(crate) const fn new(docker: Docker) -> Self {
        Self {
            docker,
            events: None,
            pause: PAUSE_MIN,
        }
    }

    /// Waits for what is next.
    pub(crate) async fn next(&mut self) -> Heard {
        loop {
            match self.try_next().await {
                Ok(Some(heard)) => return heard,
                // The engine is being stopped.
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
        // Listening now: what we find is not older than what we will hear.
        let running = self.docker.running().await?;
        self.events = Some(events);
        self.pause = PAUSE_MIN;
        Ok(Some(Heard::Running(running)))
    }
}

/// A stream of what happens to containers.
#[derive(Debug)]
pub(crate) struct Events {
    address: String,
    body: Incoming,
    /// What came of the next line.
    buffer: Vec<u8>,
    _connection: Task,
}

impl Events {
    /// Waits for the next event: of which container, and what. `None` when the engine ends the stream.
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

/// The event of one line; `None` for what we do not follow.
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

/// The body of an answer with this status, if it says what was asked for.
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

/// Whether a text can be a container's id or name; keeps paths and queries out of the request line.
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
