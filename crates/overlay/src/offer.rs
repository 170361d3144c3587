//! What two Wefts tell each other about their encrypted paths, and what follows from it at both ends alike: which path
//! carries, and how their WireGuards meet (docs/internals/datapath.md).
//!
//! An offer is one word of the `Weft` feature; fields behind the last are for later Wefts.
//!
//! ```text
//! paths:WISH:WIREGUARD_NS:AES_GCM_NS:SECRETBOX_NS:PORT:kernel|userspace:RANGE:PUBLIC_KEY
//! paths:WISH:WIREGUARD_NS:AES_GCM_NS:SECRETBOX_NS:PORT:none
//! ```

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use ::wireguard::keys::{PublicKey, from_hex, to_hex};
use wire::Cidr;

use crate::protection::Cipher;

const PREFIX: &str = "paths:";
/// Stands for no wish.
const AUTO: &str = "auto";

/// A path that encrypted frames may be asked to take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EncryptedPath {
    /// VXLAN in WireGuard.
    Wireguard,
    /// Sleeve's datagrams.
    Sleeve,
}

impl EncryptedPath {
    /// Its name on the command line, on the wire and in `status`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Wireguard => "wireguard",
            Self::Sleeve => "sleeve",
        }
    }

    /// The one of this name.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Wireguard, Self::Sleeve]
            .into_iter()
            .find(|path| path.name() == name)
    }
}

/// The addresses between which VXLAN goes inside WireGuard: a /20, in which each peer has that of its short id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TunnelRange(Ipv4Addr);

/// A text is no [`TunnelRange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "give an IPv4 network of 4096 unicast addresses, such as {}",
    TunnelRange::DEFAULT
)]
pub struct InvalidTunnelRange;

impl TunnelRange {
    /// Link-local, and clear of what clouds and cluster software keep there.
    pub const DEFAULT: Self = Self(Ipv4Addr::new(169, 254, 208, 0));
    /// What twelve bits of a short id leave.
    const PREFIX_BITS: u8 = 20;

    /// That of the peer with this short id.
    pub const fn address(self, short_id: u16) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.0.to_bits() | (short_id & 0xfff) as u32)
    }

    /// The reverse, if it is one of them.
    pub fn short_id(self, address: IpAddr) -> Option<u16> {
        let IpAddr::V4(address) = address else {
            return None;
        };
        let place = address.to_bits() ^ self.0.to_bits();
        u16::try_from(place).ok().filter(|id| *id <= 0xfff)
    }

    /// All of them.
    pub fn cidr(self) -> Cidr {
        Cidr::new(self.0.into(), Self::PREFIX_BITS).expect("a prefix of IPv4")
    }
}

impl FromStr for TunnelRange {
    type Err = InvalidTunnelRange;

    fn from_str(text: &str) -> Result<Self, InvalidTunnelRange> {
        let cidr: Cidr = text.parse().map_err(|_| InvalidTunnelRange)?;
        let IpAddr::V4(first) = cidr.address() else {
            return Err(InvalidTunnelRange);
        };
        let is_unicast = !matches!(first.octets()[0], 0 | 127 | 224..);
        let is_whole = cidr.prefix_len() == Self::PREFIX_BITS && cidr == cidr.network();
        (is_unicast && is_whole)
            .then_some(Self(first))
            .ok_or(InvalidTunnelRange)
    }
}

impl fmt::Display for TunnelRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cidr().fmt(f)
    }
}

/// What it takes a host to seal and to open one full packet, nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Costs {
    /// By our WireGuard engine.
    pub wireguard_ns: u32,
    /// By sleeve with AES-256-GCM.
    pub aes_gcm_ns: u32,
    /// By sleeve with the original's cipher.
    pub secretbox_ns: u32,
}

impl Costs {
    const fn sleeve_ns(self, cipher: Cipher) -> u32 {
        match cipher {
            Cipher::AesGcm => self.aes_gcm_ns,
            Cipher::Secretbox => self.secretbox_ns,
        }
    }
}

/// The WireGuard of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interface {
    /// Its static key, which lives as long as the daemon.
    pub key: PublicKey,
    /// Whether it is the kernel's; else it is our engine.
    pub is_kernel: bool,
    /// A kernel has routes to these addresses alone; our engine takes any.
    pub range: TunnelRange,
}

/// What one end says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathOffer {
    /// The path its operator asks for.
    pub preference: Option<EncryptedPath>,
    /// What each costs it.
    pub costs: Costs,
    /// Port of its router, from which the others follow.
    pub port: u16,
    /// Its WireGuard, if it has one.
    pub interface: Option<Interface>,
}

impl PathOffer {
    /// The first among the words of a `Weft` feature, if that can be read.
    pub fn from_words(words: &[String]) -> Option<Self> {
        let word = words.iter().find_map(|word| word.strip_prefix(PREFIX))?;
        let mut fields = word.split(':');
        let preference = EncryptedPath::from_name(fields.next()?);
        let mut number = || fields.next()?.parse::<u32>().ok();
        let costs = Costs {
            wireguard_ns: number()?,
            aes_gcm_ns: number()?,
            secretbox_ns: number()?,
        };
        let port = number()?.try_into().ok()?;
        let interface = match fields.next()? {
            whose @ ("kernel" | "userspace") => Some(Interface {
                is_kernel: whose == "kernel",
                range: fields.next()?.parse().ok()?,
                key: PublicKey(*from_hex(fields.next()?)?),
            }),
            _ => None,
        };
        Some(Self {
            preference,
            costs,
            port,
            interface,
        })
    }

