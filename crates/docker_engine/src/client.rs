//! The Docker Engine API client: version negotiation, containers, networks and events.
//!
//! Each call uses a connection of its own, over the Engine's Unix socket or plain TCP. Format: the Docker Engine API,
//! versions 1.24 to current.

mod events;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::http::{Bytes, Connection, Method, Reply, Request};
use docker::call::Platform;
use docker::compose::mounts::Volume;
use docker::compose::{CONFIG_HASH_LABEL, ONE_OFF_LABEL};
use docker::container::{Container, ListEntry, STOPPED_STATES};
use docker::network::Network;
use docker::network::options::BRIDGE_NAME;
use docker::rewrite::Image;
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};

use crate::activation::EngineSocket;
pub use events::{Event, Events};

/// The newest API version that this client supports.
const VERSION_MAX: Version = (1, 51);
/// The oldest API version that this client supports.
const VERSION_MIN: Version = (1, 24);
/// The first API version in which an image is inspected for a platform.
const INSPECTS_PLATFORMS: Version = (1, 49);
/// The timeout of one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit of a response body, in bytes.
const BODY_BYTES_MAX: usize = 16 << 20;
/// The most connections that are kept for later calls.
const IDLE_MAX: usize = 4;

/// A client of one Docker Engine.
#[derive(Clone)]
pub struct Docker {
    address: String,
    transport: Transport,
    /// Whether a call may start a socket-activated Engine that systemd has stopped.
    may_activate: bool,
    /// `None` until an API version has been negotiated.
    known: Arc<Mutex<Option<EngineInfo>>>,
    /// Connections to a Unix socket that are kept. A new one costs a query to systemd, and could restart an Engine that is stopped
    /// just after that query.
    idle: Arc<Mutex<Vec<Connection>>>,
}

/// Cached properties of the Engine.
#[derive(Debug, Clone, Copy)]
struct EngineInfo {
    /// The negotiated API version.
    version: Version,
    /// The result of [`Docker::maps_users`], after its first call.
    maps_users: Option<bool>,
}

/// The major and minor number of an API version.
pub type Version = (u32, u32);

#[derive(Debug, Clone)]
enum Transport {
    Unix(EngineSocket),
    Tcp(String),
}

/// The read and write halves of a connection.
pub type Halves = (
    Box<dyn AsyncRead + Send + Unpin>,
    Box<dyn AsyncWrite + Send + Unpin>,
);

/// An error of a call to Docker Engine.
#[derive(Debug, thiserror::Error)]
pub enum DockerError {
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

impl From<serde_json::Error> for DockerError {
    fn from(error: serde_json::Error) -> Self {
        Self::Refused(error.to_string())
    }
}

/// The response to `GET /version`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Versions {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    version: String,
}

/// The response to `GET /info`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Info {
    security_options: Option<Vec<String>>,
    driver_status: Option<Vec<Vec<String>>>,
    docker_root_dir: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ImagePlatform {
    #[serde(default)]
    architecture: String,
}

/// An entry in the response to `GET /images/ID/history`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Layer {
    created: i64,
}

#[derive(Deserialize)]
struct ErrorBody {
    message: String,
}

impl Docker {
    /// Creates a client for the Engine at `unix:///path`, `/path` or `tcp://host:port`.
    pub fn new(address: &str) -> Result<Self, DockerError> {
        let bad = || DockerError::Address(address.to_owned());
        let transport = if let Some(path) = address.strip_prefix("unix://") {
            Transport::Unix(EngineSocket::new(path.into()))
        } else if address.starts_with('/') {
            Transport::Unix(EngineSocket::new(address.into()))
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
            Transport::Tcp(with_port)
        } else {
            return Err(bad());
        };

        Ok(Self {
            address: address.to_owned(),
            transport,
            may_activate: false,
            known: Arc::default(),
            idle: Arc::default(),
        })
    }

    /// Returns a client for requests that the proxy makes on behalf of a Docker client. They start a socket-activated
    /// Engine, as a direct request from that Docker client would.
    pub fn activating(&self) -> Self {
        Self {
            may_activate: true,
            ..self.clone()
        }
    }

    /// Looks up a container by id, id prefix or name.
    pub async fn inspect(&self, container: &str) -> Result<Container, DockerError> {
        let mut container = Container::parse(&self.describe(container).await?)?;
        if container.service.is_some()
            && self
                .has_inherited_service(&container.image, &container.labels)
                .await?
        {
            container.service = None;
        }
        Ok(container)
    }

