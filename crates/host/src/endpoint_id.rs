//! Endpoint ids: who has addresses on this host, and which runtime knows whether that owner is alive.
//!
//! An id comes from the kernel or from a container runtime. It is never a name, path or process id, because those are
//! reused. The allocator stores the text form (`docs/protocol/ipam.md` 1).

use std::fmt;

use crate::managed_id::{DOCKER, ManagedId};

/// The default name of a container's interface.
pub const DEFAULT_INTERFACE: &str = "ethwe";

/// Identifies an owner of addresses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EndpointId {
    /// The host itself, exposed on the bridge.
    Bridge,
    /// A network namespace given by name, path or process. This host detects when it ends.
    Namespace(NamespaceId),
    /// An additional interface of a namespace, identified by the name it was created with.
    Interface(NamespaceId, String),
    /// A libnetwork endpoint. Docker Engine reports when it ends.
    Libnetwork(String),
    /// The owner of addresses that were requested without an id.
    Anonymous,
    /// A namespace as older Weft versions identified it: by the name, path or process id that the user gave.
    Named(String),
    /// An interface of a container, added by a runtime other than Docker.
    Managed(ManagedId),
    /// A Docker container by its id, and any other text that a client of Weave Net's API gave.
    Container(String),
}

/// Identifies a network namespace uniquely, even among those that no longer exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NamespaceId {
    /// The kernel's namespace cookie (Linux 5.14), which is not reused until reboot.
    Cookie {
        /// The first 64 bits of the boot id.
        boot: u64,
        /// The cookie.
        cookie: u64,
    },
    /// The device and inode of the namespace file, which are unique among live namespaces.
    Inode {
        /// The first 64 bits of the boot id.
        boot: u64,
        /// Device number.
        device: u64,
        /// Inode number.
        inode: u64,
    },
}

/// What the name of a WireGuard client's interface begins with.
pub const CLIENT_INTERFACE: &str = "weftclient";

/// Weave Net's id for the owner of the bridge's addresses.
const BRIDGE: &str = "weave:expose";
/// Weave Net's id for an anonymous owner.
const ANONYMOUS: &str = "_";
const NAMESPACE: &str = "netns:";
const PROCESS: &str = "pid:";
const ENDPOINT: &str = "endpoint:";

impl EndpointId {
    /// Parses the text form. Every string is a valid id, and is displayed as it was given.
    pub fn parse(text: &str) -> Self {
        if text == BRIDGE {
            return Self::Bridge;
        }
        if text == ANONYMOUS {
            return Self::Anonymous;
        }
        if let Some(endpoint) = text.strip_prefix(ENDPOINT) {
            return Self::Libnetwork(endpoint.to_owned());
        }

        match text.strip_prefix(NAMESPACE) {
            Some(id) => Self::parse_namespace(id)
                .filter(|id| id.to_string() == text)
                .unwrap_or_else(|| Self::Named(text.to_owned())),
            None if text.starts_with(PROCESS) => Self::Named(text.to_owned()),
            None => ManagedId::parse(text)
                .map_or_else(|| Self::Container(text.to_owned()), Self::Managed),
        }
    }

    fn parse_namespace(text: &str) -> Option<Self> {
        Some(match text.split_once('/') {
            Some((_, "" | DEFAULT_INTERFACE)) => return None,
            Some((id, interface)) => Self::Interface(NamespaceId::parse(id)?, interface.to_owned()),
            None => Self::Namespace(NamespaceId::parse(text)?),
        })
    }

    /// Returns the parts of the id, if a runtime other than Docker added the endpoint.
    pub const fn managed(&self) -> Option<&ManagedId> {
        if let Self::Managed(id) = self {
            Some(id)
        } else {
            None
        }
    }

    /// Returns whether the endpoint, or the address that is reserved for one, is in a Docker network.
    pub const fn is_libnetwork(&self) -> bool {
        matches!(self, Self::Libnetwork(_))
    }

    /// Returns whether the endpoint ends when its interface disappears, which this host can observe.
    pub const fn ends_with_its_interface(&self) -> bool {
        matches!(
            self,
            Self::Namespace(_) | Self::Interface(..) | Self::Named(_) | Self::Managed(_)
        )
    }

    /// Returns whether it is a WireGuard client. Those of one host share a namespace, but are strangers to each other.
    pub fn is_client(&self) -> bool {
        matches!(self, Self::Interface(_, name) if name.starts_with(CLIENT_INTERFACE))
    }

    /// Returns the runtime that owns this endpoint. No other may report on its liveness.
    pub fn runtime(&self) -> Option<&str> {
        match self {
            Self::Container(_) | Self::Libnetwork(_) => Some(DOCKER),
            Self::Managed(id) => Some(id.runtime()),
            Self::Bridge
            | Self::Namespace(_)
            | Self::Interface(..)
            | Self::Anonymous
            | Self::Named(_) => None,
        }
    }

