//! IPsec around the fast datapath (docs/protocol/fastdp.md 4), in the network namespace of the calling thread.
//!
//! Two things keep clear text off the wire, each enough by itself: the policies of a connection, and a firewall table that lets
//! nothing to or from the port pass without IPsec, trusted subnets and WireGuard aside. Both outlive a killed daemon, as its programs do.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io;
use std::net::Ipv4Addr;

use wire::Cidr;

use crate::netlink::rules_in;
pub use crate::netlink::xfrm::Association;
use crate::netlink::xfrm::{self, Direction, Object};
use crate::nft::{self, NftError};
use crate::wireguard::NAME as WIREGUARD;

/// The firewall table. The port listens for IPv6 too.
pub(crate) const GUARD: &str = "inet weft_esp_guard";
/// Its chains, with where each finds the interface and the other host's address, and what it drops. Other datagrams than of VXLAN may go to a
/// port of that number elsewhere.
const CHAINS: [(&str, &str, &str, &str); 2] = [
    ("input", "iifname", "saddr", "meta ipsec missing"),
    (
        "output",
        "oifname",
        "daddr",
        "@th,64,32 0x08000000 rt ipsec missing",
    ),
];

/// Why the kernel does not seal.
#[derive(Debug, thiserror::Error)]
pub enum IpsecError {
    /// It has no ESP with AES-GCM, or somebody else's object is in the way.
    #[error("IPsec: {0}")]
    Kernel(#[from] io::Error),
    /// The firewall table was not loaded.
    #[error(transparent)]
    Nft(#[from] NftError),
}

/// A UDP port that is guarded.
#[derive(Debug)]
pub struct Ipsec {
    udp_port: u16,
    /// The transaction that makes the table.
    guard: String,
}

/// Associations and policies of one connection. Dropping it removes them, the policies last.
#[derive(Debug, Default)]
pub struct SecurityAssociations(Vec<Object>);

/// Tries whether the kernel takes an association. No packet meets it.
pub fn probe() -> Result<(), IpsecError> {
    let here = Ipv4Addr::LOCALHOST;
    let trial = Association {
        from: here,
        to: here,
        spi: u32::MAX,
        key: &[0; 36],
    };
    Ok(trial.add()?.remove()?)
}

impl Ipsec {
    /// Shuts the port to clear text, until [`remove_all`].
    pub fn guard(udp_port: u16, trusted: &[Cidr]) -> Result<Self, IpsecError> {
        let mut guard = nft::replacing(GUARD);
        for (chain, interface, other, is_clear) in CHAINS {
            let _ = writeln!(
                guard,
                "chain {chain} {{ type filter hook {chain} priority 0; {interface} \"{WIREGUARD}\" accept;"
            );
            for subnet in trusted {
                let family = if subnet.address().is_ipv4() {
                    "ip"
                } else {
                    "ip6"
                };
                let _ = writeln!(guard, "{family} {other} {} accept", subnet.network());
            }
            let _ = writeln!(guard, "udp dport {udp_port} {is_clear} counter drop; }}");
        }
        guard.push_str("}\n");
        nft::load(&guard)?;
        Ok(Self { udp_port, guard })
    }

    /// Has the kernel seal between two hosts. Once for a key: sequence numbers would begin anew.
    pub fn install(
        &self,
        inward: &Association<'_>,
        outward: &Association<'_>,
    ) -> Result<SecurityAssociations, IpsecError> {
        let mut associations = SecurityAssociations::default();
        associations.0.push(inward.add()?);
        associations.0.push(outward.add()?);
        associations
            .0
            .push(inward.add_policy(Direction::In, self.udp_port)?);
        associations
            .0
            .push(outward.add_policy(Direction::Out, self.udp_port)?);
        Ok(associations)
    }

    /// All that the daemon before us has made.
    pub fn inherit(&self) -> Result<SecurityAssociations, IpsecError> {
        Ok(SecurityAssociations(xfrm::objects()?))
    }

    /// Takes the seal between two hosts out of that, if it is there whole. Its sequence numbers go on.
    pub fn find(
        &self,
        all: &mut SecurityAssociations,
        inward: &Association<'_>,
        outward: &Association<'_>,
    ) -> Option<SecurityAssociations> {
        let [a, b] = inward.objects(Direction::In, self.udp_port);
        let [c, d] = outward.objects(Direction::Out, self.udp_port);
        let wanted = vec![a, c, b, d];
        wanted.iter().all(|object| all.0.contains(object)).then(|| {
            all.0.retain(|object| !wanted.contains(object));
            SecurityAssociations(wanted)
        })
    }

    /// Puts the table back if it is gone. Whether the kernel still has all of these.
    pub fn reconcile<'s>(
        &self,
        seals: impl Iterator<Item = &'s SecurityAssociations>,
    ) -> Result<bool, IpsecError> {
        for (chain, ..) in CHAINS {
            if rules_in(GUARD, chain)? == 0 {
                nft::load(&self.guard)?;
            }
        }
        let there = BTreeSet::from_iter(xfrm::objects()?);
        Ok(seals
            .flat_map(|associations| &associations.0)
            .all(|object| there.contains(object)))
    }
}

impl Drop for SecurityAssociations {
    fn drop(&mut self) {
        for error in self.0.iter().filter_map(|object| object.remove().err()) {
            tracing::warn!(%error, "cannot remove all IPsec state");
        }
    }
}

/// Whether a daemon of ours seals here, or did when it was killed.
pub fn is_installed() -> bool {
    is_guarded() || xfrm::objects().is_ok_and(|objects| !objects.is_empty())
}

/// A kernel that cannot be asked has no tables.
fn is_guarded() -> bool {
    CHAINS
        .iter()
        .any(|(chain, ..)| rules_in(GUARD, chain).is_ok_and(|rules| rules > 0))
}

/// Removes all that any daemon of ours has made here. Nothing must be forwarded any more.
pub fn remove_all() -> Result<(), IpsecError> {
    // Who has never sealed may not be able to ask, or allowed to.
    if is_installed() {
        xfrm::objects()?.iter().try_for_each(Object::remove)?;
        nft::remove_guard(GUARD)?;
    }
    Ok(())
}