    /// Returns whether a container has merely inherited its Compose labels from its image. That happens if the image
    /// was made with `docker commit` from the container of a Compose service.
    pub async fn has_inherited_service(
        &self,
        image: &str,
        labels: &BTreeMap<String, String>,
    ) -> Result<bool, DockerError> {
        let image = match self.describe_image(image).await {
            Err(DockerError::NoSuchImage(_)) => return Ok(false),
            described => Image::parse(&described?)?,
        };
        let own_hash = labels.get(CONFIG_HASH_LABEL).map(String::as_str);
        Ok(image.label(ONE_OFF_LABEL).is_some() && image.label(CONFIG_HASH_LABEL) == own_hash)
    }

    /// Returns the Engine's description of a container, as JSON.
    pub async fn describe(&self, container: &str) -> Result<Bytes, DockerError> {
        let unknown = || DockerError::NoSuchContainer(container.to_owned());
        if !is_reference(container) {
            return Err(unknown());
        }
        let (status, body) = self.call(&format!("containers/{container}/json")).await?;
        body_or_error(status, body, unknown)
    }

    /// Returns the Engine's description of an image, as JSON.
    pub async fn describe_image(&self, image: &str) -> Result<Bytes, DockerError> {
        self.inspect_image(image, "").await
    }

    /// Like [`describe_image`](Self::describe_image), for one of the platforms that a name has in containerd's image
    /// store.
    pub async fn describe_image_for(
        &self,
        image: &str,
        platform: &Platform,
    ) -> Result<Bytes, DockerError> {
        if self.version().await? >= INSPECTS_PLATFORMS {
            let query =
                api::url::encode_form([("platform", serde_json::to_string(platform)?.as_str())]);
            return self.inspect_image(image, &format!("?{query}")).await;
        }

        // An older Engine cannot inspect an image for a given platform. With the classic image store that does no
        // harm: a name has only one platform there, and the Engine itself reports a mismatch.
        let described = self.describe_image(image).await?;
        let architecture = serde_json::from_slice::<ImagePlatform>(&described)?.architecture;
        if !platform.has_architecture(&architecture) && self.has_containerd_store().await? {
            return Err(DockerError::Refused(format!(
                "it describes only the platform {architecture} of {image}: name the other platform's image by its digest, or upgrade to Docker Engine 28.1"
            )));
        }
        Ok(described)
    }

    /// Returns the Unix time at which the newest layer of the image with this id was built.
    pub async fn image_time(&self, image: &str) -> Result<Option<i64>, DockerError> {
        if !is_reference(image.trim_start_matches("sha256:")) {
            return Err(DockerError::NoSuchImage(image.to_owned()));
        }
        let layers: Vec<Layer> = self.list(&format!("images/{image}/history")).await?;
        Ok(layers.iter().map(|layer| layer.created).max())
    }

    async fn has_containerd_store(&self) -> Result<bool, DockerError> {
        let info: Info = serde_json::from_slice(&self.call("info").await?.1)?;
        let mut details = info.driver_status.iter().flatten().flatten();
        Ok(details.any(|detail| detail == "io.containerd.snapshotter.v1"))
    }

    async fn inspect_image(&self, image: &str, query: &str) -> Result<Bytes, DockerError> {
        let unknown = || DockerError::NoSuchImage(image.to_owned());
        let is_name = |c: char| c.is_ascii_alphanumeric() || "_.-/:@".contains(c);
        if image.is_empty() || image.contains("..") || !image.chars().all(is_name) {
            return Err(unknown());
        }
        let (status, body) = self.call(&format!("images/{image}/json{query}")).await?;
        body_or_error(status, body, unknown)
    }

    /// Returns the Engine's description of a network, as JSON.
    pub async fn describe_network(&self, network: &str) -> Result<Bytes, DockerError> {
        let unknown = || DockerError::NoSuchNetwork(network.to_owned());
        if !is_reference(network) {
            return Err(unknown());
        }
        let (status, body) = self.call(&format!("networks/{network}")).await?;
        body_or_error(status, body, unknown)
    }

    /// Creates a network from its JSON description.
    pub async fn create_network(&self, description: Vec<u8>) -> Result<(), DockerError> {
        self.post("networks/create", description).await
    }

    /// Connects a container to the network with this id.
    pub async fn connect_container(
        &self,
        network: &str,
        request: Vec<u8>,
    ) -> Result<(), DockerError> {
        if !is_reference(network) {
            return Err(DockerError::NoSuchNetwork(network.to_owned()));
        }
        self.post(&format!("networks/{network}/connect"), request)
            .await
    }

