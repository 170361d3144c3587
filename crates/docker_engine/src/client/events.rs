//! The event stream of Docker Engine.

use api::http::{Method, Reply};
use serde::Deserialize;
use serde_json::json;

use super::{Docker, DockerError, versioned};

/// The size limit of an event, in bytes. An event includes the container's labels.
const EVENT_BYTES_MAX: usize = 4 << 20;
/// The actions of containers and networks that Weft subscribes to.
const ACTIONS: [&str; 12] = [
    "start",
    "kill",
    "die",
    "destroy",
    "rename",
    "health_status",
    "pause",
    "unpause",
    "create",
    "connect",
    "disconnect",
    "prune",
];

/// An event that concerns Weft. Containers are given by their id.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// A container was created.
    Created(String),
    /// A container has started.
    Started(String),
    /// A container was sent the signal with this number.
    Signalled(String, u8),
    /// A container has exited.
    Died(String),
    /// A container was removed.
    Destroyed(String),
    /// The name or the health of a container has changed.
    Changed(String),
    /// A container was connected to a network.
    Connected {
        /// The container.
        container: String,
        /// The id of the network.
        network: String,
    },
    /// A container was disconnected from a network.
    Disconnected {
        /// The id of the container.
        container: String,
        /// The id of the network.
        network: String,
    },
    /// A network was created.
    NetworkCreated,
    /// A network was removed.
    NetworkRemoved {
        /// Its id.
        id: String,
        /// Its name.
        name: String,
    },
    /// `docker network prune` has ended.
    NetworksPruned,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Message {
    r#type: String,
    action: String,
    actor: Actor,
}

/// The container or network that an event is about.
#[derive(Deserialize)]
struct Actor {
    #[serde(rename = "ID", default)]
    id: String,
    #[serde(rename = "Attributes")]
    attributes: Option<Attributes>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Attributes {
    container: String,
    name: String,
    signal: String,
}

impl Docker {
    /// Subscribes to the events of containers and networks.
    pub async fn events(&self) -> Result<Events, DockerError> {
        // The Engine may have been replaced since the last negotiation.
        let version = self.negotiate().await?;
        let filters = json!({ "type": ["container", "network"], "event": ACTIONS }).to_string();
        let query = api::url::encode_form([("filters", filters.as_str())]);
        let path = versioned(version, &format!("events?{query}"));

        let reply = self
            .with_timeout(self.open(Method::GET, &path, Vec::new()))
            .await?;
        let status = reply.head.status;
        if status != 200 {
            return Err(DockerError::Refused(format!("events: {status}")));
        }
        Ok(Events {
            address: self.address.clone(),
            reply,
            buffer: Vec::new(),
        })
    }
}

/// A stream of events.
pub struct Events {
    address: String,
    reply: Reply,
    /// The received bytes that are not parsed yet.
    buffer: Vec<u8>,
}

impl Events {
    /// Waits for the next event; this is cancel-safe. Returns `None` when the Engine ends the stream.
    pub async fn next(&mut self) -> Result<Option<Event>, DockerError> {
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
            let part = self.reply.next().await;
            let Some(part) = part.map_err(|error| unreachable(error.to_string()))? else {
                return Ok(None);
            };
            self.buffer.extend_from_slice(&part);
            if self.buffer.len() > EVENT_BYTES_MAX {
                return Err(unreachable("an event is too long".to_owned()));
            }
        }
    }
}

/// Parses one line of the event stream. Returns `None` for an event that Weft ignores.
fn event_of(line: &[u8]) -> Option<Event> {
    let Message {
        r#type,
        action,
        actor,
    } = serde_json::from_slice(line).ok()?;
    let id = actor.id;
    let Attributes {
        container,
        name,
        signal,
    } = actor.attributes.unwrap_or_default();

    Some(match (r#type.as_str(), action.split(':').next()?) {
        ("container", "create") => Event::Created(id),
        ("container", "start") => Event::Started(id),
        ("container", "kill") => Event::Signalled(id, signal.parse().ok()?),
        ("container", "die") => Event::Died(id),
        ("container", "destroy") => Event::Destroyed(id),
        ("container", "rename" | "health_status" | "pause" | "unpause") => Event::Changed(id),
        ("network", "connect") => Event::Connected {
            container,
            network: id,
        },
        ("network", "disconnect") => Event::Disconnected {
            container,
            network: id,
        },
        ("network", "create") => Event::NetworkCreated,
        ("network", "destroy") => Event::NetworkRemoved { id, name },
        ("network", "prune") => Event::NetworksPruned,
        _ => return None,
    })
}
