//! The allocator client: allocates, looks up and releases the addresses of an owner. It needs no sandbox.

use std::future::Future;
use std::net::Ipv4Addr;

use host::{EndpointId, Grant};
use ipam::address::{Subnet, SubnetError};
use ipam::refusal::NoRing;
use ipam::{Allocate, Ask, Claim, Free, List, Lookup, Order, Refusal, WaitPolicy};
use platform::clock;
use report::health::Condition;
use wire::cidr::ParseCidrError;
use wire::{Cidr, Ipv4Cidr, Ipv6Prefix};

use crate::cluster::driver::{Handle, Stopped};
use crate::cluster::failures;
use crate::host::HostError;

/// A requested address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    /// Exactly this address.
    Exactly(Ipv4Cidr),
    /// Any address in a subnet; `None` is the default subnet.
    In(Option<Subnet>),
}

/// Why a requested address cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WantedError {
    /// Not an address with a prefix length.
    #[error(transparent)]
    Cidr(#[from] ParseCidrError),
    /// Not a subnet.
    #[error(transparent)]
    Subnet(#[from] SubnetError),
    /// An IPv6 address or subnet that is not derived from an IPv4 one.
    #[error(
        "invalid IPv6 address {0}: use an address in {1}, with 96 plus the prefix length of its IPv4 subnet, as /108 for /12"
    )]
    NotDerived(Cidr, Ipv6Prefix),
}

impl Wanted {
    /// Parses `net:default`, `net:<cidr>`, `ip:<cidr>` or `<cidr>` (docs/protocol/cli-api.md 2). With a prefix, an IPv6
    /// address or subnet stands for the IPv4 one from which it is derived.
    pub fn parse(text: &str, prefix: Option<Ipv6Prefix>) -> Result<Self, WantedError> {
        let to_ipv4 = |text: &str| {
            if let Ok(cidr) = text.parse::<Cidr>()
                && cidr.is_ipv6()
                && let Some(prefix) = prefix
            {
                prefix
                    .ipv4_cidr(cidr)
                    // The length of the prefix itself is an easy mistake, and would mean all of IPv4.
                    .filter(|ipv4| ipv4.prefix_len() > 0)
                    .map(|ipv4| ipv4.to_string())
                    .ok_or(WantedError::NotDerived(cidr, prefix))
            } else {
                Ok(text.to_owned())
            }
        };

        Ok(match text.strip_prefix("net:") {
            Some("default") => Self::In(None),
            Some(subnet) => Self::In(Some(to_ipv4(subnet)?.parse()?)),
            None => Self::Exactly(to_ipv4(text.trim_prefix("ip:"))?.parse()?),
        })
    }
}

/// Why addresses were not allocated, configured or removed.
#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    /// The allocator refused the request, permanently or temporarily.
    #[error("{}", super::refusal::explain(.0))]
    Refused(Refusal),
    /// The allocator needs other peers, and this is why they are not connected.
    #[error("{0}: {1}")]
    PeersMissing(Refusal, Box<Condition>),
    /// The caller, the container or the daemon is going away.
    #[error("cancelled")]
    Cancelled,
    /// Another request of the same owner is waiting for an address.
    #[error("another request for the same container is waiting for an address")]
    Busy,
    /// The owner has the address with another prefix length.
    #[error("cannot assign {wanted}: the address is already assigned as {had}")]
    OtherPrefix {
        /// The address that the owner has.
        had: Ipv4Cidr,
        /// The requested address.
        wanted: Ipv4Cidr,
    },
    /// The requested IP or MAC address cannot work, because a network or another container has it.
    #[error("{0}")]
    Conflict(String),
    /// Address allocation is off.
    #[error("IP address allocation must be enabled to use 'net:'")]
    NotEnabled,
    /// Network policy refuses the request for good: its options or ports are invalid, or this host does not enforce them.
    #[error("{0}")]
    InvalidPolicy(String),
    /// Network policy cannot admit the interface at present.
    #[error("{0}")]
    NotAdmitted(String),
    /// An operation on this host failed.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The daemon is stopping.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

impl AddressError {
    /// Returns the allocator's error code, if the error comes from the allocator.
    pub(crate) fn code(&self) -> Option<&'static str> {
        match self {
            Self::Refused(refusal) | Self::PeersMissing(refusal, _) => Some(refusal.code()),
            Self::Cancelled => Some(Refusal::Cancelled.code()),
            Self::NotEnabled => Some(Refusal::Disabled.code()),
            Self::Busy
            | Self::OtherPrefix { .. }
            | Self::Conflict(_)
            | Self::InvalidPolicy(_)
            | Self::NotAdmitted(_)
            | Self::Host(_)
            | Self::Stopped(_) => None,
        }
    }
}