    /// Returns the name that the interface is created with; `None` if another program chooses it or there is no interface.
    pub fn interface(&self) -> Option<&str> {
        match self {
            Self::Namespace(_) | Self::Named(_) | Self::Container(_) => Some(DEFAULT_INTERFACE),
            Self::Interface(_, name) => Some(name),
            Self::Managed(id) => Some(id.interface()),
            Self::Bridge | Self::Libnetwork(_) | Self::Anonymous => None,
        }
    }
}

impl From<ManagedId> for EndpointId {
    fn from(id: ManagedId) -> Self {
        Self::Managed(id)
    }
}

impl fmt::Display for EndpointId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bridge => f.write_str(BRIDGE),
            Self::Namespace(id) => write!(f, "{NAMESPACE}{id}"),
            Self::Interface(id, name) => write!(f, "{NAMESPACE}{id}/{name}"),
            Self::Libnetwork(id) => write!(f, "{ENDPOINT}{id}"),
            Self::Managed(id) => id.fmt(f),
            Self::Anonymous => f.write_str(ANONYMOUS),
            Self::Named(text) | Self::Container(text) => f.write_str(text),
        }
    }
}

impl NamespaceId {
    /// Returns the first 64 bits of the id of the boot in which the namespace was created.
    pub const fn boot(self) -> u64 {
        match self {
            Self::Cookie { boot, .. } | Self::Inode { boot, .. } => boot,
        }
    }

    /// Parses the text form.
    pub fn parse(text: &str) -> Option<Self> {
        let (boot, rest) = text.split_once('-')?;
        let boot = (boot.len() == 16).then(|| hex(boot)).flatten()?;
        match rest.split_once('.') {
            Some((device, inode)) => Some(Self::Inode {
                boot,
                device: hex(device)?,
                inode: hex(inode)?,
            }),
            None => Some(Self::Cookie {
                boot,
                cookie: hex(rest)?,
            }),
        }
    }
}

impl fmt::Display for NamespaceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cookie { boot, cookie } => write!(f, "{boot:016x}-{cookie:x}"),
            Self::Inode {
                boot,
                device,
                inode,
            } => write!(f, "{boot:016x}-{device:x}.{inode:x}"),
        }
    }
}

/// Parses a hexadecimal number in canonical form: lower case, without a sign.
fn hex(text: &str) -> Option<u64> {
    let is_digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    let is_number = !text.is_empty() && text.bytes().all(is_digit);
    is_number.then(|| u64::from_str_radix(text, 16).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_identity_is_read_as_it_was_written() {
        let boot = 0x0123;
        for (ident, text) in [
            (EndpointId::Bridge, "weave:expose"),
            (EndpointId::Anonymous, "_"),
            (EndpointId::Libnetwork("0a1b".to_owned()), "endpoint:0a1b"),
            (EndpointId::Container("0123abcd".to_owned()), "0123abcd"),
            (EndpointId::Named("netns:web".to_owned()), "netns:web"),
            (EndpointId::Named("pid:600".to_owned()), "pid:600"),
            (
                EndpointId::Namespace(NamespaceId::Cookie { boot, cookie: 0x1f }),
                "netns:0000000000000123-1f",
            ),
            (
                EndpointId::Interface(
                    NamespaceId::Cookie { boot, cookie: 0x1f },
                    "eth1".to_owned(),
                ),
                "netns:0000000000000123-1f/eth1",
            ),
            (
                EndpointId::Namespace(NamespaceId::Inode {
                    boot,
                    device: 4,
                    inode: 0xf000_0001,
                }),
                "netns:0000000000000123-4.f0000001",
            ),
        ] {
            assert_eq!(ident.to_string(), text);
            assert_eq!(EndpointId::parse(text), ident);
        }
    }

    #[test]
    fn names_that_look_like_identities_stay_names() {
        for text in [
            "netns:",
            "netns:web-1",
            "netns:0000000000000123-",
            "netns:0000000000000123-+1",
            "netns:0000000000000123-1F",
            "netns:123-1",
            "netns:0000000000000123-01",
            "netns:0000000000000123-1/",
            "netns:0000000000000123-1/ethwe",
        ] {
            assert_eq!(EndpointId::parse(text), EndpointId::Named(text.to_owned()));
        }
    }

    #[test]
    fn only_namespaces_end_with_their_interface() {
        for (text, ends) in [
            ("netns:0000000000000123-1f", true),
            ("netns:web", true),
            ("pid:600", true),
            ("0123abcd", false),
            ("weave:expose", false),
            ("endpoint:0a1b", false),
            ("_", false),
        ] {
            assert_eq!(
                EndpointId::parse(text).ends_with_its_interface(),
                ends,
                "{text}"
            );
        }
    }
}