    /// Disconnects a container from a network.
    pub async fn disconnect_container(
        &self,
        network: &str,
        container: &str,
    ) -> Result<(), DockerError> {
        if !is_reference(network) {
            return Err(DockerError::NoSuchNetwork(network.to_owned()));
        }
        let request = serde_json::json!({ "Container": container }).to_string();
        self.post(
            &format!("networks/{network}/disconnect"),
            request.into_bytes(),
        )
        .await
    }

    async fn post(&self, path: &str, request: Vec<u8>) -> Result<(), DockerError> {
        let path = versioned(self.negotiate().await?, path);
        let (status, body) = self.send(Method::POST, &path, request).await?;
        let unknown = || DockerError::Refused(error_message(&body));
        body_or_error(status, body.clone(), unknown).map(drop)
    }

    /// Removes a network that no container uses.
    pub async fn remove_network(&self, network: &str) -> Result<(), DockerError> {
        let unknown = || DockerError::NoSuchNetwork(network.to_owned());
        if !is_reference(network) {
            return Err(unknown());
        }
        let path = versioned(self.negotiate().await?, &format!("networks/{network}"));
        let (status, body) = self.fetch(Method::DELETE, &path).await?;
        body_or_error(status, body, unknown).map(drop)
    }

    /// Kills a container as `docker kill` does, so that it is not restarted.
    pub async fn kill(&self, container: &str) -> Result<(), DockerError> {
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
        body_or_error(status, body, unknown).map(drop)
    }

    /// Starts a container, unless it runs.
    pub async fn start(&self, container: &str) -> Result<(), DockerError> {
        self.command(container, "start").await
    }

    /// Stops a container as `docker stop` does, unless it has stopped.
    pub async fn stop(&self, container: &str) -> Result<(), DockerError> {
        self.command(container, "stop").await
    }

    /// Sends a command that may take as long as the container's own settings allow.
    async fn command(&self, container: &str, verb: &str) -> Result<(), DockerError> {
        let unknown = || DockerError::NoSuchContainer(container.to_owned());
        if !is_reference(container) {
            return Err(unknown());
        }
        let path = versioned(
            self.negotiate().await?,
            &format!("containers/{container}/{verb}"),
        );
        match self
            .read(&mut self.open(Method::POST, &path, Vec::new()).await?)
            .await?
        {
            (304, _) => Ok(()),
            (status, body) => body_or_error(status, body, unknown).map(drop),
        }
    }

    /// Looks up a volume that exists. For a missing one, the Engine would wait for every plugin.
    pub async fn volume(&self, name: &str) -> Result<Volume, DockerError> {
        let unknown = || DockerError::Refused(format!("there is no volume {name:?}"));
        if !is_reference(name) {
            return Err(unknown());
        }
        let (status, body) = self.call(&format!("volumes/{name}")).await?;
        Ok(serde_json::from_slice(&body_or_error(
            status, body, unknown,
        )?)?)
    }

    /// Opens a raw connection to the Engine, for a caller that speaks HTTP itself.
    pub async fn connect(&self) -> Result<Halves, DockerError> {
        let failed = |error: std::io::Error| self.unreachable(platform::net::words(&error));
        Ok(match &self.transport {
            Transport::Unix(socket) => {
                let stream =
                    self.with_timeout(async { self.connect_unix(socket).await.map_err(failed) });
                let (reader, writer) = stream.await?.into_split();
                (Box::new(reader), Box::new(writer))
            }
            Transport::Tcp(host) => {
                let stream =
                    self.with_timeout(async { TcpStream::connect(host).await.map_err(failed) });
                let stream = stream.await?;
                // Nagle's algorithm would delay writes that the client has already sent.
                let _ = stream.set_nodelay(true);
                let (reader, writer) = stream.into_split();
                (Box::new(reader), Box::new(writer))
            }
        })
    }

    async fn connect_unix(&self, socket: &EngineSocket) -> std::io::Result<UnixStream> {
        if self.may_activate {
            UnixStream::connect(socket.path()).await
        } else {
            socket.connect().await
        }
    }

    /// Returns the Engine's Unix socket; `None` for TCP.
    pub fn socket(&self) -> Option<&EngineSocket> {
        match &self.transport {
            Transport::Unix(socket) => Some(socket),
            Transport::Tcp(_) => None,
        }
    }