impl From<Refusal> for AddressError {
    fn from(refusal: Refusal) -> Self {
        if refusal == Refusal::Cancelled {
            Self::Cancelled
        } else if refusal == Refusal::Disabled {
            Self::NotEnabled
        } else {
            Self::Refused(refusal)
        }
    }
}

/// The owner of addresses.
#[derive(Debug, Clone)]
pub(super) struct Owner {
    pub(super) id: EndpointId,
    /// Whether its addresses are released when it ends.
    pub(super) is_container: bool,
}

impl Owner {
    pub(super) const fn new(id: EndpointId, is_container: bool) -> Self {
        Self { id, is_container }
    }
}

/// The addresses that are allocated to one owner.
#[derive(Debug, Clone)]
pub(super) struct Holding {
    pub(super) id: EndpointId,
    /// Whether they are released when the owner ends.
    pub(super) is_container: bool,
    pub(super) cidrs: Vec<Ipv4Cidr>,
}

impl From<ipam::Holding> for Holding {
    fn from(holding: ipam::Holding) -> Self {
        Self {
            id: EndpointId::parse(&holding.ident),
            is_container: holding.is_container,
            cidrs: holding.cidrs,
        }
    }
}

/// A client of the allocator; cheap to clone.
#[derive(Clone)]
pub(super) struct Allocator {
    driver: Handle,
}

impl Allocator {
    /// Returns a client of this node's allocator.
    pub(super) fn new(driver: Handle) -> Self {
        Self { driver }
    }

    /// Sends a request. Dropping the future cancels it.
    pub(super) async fn ask<Q: Ask>(&self, request: Q) -> Result<Q::Answer, AddressError> {
        self.with_reason(self.driver.ask(node::Addresses(request)).await?)
            .await
    }

    /// If the allocator refused for lack of peers, adds the reason why they are missing, where that is known.
    async fn with_reason<T>(&self, answer: Result<T, Refusal>) -> Result<T, AddressError> {
        let Err(
            refusal @ (Refusal::NoRing(NoRing::Observer | NoRing::NoMajority { .. })
            | Refusal::PeersUnreachable { .. }),
        ) = answer
        else {
            return Ok(answer?);
        };

        let status = self.driver.snapshot().await?.own_status(clock::now());
        Err(match failures::main_reason(&status.mesh) {
            Some(reason) => AddressError::PeersMissing(refusal, reason.into()),
            None => refusal.into(),
        })
    }

    /// Returns the addresses of all owners, or `None` if allocation is off.
    pub(super) async fn holdings(&self) -> Result<Option<Vec<Holding>>, AddressError> {
        let holdings = self.list().await?;
        Ok(holdings.map(|holdings| holdings.into_iter().map(Holding::from).collect()))
    }

    /// Returns the addresses that are allocated to one owner, if any.
    pub(super) async fn holding(&self, id: &EndpointId) -> Result<Option<Holding>, AddressError> {
        let ident = id.to_string();
        let mut holdings = self.list().await?.into_iter().flatten();
        Ok(holdings
            .find(|holding| holding.ident == ident)
            .map(Holding::from))
    }

