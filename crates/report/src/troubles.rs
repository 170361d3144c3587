//! The catalogue of what can be wrong with a daemon that runs: for each kind an id that never changes, and a remedy.
//!
//! `status`, the log, metrics and `docs/troubleshooting.md` all speak by it. What is wrong at the moment is found by
//! the daemon.

use api::report::Trouble;

/// Troubles of one kind that are listed; a last one counts the others.
const LISTED_MAX: usize = 3;

/// A kind of trouble. The graver come first, here and in `status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// What must survive a restart cannot be written.
    StateNotWritable,
    /// Another machine has our peer name.
    NameClash,
    /// Two peers say that they own the same addresses, or use the same one.
    AddressesContested,
    /// An address in use here is in the range of another peer, which has not answered the request for it.
    AddressOwnedElsewhere,
    /// A peer tells of a ring that is none of ours.
    RangesDiffer,
    /// The bridge, or something on it, is not as we made it.
    BridgeNotOurs,
    /// The firewall is not as we made it.
    FirewallNotOurs,
    /// The Docker proxy has a TCP port that does not verify clients.
    ProxyUnauthenticated,
    /// The Docker proxy serves nothing on its TCP port, because it does not know whether it must verify clients.
    ProxyPortClosed,
    /// The passphrase has characters that an editor or a shell probably added.
    PassphraseSuspect,
    /// A link works, and datagrams beside it do not.
    UdpBlocked,
    /// A peer was given by a name that has no address.
    PeersUnresolved,
    /// Another peer's clock is far from ours.
    ClockSkew,
    /// The name server cannot listen.
    NamesNotAnswered,
    /// A resolver that we would ask asks us.
    ResolverLoop,
    /// There is no resolver for names outside the network.
    NoUpstreamResolver,
    /// The kernel forwards less than it should.
    FastdpHindered,
}

impl Kind {
    /// All of them, in order.
    pub const ALL: [Self; 17] = [
        Self::StateNotWritable,
        Self::NameClash,
        Self::AddressesContested,
        Self::AddressOwnedElsewhere,
        Self::RangesDiffer,
        Self::BridgeNotOurs,
        Self::FirewallNotOurs,
        Self::ProxyUnauthenticated,
        Self::ProxyPortClosed,
        Self::PassphraseSuspect,
        Self::UdpBlocked,
        Self::PeersUnresolved,
        Self::ClockSkew,
        Self::NamesNotAnswered,
        Self::ResolverLoop,
        Self::NoUpstreamResolver,
        Self::FastdpHindered,
    ];

    /// What scripts and alerts know it by.
    pub const fn id(self) -> &'static str {
        self.entry().0
    }

    /// What a person can do about it.
    pub const fn remedy(self) -> &'static str {
        self.entry().1
    }

    const fn entry(self) -> (&'static str, &'static str) {
        match self {
            Self::StateNotWritable => (
                "state-not-writable",
                "free space on that file system, or mount it writable",
            ),
            Self::NameClash => (
                "name-clash",
                "launch one of the two hosts with a different --name, or reset it if it is a clone",
            ),
            Self::AddressesContested => (
                "addresses-contested",
                "see 'weft status ipam'; detach the conflicting address, or reset the host that was removed or restored",
            ),
            Self::AddressOwnedElsewhere => (
                "address-owned-elsewhere",
                "connect that peer, remove it with 'weft rmpeer' if it is gone, or detach the address",
            ),
            Self::RangesDiffer => (
                "ranges-differ",
                "reset the hosts of one group, then launch them with the other group's --ipalloc-range and one of its peers",
            ),
            Self::BridgeNotOurs => (
                "bridge-not-ours",
                "configure other programs to ignore the interfaces weave and vethwe*",
            ),
            Self::FirewallNotOurs => (
                "firewall-not-ours",
                "check that nft and iptables work and that no other program changes Weft's rules",
            ),
            Self::ProxyUnauthenticated => (
                "proxy-unauthenticated",
                "launch with --tlsverify, or without -H tcp://",
            ),
            Self::ProxyPortClosed => (
                "proxy-port-closed",
                "start or restart Docker, or launch with --tlsverify, --tls or --no-detect-tls",
            ),
            Self::PassphraseSuspect => (
                "passphrase-suspect",
                "if peers do not connect, remove the extra characters and restart; all hosts need the same bytes",
            ),
            Self::UdpBlocked => (
                "udp-blocked",
                "allow UDP ports 6783-6785 between the two hosts (with --port, that port and the next two)",
            ),
            Self::PeersUnresolved => (
                "peers-unresolved",
                "fix the host name or the resolver, or remove the peer with 'weft forget'",
            ),
            Self::ClockSkew => ("clock-skew", "synchronize the clocks, for example with NTP"),
            Self::NamesNotAnswered => (
                "names-not-answered",
                "free that address, or launch with another --dns-listen-address",
            ),
            Self::ResolverLoop => (
                "resolver-loop",
                "list a resolver in that file that does not forward to Weft",
            ),
            Self::NoUpstreamResolver => (
                "no-upstream-resolver",
                "add a nameserver line to that file, or name another file with --resolv-conf",
            ),
            Self::FastdpHindered => (
                "fastdp-hindered",
                "fix the cause, or launch with WEFT_FASTDP=off to turn the fast datapath off",
            ),
        }
    }

    /// What the line of address allocation says in place of `ready`, if this keeps it from being true.
    const fn instead_of_ready(self) -> Option<&'static str> {
        match self {
            Self::StateNotWritable | Self::NameClash => Some("refusing"),
            Self::AddressesContested | Self::RangesDiffer => Some("in dispute"),
            Self::AddressOwnedElsewhere
            | Self::BridgeNotOurs
            | Self::FirewallNotOurs
            | Self::ProxyUnauthenticated
            | Self::ProxyPortClosed
            | Self::PassphraseSuspect
            | Self::UdpBlocked
            | Self::PeersUnresolved
            | Self::ClockSkew
            | Self::NamesNotAnswered
            | Self::ResolverLoop
            | Self::NoUpstreamResolver
            | Self::FastdpHindered => None,
        }
    }

    /// A trouble of this kind.
    pub fn trouble(self, what: String) -> Trouble {
        Trouble {
            id: self.id().to_owned(),
            what,
            remedy: self.remedy().to_owned(),
        }
    }

    /// Whether one of these is of this kind.
    pub fn is_among(self, troubles: &[Trouble]) -> bool {
        troubles.iter().any(|trouble| trouble.id == self.id())
    }
}