    /// Returns once the Engine has responded to a request.
    pub async fn ping(&self) -> Result<(), DockerError> {
        self.fetch(Method::GET, "/_ping").await.map(drop)
    }

    /// Returns the ids of the running containers. Fails while the Engine shuts down.
    pub async fn running(&self) -> Result<BTreeSet<String>, DockerError> {
        // An old Engine goes on serving the connections that it has.
        self.idle.lock().clear();
        let listed: Vec<ListEntry> = self.list("containers/json").await?;
        Ok(listed.into_iter().map(|container| container.id).collect())
    }

    /// Lists all containers, including stopped ones.
    pub async fn all_containers(&self) -> Result<Vec<ListEntry>, DockerError> {
        self.list("containers/json?all=1").await
    }

    /// Lists the containers that have no process. On a busy host that is much quicker than a list of all.
    pub async fn stopped_containers(&self) -> Result<Vec<ListEntry>, DockerError> {
        let filters = serde_json::json!({ "status": STOPPED_STATES }).to_string();
        let query = api::url::encode_form([("all", "1"), ("filters", &filters)]);
        self.list(&format!("containers/json?{query}")).await
    }

    /// Finds the container with this name in the list of containers. Unlike an inspection, this does not block while
    /// the container is starting.
    pub async fn find_by_name(&self, name: &str) -> Result<Option<ListEntry>, DockerError> {
        // The filter is a regular expression, and a name has no other special character than the dot.
        let filters = serde_json::json!({ "name": [format!("^/?{name}$")] }).to_string();
        let query = api::url::encode_form([("all", "1"), ("filters", &filters)]);
        let listed: Vec<ListEntry> = self.list(&format!("containers/json?{query}")).await?;
        Ok(listed.into_iter().find(|found| found.name() == Some(name)))
    }

    /// Lists all networks, without their containers.
    pub async fn networks(&self) -> Result<Vec<Network>, DockerError> {
        self.list("networks").await
    }

    /// Looks up a network with its running containers.
    pub async fn network(&self, network: &str) -> Result<Network, DockerError> {
        Ok(serde_json::from_slice(
            &self.describe_network(network).await?,
        )?)
    }

    async fn list<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>, DockerError> {
        let (status, body) = self.call(path).await?;
        if status != 200 {
            return Err(DockerError::Refused(error_message(&body)));
        }
        Ok(serde_json::from_slice(&body)?)
    }

