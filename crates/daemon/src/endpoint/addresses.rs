//! Addresses as they are asked of the allocator: for whom, not where. Whoever asks needs no sandbox.

use std::future::Future;
use std::net::Ipv4Addr;

use host::Grant;
use ipam::address::{Subnet, SubnetError};
use ipam::{Allocate, Ask, Claim, Free, Holding, List, Lookup, Refusal, WaitPolicy};
use wire::Ipv4Cidr;
use wire::cidr::ParseCidrError;

use crate::cluster::driver::{Handle, Stopped};
use crate::host::HostError;

/// An address somebody asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// Exactly this one.
    Exactly(Ipv4Cidr),
    /// Any in a subnet; `None` is the default subnet.
    In(Option<Subnet>),
}

/// A text is no address to ask for.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WantedError {
    /// Not an address with a prefix length.
    #[error(transparent)]
    Cidr(#[from] ParseCidrError),
    /// Not a subnet.
    #[error(transparent)]
    Subnet(#[from] SubnetError),
}

impl Wanted {
    /// `net:default`, `net:<cidr>`, `ip:<cidr>` or `<cidr>` (docs/protocol/cli-api.md 2).
    pub(crate) fn parse(text: &str) -> Result<Self, WantedError> {
        Ok(match text.strip_prefix("net:") {
            Some("default") => Self::In(None),
            Some(subnet) => Self::In(Some(subnet.parse()?)),
            None => Self::Exactly(text.strip_prefix("ip:").unwrap_or(text).parse()?),
        })
    }
}

/// Why addresses were not given, plugged in or taken away.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AddressError {
    /// The allocator does not serve it, for good or for now.
    #[error("{}", super::refusal::explain(.0))]
    Refused(Refusal),
    /// The caller, the container or the daemon is going away.
    #[error("cancelled")]
    Cancelled,
    /// Somebody waits for an address of the same holder.
    #[error("another request for the same container is waiting for an address")]
    Busy,
    /// The holder has the address with another prefix length.
    #[error("cannot assign {wanted}: the address is already assigned as {had}")]
    OtherPrefix {
        /// What it has.
        had: Ipv4Cidr,
        /// What was asked for.
        wanted: Ipv4Cidr,
    },
    /// Nobody allocates addresses here.
    #[error("IP address allocation must be enabled to use 'net:'")]
    NotEnabled,
    /// This host's side.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The daemon is stopping.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

impl AddressError {
    /// The allocator's word for the condition, if it is one of its own.
    pub(crate) fn code(&self) -> Option<&'static str> {
        match self {
            Self::Refused(refusal) => Some(refusal.code()),
            Self::Cancelled => Some(Refusal::Cancelled.code()),
            Self::NotEnabled => Some(Refusal::Disabled.code()),
            Self::Busy | Self::OtherPrefix { .. } | Self::Host(_) | Self::Stopped(_) => None,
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

/// Who is to have addresses, and how they are asked for.
#[derive(Debug, Clone)]
pub(super) struct Owner {
    /// How the allocator knows it.
    pub(super) ident: String,
    /// Whether its end is seen, and its addresses are then given back.
    pub(super) is_container: bool,
}

impl Owner {
    pub(super) fn new(id: &(impl ToString + ?Sized), is_container: bool) -> Self {
        Self {
            ident: id.to_string(),
            is_container,
        }
    }
}

/// Asks the allocator; cheap to clone.
#[derive(Clone)]
pub(super) struct Allocator {
    driver: Handle,
}

impl Allocator {
    /// Of this node.
    pub(super) fn new(driver: Handle) -> Self {
        Self { driver }
    }

    /// Asks for something. Dropping the future takes the request back.
    pub(super) async fn ask<Q: Ask>(&self, request: Q) -> Result<Q::Answer, AddressError> {
        Ok(self.driver.ask(node::Addresses(request)).await??)
    }

    /// Who holds what; `None` where no addresses are allocated.
    pub(super) async fn holdings(&self) -> Result<Option<Vec<Holding>>, AddressError> {
        match self.ask(List).await {
            Ok(holdings) => Ok(Some(holdings)),
            Err(AddressError::NotEnabled) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns what one owner holds, if anything.
    pub(super) async fn holding(&self, id: &str) -> Result<Option<Holding>, AddressError> {
        let mut holdings = self.holdings().await?.into_iter().flatten();
        Ok(holdings.find(|holding| holding.ident == id))
    }

    /// Gets an address for somebody, unless that becomes unwanted first: then the request is taken back,
    /// and what is returned is certain.
    pub(super) async fn grant(
        &self,
        owner: &Owner,
        wanted: Wanted,
        wait: WaitPolicy,
        unwanted: impl Future<Output = ()>,
    ) -> Result<Grant, AddressError> {
        let ident = &owner.ident;
        let subnet = match wanted {
            Wanted::Exactly(cidr) => Some(around(cidr.address())),
            Wanted::In(subnet) => subnet,
        };
        // Both are on their way before either is answered, and are answered in order.
        let lookup = Lookup {
            ident: ident.clone(),
            subnet,
        };
        let (before, cidr) =
            tokio::join!(self.ask(lookup), self.obtain(owner, wanted, wait, unwanted));
        let cidr = cidr?;
        let had = |held: &Ipv4Cidr| held.address() == cidr.address();
        let had = before.unwrap_or_default().into_iter().find(had);
        if let Wanted::Exactly(wanted) = wanted {
            refuse_other_prefix(had, wanted)?;
        }
        // It keeps the prefix length it was given with, whatever subnet is asked for now.
        Ok(Grant {
            cidr: had.unwrap_or(cidr),
            is_new: had.is_none(),
        })
    }

    async fn obtain(
        &self,
        owner: &Owner,
        wanted: Wanted,
        wait: WaitPolicy,
        unwanted: impl Future<Output = ()>,
    ) -> Result<Ipv4Cidr, AddressError> {
        let Owner {
            ref ident,
            is_container,
        } = *owner;
        let ident = ident.clone();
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
                match claimed.await?.map_err(AddressError::from) {
                    Ok(()) | Err(AddressError::NotEnabled) => Ok(cidr),
                    Err(error) => Err(error),
                }
            }
            Wanted::In(subnet) => {
                let allocate = Allocate {
                    ident,
                    subnet,
                    is_container,
                    wait,
                };
                let allocated = self.driver.ask_unless(node::Addresses(allocate), unwanted);
                Ok(allocated.await??)
            }
        }
    }

    /// The addresses meant by what the user typed; `None`: all, for want of an allocator to ask.
    pub(super) async fn look_up(
        &self,
        ident: &str,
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
            let ident = ident.to_owned();
            match self.ask(Lookup { ident, subnet }).await {
                Ok(found) => cidrs.extend(found),
                Err(AddressError::NotEnabled) if is_default => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(Some(cidrs))
    }

    /// Gives addresses back, as far as they are held.
    pub(super) async fn free(&self, ident: &str, cidrs: &[Ipv4Cidr]) {
        for cidr in cidrs {
            let free = Free {
                ident: ident.to_owned(),
                address: cidr.address(),
            };
            match self.ask(free).await {
                // It may never have been allocated.
                Ok(()) | Err(AddressError::NotEnabled) => {}
                Err(AddressError::Refused(refusal)) if !refusal.is_passing() => {}
                Err(error) => tracing::warn!(ident, %cidr, %error, "cannot release address"),
            }
        }
    }
}

/// An address is had with one prefix length.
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

/// A subnet wide enough that an address is not at its edge, where no host is.
fn around(address: Ipv4Addr) -> Subnet {
    let [first, ..] = address.octets();
    let cidr = Ipv4Cidr::new(Ipv4Addr::new(first, 0, 0, 0), 8);
    let subnet = cidr.and_then(|cidr| Subnet::new(cidr).ok());
    // The last of them holds the broadcast address, and nobody's host.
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
            assert_eq!(Wanted::parse(text), Ok(expected), "{text}");
        }
        for text in [
            "",
            "net:",
            "net:10.2.1.1/24",
            "ip:10.2.1.1",
            "10.2.1.1",
            "fd00::1/64",
        ] {
            assert!(Wanted::parse(text).is_err(), "{text}");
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