    async fn list(&self) -> Result<Option<Vec<ipam::Holding>>, AddressError> {
        match self.ask(List).await {
            Ok(holdings) => Ok(Some(holdings)),
            Err(AddressError::NotEnabled) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Obtains an address for an owner. If `unwanted` completes first, the request is cancelled, and the result still
    /// says reliably whether an address was granted.
    pub(super) async fn grant(
        &self,
        owner: &Owner,
        (wanted, order): (Wanted, Order),
        wait: WaitPolicy,
        unwanted: impl Future<Output = ()>,
    ) -> Result<Grant, AddressError> {
        let subnet = match wanted {
            Wanted::Exactly(cidr) => Some(around(cidr.address())),
            Wanted::In(subnet) => subnet,
        };

        // Both requests are sent before either is answered, and are answered in order.
        let lookup = Lookup {
            ident: owner.id.to_string(),
            subnet,
        };
        let (before, cidr) = tokio::join!(
            self.ask(lookup),
            self.obtain(owner, (wanted, order), wait, unwanted)
        );
        let cidr = cidr?;

        let is_same_address = |held: &Ipv4Cidr| held.address() == cidr.address();
        let already_held = before.unwrap_or_default().into_iter().find(is_same_address);
        if let Wanted::Exactly(wanted) = wanted {
            refuse_other_prefix(already_held, wanted)?;
        }

        // An address keeps the prefix length it was allocated with, whatever subnet is requested now.
        Ok(Grant {
            cidr: already_held.unwrap_or(cidr),
            is_new: already_held.is_none(),
        })
    }

    /// Sends the allocator a claim for an exact address, or a request for any address in a subnet.
    async fn obtain(
        &self,
        owner: &Owner,
        (wanted, order): (Wanted, Order),
        wait: WaitPolicy,
        unwanted: impl Future<Output = ()>,
    ) -> Result<Ipv4Cidr, AddressError> {
        let ident = owner.id.to_string();
        let is_container = owner.is_container;
        match wanted {
            Wanted::Exactly(cidr) => {
                let claim = Claim {
                    ident,
                    cidr,
                    is_container,
                    no_error_on_unknown: false,
                    wait,
                };
                let claimed = self.driver.ask_unless(node::Addresses(claim), unwanted);
                match self.with_reason(claimed.await?).await {
                    Ok(()) | Err(AddressError::NotEnabled) => Ok(cidr),
                    Err(error) => Err(error),
                }
            }
            Wanted::In(subnet) => {
                let allocate = Allocate {
                    ident,
                    subnet,
                    order,
                    is_container,
                    wait,
                };
                let allocated = self.driver.ask_unless(node::Addresses(allocate), unwanted);
                self.with_reason(allocated.await?).await
            }
        }
    }

    /// Resolves what the user typed to addresses. Returns `None`, meaning all, if none is named and allocation is off.
    pub(super) async fn look_up(
        &self,
        id: &EndpointId,
        wanted: &[Wanted],
    ) -> Result<Option<Vec<Ipv4Cidr>>, AddressError> {
        let default = [Wanted::In(None)];
        let is_default = wanted.is_empty();
        let mut cidrs = Vec::new();

        for wanted in if is_default { &default } else { wanted } {
            let subnet = match *wanted {
                Wanted::Exactly(cidr) => {
                    cidrs.push(cidr);
                    continue;
                }
                Wanted::In(subnet) => subnet,
            };
            let ident = id.to_string();
            match self.ask(Lookup { ident, subnet }).await {
                Ok(found) => cidrs.extend(found),
                Err(AddressError::NotEnabled) if is_default => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(Some(cidrs))
    }

    /// Releases those of the addresses that the owner holds.
    pub(super) async fn free(&self, id: &EndpointId, cidrs: &[Ipv4Cidr]) {
        let ident = id.to_string();
        for cidr in cidrs {
            let free = Free {
                ident: ident.clone(),
                address: cidr.address(),
            };
            match self.ask(free).await {
                // It may never have been allocated.
                Ok(()) | Err(AddressError::NotEnabled) => {}
                Err(AddressError::Refused(refusal)) if !refusal.is_retryable() => {}
                Err(error) => tracing::warn!(ident, %cidr, %error, "cannot release address"),
            }
        }
    }
}

/// Fails if the wanted address is present with another prefix length.
pub(super) fn refuse_other_prefix(
    present: impl IntoIterator<Item = Ipv4Cidr>,
    wanted: Ipv4Cidr,
) -> Result<(), AddressError> {
    let differs = |had: &Ipv4Cidr| had.address() == wanted.address() && *had != wanted;
    match present.into_iter().find(differs) {
        Some(had) => Err(AddressError::OtherPrefix { had, wanted }),
        None => Ok(()),
    }
}

/// Returns the /8 around an address: so wide that the address is not its network or broadcast address.
fn around(address: Ipv4Addr) -> Subnet {
    let [first, ..] = address.octets();
    let cidr = Ipv4Cidr::new(Ipv4Addr::new(first, 0, 0, 0), 8);
    let subnet = cidr.and_then(|cidr| Subnet::new(cidr).ok());
    // The last /8 contains the broadcast address, and no hosts.
    subnet.unwrap_or_else(|| "224.0.0.0/8".parse().expect("a subnet"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_asked_for_in_four_forms() {
        let subnet = |text: &str| text.parse::<Subnet>().expect("a subnet");
        let cidr: Ipv4Cidr = "10.2.1.1/24".parse().expect("an address");
        for (text, expected) in [
            ("net:default", Wanted::In(None)),
            ("net:10.2.0.0/16", Wanted::In(Some(subnet("10.2.0.0/16")))),
            ("ip:10.2.1.1/24", Wanted::Exactly(cidr)),
            ("10.2.1.1/24", Wanted::Exactly(cidr)),
        ] {
            assert_eq!(Wanted::parse(text, None), Ok(expected), "{text}");
        }
        for text in [
            "",
            "net:",
            "net:10.2.1.1/24",
            "ip:10.2.1.1",
            "10.2.1.1",
            "fd00::1/64",
        ] {
            assert!(Wanted::parse(text, None).is_err(), "{text}");
        }
    }

    #[test]
    fn every_address_has_a_subnet_around_it() {
        for address in ["10.2.1.0", "0.0.0.1", "223.9.9.9"] {
            let address: Ipv4Addr = address.parse().expect("an address");
            assert!(around(address).host_range().contains(address.to_bits()));
        }
        around(Ipv4Addr::BROADCAST);
    }
}