    /// The word that announces it.
    pub fn word(&self) -> String {
        let preference = self.preference.map_or(AUTO, EncryptedPath::name);
        let Costs {
            wireguard_ns,
            aes_gcm_ns,
            secretbox_ns,
        } = self.costs;
        let interface = self.interface.map_or_else(
            || "none".to_owned(),
            |of| {
                format!(
                    "{}:{}:{}",
                    implementation_name(of.is_kernel),
                    of.range,
                    *to_hex(&of.key.0)
                )
            },
        );
        let port = self.port;
        format!(
            "{PREFIX}{preference}:{wireguard_ns}:{aes_gcm_ns}:{secretbox_ns}:{port}:{interface}"
        )
    }

    /// What holds for a connection whose sleeve has this cipher, and which we dialled or not.
    pub fn negotiate(&self, theirs: &Self, cipher: Cipher, outbound: bool) -> NegotiatedPaths {
        let pairing = self.pairing(theirs, outbound);
        let wireguard_ns = self.costs.wireguard_ns.max(theirs.costs.wireguard_ns);
        let sleeve_ns = self
            .costs
            .sleeve_ns(cipher)
            .max(theirs.costs.sleeve_ns(cipher));
        let (path, reason) = match (self.preference, theirs.preference, pairing) {
            (Some(ours), Some(theirs), _) if ours != theirs => (
                EncryptedPath::Sleeve,
                PathChoiceReason::PreferencesDiffer { ours, theirs },
            ),
            (Some(path), _, _) => (path, PathChoiceReason::AskedHere),
            (None, Some(path), _) => (path, PathChoiceReason::AskedByPeer),
            (None, None, None) => (EncryptedPath::Wireguard, PathChoiceReason::NoWireguard),
            (None, None, Some(pairing)) if pairing.is_between_kernels() => {
                (EncryptedPath::Wireguard, PathChoiceReason::BothKernels)
            }
            _ if wireguard_ns <= sleeve_ns => (EncryptedPath::Wireguard, PathChoiceReason::Cheaper),
            _ if u64::from(wireguard_ns) * 10 < u64::from(sleeve_ns) * 11 => {
                (EncryptedPath::Wireguard, PathChoiceReason::AboutAsCheap)
            }
            _ => (EncryptedPath::Sleeve, PathChoiceReason::Cheaper),
        };
        NegotiatedPaths {
            path,
            reason,
            wireguard_ns,
            sleeve_ns,
            pairing,
        }
    }

    fn pairing(&self, theirs: &Self, outbound: bool) -> Option<WireguardPairing> {
        let (here, there) = (self.interface?, theirs.interface?);
        let range = match (here.is_kernel, there.is_kernel) {
            (true, true) if here.range != there.range => return None,
            (true, _) => here.range,
            (false, false) if outbound => here.range,
            (false, _) => there.range,
        };
        Some(WireguardPairing {
            key: there.key,
            port: theirs.port,
            range,
            is_kernel: here.is_kernel,
            is_peer_kernel: there.is_kernel,
        })
    }
}

/// The word for a WireGuard that is the kernel's, or not.
pub const fn implementation_name(is_kernel: bool) -> &'static str {
    if is_kernel { "kernel" } else { "userspace" }
}

/// What holds for a connection as long as it lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NegotiatedPaths {
    /// What carries both directions while it works.
    pub path: EncryptedPath,
    /// Why.
    pub reason: PathChoiceReason,
    /// What a packet costs the slower end by WireGuard, nanoseconds.
    pub wireguard_ns: u32,
    /// The same by sleeve.
    pub sleeve_ns: u32,
    /// How the two WireGuards meet, if they can.
    pub pairing: Option<WireguardPairing>,
}

/// Why a path is the first choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathChoiceReason {
    /// Our operator asks for it.
    AskedHere,
    /// The peer's does.
    AskedByPeer,
    /// They ask for different ones.
    PreferencesDiffer {
        /// Here.
        ours: EncryptedPath,
        /// There.
        theirs: EncryptedPath,
    },
    /// Both kernels have it.
    BothKernels,
    /// Its slower end is faster than that of the other.
    Cheaper,
    /// It costs less than a tenth more.
    AboutAsCheap,
    /// There is nothing to choose: an end has no WireGuard, or the kernels have different ranges.
    NoWireguard,
}

/// Path and ground as one stable word, for people and scripts.
impl fmt::Display for NegotiatedPaths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.name();
        match self.reason {
            PathChoiceReason::AskedHere => write!(f, "{path}:asked-here"),
            PathChoiceReason::AskedByPeer => write!(f, "{path}:asked-by-peer"),
            PathChoiceReason::PreferencesDiffer { ours, theirs } => {
                let (ours, theirs) = (ours.name(), theirs.name());
                write!(f, "{path}:{ours}-asked-here,{theirs}-by-peer")
            }
            PathChoiceReason::BothKernels => write!(f, "{path}:both-kernels"),
            PathChoiceReason::Cheaper => write!(f, "{path}:cheaper"),
            PathChoiceReason::AboutAsCheap => write!(f, "{path}:about-as-cheap"),
            PathChoiceReason::NoWireguard => f.write_str("none"),
        }
    }
}

/// How our WireGuard meets a neighbour's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WireguardPairing {
    /// The neighbour's static key.
    pub key: PublicKey,
    /// Port of its router.
    pub port: u16,
    /// Where both have their tunnel addresses.
    pub range: TunnelRange,
    /// Whether ours is the kernel's.
    pub is_kernel: bool,
    /// Whether the neighbour's is.
    pub is_peer_kernel: bool,
}

impl WireguardPairing {
    /// Whether neither end can be told to shake hands: a new key is then in use within two minutes, not at once.
    pub const fn is_between_kernels(self) -> bool {
        self.is_kernel && self.is_peer_kernel
    }
}

#[cfg(test)]
mod tests;