/// What was found, the graver first, and no more of a kind than a person reads.
pub fn listed(mut found: Vec<(Kind, String)>) -> Vec<Trouble> {
    found.sort_by_key(|(kind, _)| *kind);
    let mut troubles = Vec::new();
    for alike in found.chunk_by(|one, other| one.0 == other.0) {
        let (shown, others) = alike.split_at(alike.len().min(LISTED_MAX));
        troubles.extend(shown.iter().map(|(kind, what)| kind.trouble(what.clone())));
        if let Some((kind, _)) = others.first() {
            troubles.push(kind.trouble(format!("{} more of this kind", others.len())));
        }
    }
    troubles
}

/// A trouble as `status` and the log have it: `[id] what; remedy`.
pub fn line(trouble: &Trouble) -> String {
    let Trouble { id, what, remedy } = trouble;
    format!("[{id}] {what}; {remedy}")
}

/// What address allocation says of itself in place of `ready`, if one of these keeps it from being true.
pub fn instead_of_ready(troubles: &[Trouble]) -> Option<String> {
    let mut present = Kind::ALL.into_iter().filter(|kind| kind.is_among(troubles));
    present.find_map(|kind| {
        Some(format!(
            "{} - see [{}]",
            kind.instead_of_ready()?,
            kind.id()
        ))
    })
}

/// Whether a container can count on being attached in spite of these.
pub fn can_attach(troubles: &[Trouble]) -> bool {
    instead_of_ready(troubles).is_none() && !Kind::BridgeNotOurs.is_among(troubles)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_document_has_a_row_for_each_kind_with_its_remedy_and_no_other() {
        let document = include_str!("../../../docs/troubleshooting.md");
        let (_, table) = document.split_once("## Troubles").expect("the section");
        let rows = table.lines().filter(|line| line.starts_with("| `"));
        let rows: Vec<Vec<&str>> = rows.map(|row| row.split(" | ").collect()).collect();
        assert_eq!(rows.len(), Kind::ALL.len());
        for (row, kind) in rows.iter().zip(Kind::ALL) {
            assert_eq!(row[0], format!("| `{}`", kind.id()));
            assert_eq!(row[2].replace('`', ""), format!("{} |", kind.remedy()));
        }
    }

    #[test]
    fn all_kinds_are_in_the_list_of_all() {
        let declared = include_str!("troubles.rs").split("pub enum Kind {").nth(1);
        let declared = declared.and_then(|rest| rest.split('}').next());
        let names = declared.expect("the enum").lines().map(str::trim);
        let names = names.filter(|line| !line.starts_with("///"));
        let names: Vec<&str> = names.filter_map(|line| line.strip_suffix(',')).collect();
        assert_eq!(names, Kind::ALL.map(|kind| format!("{kind:?}")));
    }

    #[test]
    fn the_graver_come_first_and_many_of_a_kind_are_counted() {
        let blocked = (0..5).map(|peer| (Kind::UdpBlocked, peer.to_string()));
        let found = blocked.chain([(Kind::NameClash, "twins".to_owned())]);
        let troubles = listed(found.collect());
        let said: Vec<&str> = troubles.iter().map(|t| t.what.as_str()).collect();
        assert_eq!(said, ["twins", "0", "1", "2", "2 more of this kind"]);
        let instead = instead_of_ready(&troubles);
        assert_eq!(instead.as_deref(), Some("refusing - see [name-clash]"));
        assert_eq!(instead_of_ready(&troubles[1..]), None);
    }
}