    /// Returns the interface names of Docker's bridge networks.
    pub async fn bridges(&self) -> Result<BTreeSet<String>, DockerError> {
        let query = api::url::encode_form([("filters", r#"{"driver":["bridge"]}"#)]);
        let listed: Vec<Network> = self.list(&format!("networks?{query}")).await?;
        let named = listed
            .into_iter()
            .filter_map(|network| network.options?.remove(BRIDGE_NAME));
        Ok(named.collect())
    }

    /// Sends a GET request with the cached API version. Negotiates a version if there is none or the request fails.
    async fn call(&self, path: &str) -> Result<(u16, Bytes), DockerError> {
        let known = *self.known.lock();
        if let Some(known) = known {
            let path = versioned(known.version, path);
            let answer = self.get_on_kept_connection(&path).await;
            if !matches!(answer, Err(_) | Ok((400, _))) {
                return answer;
            }
            // The Engine may have been replaced.
            *self.known.lock() = None;
            self.idle.lock().clear();
        }

        let version = self.negotiate().await?;
        self.fetch(Method::GET, &versioned(version, path)).await
    }

    /// Returns whether the Engine remaps users by default (userns-remap or rootless mode). Returns false if the Engine
    /// does not say.
    pub async fn maps_users(&self) -> bool {
        let known = self.known.lock().and_then(|known| known.maps_users);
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

        if let Some(known) = &mut *self.known.lock() {
            known.maps_users = Some(maps_users);
        }
        maps_users
    }

    /// Returns the major and minor number of the Engine's release, unless it is a development build.
    pub async fn release(&self) -> Result<Option<Version>, DockerError> {
        let versions: Versions = serde_json::from_slice(&self.call("version").await?.1)?;
        let mut numbers = versions
            .version
            .split('.')
            .map_while(|number| number.parse().ok());
        Ok(numbers.next().zip(numbers.next()))
    }

    /// Returns whether the Engine runs in rootless mode.
    pub async fn is_rootless(&self) -> Result<bool, DockerError> {
        let info: Info = serde_json::from_slice(&self.call("info").await?.1)?;
        Ok(info
            .security_options
            .iter()
            .flatten()
            .any(|option| option == "name=rootless"))
    }

    /// Returns the directory in which the Engine keeps its data.
    pub async fn root_directory(&self) -> Result<String, DockerError> {
        let info: Info = serde_json::from_slice(&self.call("info").await?.1)?;
        let missing = || DockerError::Refused("it does not name its root directory".to_owned());
        info.docker_root_dir.ok_or_else(missing)
    }

    /// Returns the API version that this client uses: the Engine's newest, up to [`VERSION_MAX`].
    pub async fn version(&self) -> Result<Version, DockerError> {
        let known = *self.known.lock();
        match known {
            Some(known) => Ok(known.version),
            None => self.negotiate().await,
        }
    }

    /// Negotiates and caches the newest API version that both sides support.
    async fn negotiate(&self) -> Result<Version, DockerError> {
        let version = self.newest().await?.min(VERSION_MAX);
        *self.known.lock() = Some(EngineInfo {
            version,
            maps_users: None,
        });
        Ok(version)
    }

    /// Returns the Engine's newest API version, which it uses for requests without a version.
    pub async fn newest(&self) -> Result<Version, DockerError> {
        let (status, body) = self.fetch(Method::GET, "/version").await?;
        if status != 200 {
            return Err(DockerError::Refused(error_message(&body)));
        }

        let text = serde_json::from_slice::<Versions>(&body)
            .map_err(|error| DockerError::Refused(error.to_string()))?
            .api_version;
        let engine_version = text
            .split_once('.')
            .and_then(|(major, minor)| Some((major.parse().ok()?, minor.parse().ok()?)))
            .unwrap_or(VERSION_MIN);
        if engine_version < VERSION_MIN {
            return Err(DockerError::TooOld(text));
        }
        Ok(engine_version)
    }

    /// Sends a request without a body, and reads the response.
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
        let call = async { self.read(&mut self.open(method, path, body).await?).await };
        self.with_timeout(call).await
    }

    /// Sends a GET request. It also fails if the Engine has closed the connection since its last use.
    async fn get_on_kept_connection(&self, path: &str) -> Result<(u16, Bytes), DockerError> {
        let kept = self.idle.lock().pop();
        let call = async {
            let mut reply = self.open_on(kept, Method::GET, path, Vec::new()).await?;
            let answer = self.read(&mut reply).await?;

            let mut idle = self.idle.lock();
            if self.socket().is_some() && idle.len() < IDLE_MAX {
                idle.push(reply.into_connection());
            }
            Ok(answer)
        };
        self.with_timeout(call).await
    }

    async fn read(&self, reply: &mut Reply) -> Result<(u16, Bytes), DockerError> {
        let body = reply.body(BODY_BYTES_MAX).await;
        let body = body.map_err(|error| self.unreachable(error.to_string()))?;
        Ok((reply.head.status.as_u16(), body.into()))
    }

    async fn with_timeout<T>(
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

    /// Sends a request on a new connection, and returns once the head of the response has arrived.
    async fn open(&self, method: Method, path: &str, body: Vec<u8>) -> Result<Reply, DockerError> {
        self.open_on(None, method, path, body).await
    }

    async fn open_on(
        &self,
        kept: Option<Connection>,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<Reply, DockerError> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("Host", "docker")
            .header("User-Agent", "weft")
            .header("Content-Type", "application/json")
            .body(body.into())
            .expect("paths are made of plain characters");

        let broken = |error: api::http::Error| self.unreachable(error.to_string());
        let connection = match kept {
            Some(connection) => connection,
            None => {
                let (reader, writer) = self.connect().await?;
                let stream = tokio::io::join(reader, writer);
                Connection::new(stream).await.map_err(broken)?
            }
        };
        connection.send(request, None).await.map_err(broken)
    }
}

/// Returns the body of a successful response, and otherwise the error for its status.
fn body_or_error(
    status: u16,
    body: Bytes,
    unknown: impl FnOnce() -> DockerError,
) -> Result<Bytes, DockerError> {
    match status {
        200..=299 => Ok(body),
        404 => Err(unknown()),
        _ => Err(DockerError::Refused(error_message(&body))),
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

fn error_message(body: &[u8]) -> String {
    match serde_json::from_slice::<ErrorBody>(body) {
        Ok(error) => error.message,
        Err(_) => String::from_utf8_lossy(body).trim().to_owned(),
    }
}

#[cfg(test)]
mod tests;
