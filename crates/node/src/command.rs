//! What can be asked of a node, and the type of each reply.
//!
//! Each command is a type that knows its reply ([`Ask`]). [`Command`] and [`Reply`] are the closed lists
//! of them, in which they pass between shell and node.

use std::collections::BTreeSet;
use std::time::Duration;

use ipam::{ContainerEvent, Outcome, Refusal};
use mesh::{Credentials, DirectPeer, SecondaryPassphrase};
use overlay::loss::LossSummary;
use wire::{LinkId, PeerName};

/// Correlates a command with its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// A command that knows the type of its reply.
pub trait Ask {
    /// The type of its reply.
    type Reply;

    /// Wraps it in a [`Command`].
    fn command(self) -> Command;

    /// Extracts its reply from a [`Reply`]. Returns `None` if that belongs to another command.
    fn read(reply: Reply) -> Option<Self::Reply>;
}

/// Add or, with `replace`, replace the direct peers.
#[derive(Debug)]
pub struct Connect {
    /// Resolved peers.
    pub peers: Vec<DirectPeer>,
    /// Forget all earlier direct peers first.
    pub replace: bool,
}

/// Removes direct peers by the text that they were added with. The reply lists the texts that match no peer.
#[derive(Debug)]
pub struct Forget {
    /// The texts.
    pub peers: Vec<String>,
}

/// Updates the resolved addresses of direct peers. Peers that are no longer wanted are ignored.
#[derive(Debug)]
pub struct Readdress(pub Vec<DirectPeer>);

/// Dials each of these addresses once, on our own port, if discovery is on.
#[derive(Debug)]
pub struct DialOnce(pub Vec<std::net::IpAddr>);

/// Sets the host's own addresses, which may be announced to other peers.
#[derive(Debug)]
pub struct SetAddresses(pub Vec<std::net::IpAddr>);

/// Sends a diagnostic query or its reply to a peer. The reply says whether a Weft neighbour leads there.
#[derive(Debug)]
pub struct SendQuery(pub PeerName, pub Vec<u8>);

/// A request to the address allocator. The reply may come much later, and `Input::Cancelled` withdraws the request.
#[derive(Debug)]
pub struct Addresses<Q>(pub Q);

/// Reports an event in the life of a container.
#[derive(Debug)]
pub struct Container {
    /// Its id.
    pub ident: String,
    /// The event.
    pub event: ContainerEvent,
}

/// Reports the containers that are running when the daemon starts.
#[derive(Debug)]
pub struct Running(pub BTreeSet<String>);

/// Registers a name for an address that its holder was given, unless the holder has ended or left meanwhile.
#[derive(Debug)]
pub struct Register(pub names::AddName);

/// Probes the tunnel of a connection. The reply comes at once, and the result appears in the tunnel's status.
#[derive(Debug)]
pub struct TestTunnel(pub LinkId);

/// A measurement of one hop through a relay.
#[derive(Debug, Clone, Copy, Default)]
pub struct Hop {
    /// The round trip.
    pub rtt: Option<Duration>,
    /// The loss in the last minute.
    pub loss: Option<LossSummary>,
}

/// The second hop through a possible relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RelayTest {
    /// The neighbour that would relay the traffic.
    pub relay: PeerName,
    /// The destination.
    pub peer: PeerName,
}

/// What a relay has replied to `Output::TestRelay`.
#[derive(Debug, Clone, Copy)]
pub struct RelayReport {
    /// The hop that was measured.
    pub test: RelayTest,
    /// What the relay knows of it.
    pub hop: Hop,
}

/// Renews the keys of all connections to Weft peers. The reply comes at once, and the tunnels' status shows the progress.
#[derive(Debug)]
pub struct RotateKeys;

/// Starts replacing the connections that the secondary passphrase authenticated. The reply is their peers.
#[derive(Debug)]
pub struct RenewConnections;

/// Replaces the passphrases of a node that has one. The reply is the peers whose connection has ended for that.
#[derive(Debug)]
pub struct SetPassphrases {
    /// The primary.
    pub primary: Credentials,
    /// The secondary.
    pub secondary: Option<SecondaryPassphrase>,
}

/// Any command.
#[derive(Debug)]
pub enum Command {
    /// See [`Connect`].
    Connect(Connect),
    /// See [`Forget`].
    Forget(Forget),
    /// See [`Readdress`].
    Readdress(Vec<DirectPeer>),
    /// See [`DialOnce`].
    DialOnce(Vec<std::net::IpAddr>),
    /// See [`SetAddresses`].
    SetAddresses(Vec<std::net::IpAddr>),
    /// See [`SendQuery`].
    SendQuery(SendQuery),
    /// See [`Addresses`].
    Ipam(ipam::Request),
    /// See [`Container`].
    Container(Container),
    /// See [`Running`].
    Running(BTreeSet<String>),
    /// See [`names::AddName`].
    AddName(names::AddName),
    /// See [`Register`].
    Register(names::AddName),
    /// See [`names::RemoveNames`].
    RemoveNames(names::RemoveNames),
    /// See [`names::RetainNames`].
    RetainNames(names::RetainNames),
    /// See [`names::SuspendNames`].
    SuspendNames(names::SuspendNames),
    /// See [`names::SetIpv6Addresses`].
    SetIpv6Addresses(names::SetIpv6Addresses),
    /// See [`names::networks::SetNetworks`].
    SetNetworks(names::networks::SetNetworks),
    /// See [`names::SetMacs`].
    SetMacs(names::SetMacs),
    /// See [`TestTunnel`].
    TestTunnel(LinkId),
    /// See [`RelayReport`].
    RelayReport(RelayReport),
    /// See [`RotateKeys`].
    RotateKeys,
    /// See [`RenewConnections`].
    RenewConnections,
    /// See [`SetPassphrases`].
    SetPassphrases(SetPassphrases),
}

/// Any reply.
#[derive(Debug)]
pub enum Reply {
    /// The command has no result.
    Done,
    /// Reply to [`Forget`].
    Forgotten {
        /// The texts that match no direct peer.
        unknown: Vec<String>,
    },
    /// Reply to [`SetPassphrases`] and [`RenewConnections`].
    Disconnected(Vec<PeerName>),
    /// Reply to [`SendQuery`].
    Sent(bool),
    /// Reply to [`Addresses`].
    Ipam(Outcome),
    /// How many names were registered or deleted.
    Names(Result<usize, names::AddError>),
}

impl Reply {
    fn done(&self) -> Option<()> {
        matches!(self, Self::Done).then_some(())
    }
}

impl Ask for Connect {
    type Reply = ();

    fn command(self) -> Command {
        Command::Connect(self)
    }

    fn read(reply: Reply) -> Option<()> {
        reply.done()
    }
}

impl Ask for Forget {
    type Reply = Vec<String>;

    fn command(self) -> Command {
        Command::Forget(self)
    }

    fn read(reply: Reply) -> Option<Vec<String>> {
        let Reply::Forgotten { unknown } = reply else {
            return None;
        };
        Some(unknown)
    }
}

impl Ask for Readdress {
    type Reply = ();

    fn command(self) -> Command {
        Command::Readdress(self.0)
    }

    fn read(reply: Reply) -> Option<()> {
        reply.done()
    }
}

impl Ask for DialOnce {
    type Reply = ();

    fn command(self) -> Command {
        Command::DialOnce(self.0)
    }

    fn read(reply: Reply) -> Option<()> {
        reply.done()
    }
}

impl Ask for SendQuery {
    type Reply = bool;

    fn command(self) -> Command {
        Command::SendQuery(self)
    }

    fn read(reply: Reply) -> Option<bool> {
        let Reply::Sent(is_sent) = reply else {
            return None;
        };
        Some(is_sent)
    }
}

impl Ask for SetAddresses {
    type Reply = ();

    fn command(self) -> Command {
        Command::SetAddresses(self.0)
    }

    fn read(reply: Reply) -> Option<()> {
        reply.done()
    }
}

impl<Q: ipam::Ask> Ask for Addresses<Q> {
    type Reply = Result<Q::Answer, Refusal>;

    fn command(self) -> Command {
        Command::Ipam(self.0.request())
    }

    fn read(reply: Reply) -> Option<Self::Reply> {
        let Reply::Ipam(outcome) = reply else {
            return None;
        };
        outcome.map(Q::read).transpose()
    }
}

impl Ask for Container {
    type Reply = ();

    fn command(self) -> Command {
        Command::Container(self)
    }

    fn read(reply: Reply) -> Option<()> {
        reply.done()
    }
}

impl Ask for Running {
    type Reply = ();

    fn command(self) -> Command {
        Command::Running(self.0)
    }

    fn read(reply: Reply) -> Option<()> {
        reply.done()
    }
}

impl Ask for TestTunnel {
    type Reply = ();

    fn command(self) -> Command {
        Command::TestTunnel(self.0)
    }

    fn read(reply: Reply) -> Option<()> {
        reply.done()
    }
}

impl Ask for RelayReport {
    type Reply = ();

    fn command(self) -> Command {
        Command::RelayReport(self)
    }

    fn read(reply: Reply) -> Option<()> {
        reply.done()
    }
}

impl Ask for RotateKeys {
    type Reply = ();

    fn command(self) -> Command {
        Command::RotateKeys
    }

    fn read(reply: Reply) -> Option<()> {
        reply.done()
    }
}

impl Ask for SetPassphrases {
    type Reply = Vec<PeerName>;

    fn command(self) -> Command {
        Command::SetPassphrases(self)
    }

    fn read(reply: Reply) -> Option<Vec<PeerName>> {
        let Reply::Disconnected(peers) = reply else {
            return None;
        };
        Some(peers)
    }
}

impl Ask for RenewConnections {
    type Reply = Vec<PeerName>;

    fn command(self) -> Command {
        Command::RenewConnections
    }

    fn read(reply: Reply) -> Option<Vec<PeerName>> {
        SetPassphrases::read(reply)
    }
}

impl Ask for Register {
    type Reply = Result<(), names::AddError>;

    fn command(self) -> Command {
        Command::Register(self.0)
    }

    fn read(reply: Reply) -> Option<Self::Reply> {
        names::AddName::read(reply)
    }
}

impl Ask for names::AddName {
    type Reply = Result<(), names::AddError>;

    fn command(self) -> Command {
        Command::AddName(self)
    }

    fn read(reply: Reply) -> Option<Self::Reply> {
        let Reply::Names(outcome) = reply else {
            return None;
        };
        Some(outcome.map(|_| ()))
    }
}

/// The reply is how many there were.
impl Ask for names::RemoveNames {
    type Reply = Result<usize, names::AddError>;

    fn command(self) -> Command {
        Command::RemoveNames(self)
    }

    fn read(reply: Reply) -> Option<Self::Reply> {
        let Reply::Names(outcome) = reply else {
            return None;
        };
        Some(outcome)
    }
}

impl Ask for names::RetainNames {
    type Reply = ();

    fn command(self) -> Command {
        Command::RetainNames(self)
    }

    fn read(reply: Reply) -> Option<()> {
        matches!(reply, Reply::Done).then_some(())
    }
}

impl Ask for names::SuspendNames {
    type Reply = ();

    fn command(self) -> Command {
        Command::SuspendNames(self)
    }

    fn read(reply: Reply) -> Option<()> {
        matches!(reply, Reply::Done).then_some(())
    }
}

impl Ask for names::SetMacs {
    type Reply = ();

    fn command(self) -> Command {
        Command::SetMacs(self)
    }

    fn read(reply: Reply) -> Option<()> {
        matches!(reply, Reply::Done).then_some(())
    }
}

impl Ask for names::networks::SetNetworks {
    type Reply = ();

    fn command(self) -> Command {
        Command::SetNetworks(self)
    }

    fn read(reply: Reply) -> Option<()> {
        matches!(reply, Reply::Done).then_some(())
    }
}

impl Ask for names::SetIpv6Addresses {
    type Reply = ();

    fn command(self) -> Command {
        Command::SetIpv6Addresses(self)
    }

    fn read(reply: Reply) -> Option<()> {
        matches!(reply, Reply::Done).then_some(())
    }
}

#[cfg(test)]
mod tests {
    use ipam::Answer;

    use super::*;

    #[test]
    fn a_reply_is_read_only_as_the_type_its_command_asked_for() {
        let unknown = vec!["a".to_owned()];
        let forgotten = Reply::Forgotten {
            unknown: unknown.clone(),
        };
        assert_eq!(Forget::read(forgotten), Some(unknown));
        assert_eq!(Forget::read(Reply::Done), None);
        assert_eq!(Running::read(Reply::Ipam(Ok(Answer::Done))), None);
        let gained = || Reply::Ipam(Ok(Answer::TakenOver(3)));
        assert_eq!(Addresses::<ipam::TakeOver>::read(gained()), Some(Ok(3)));
        assert_eq!(Addresses::<ipam::Allocate>::read(gained()), None);
        let refused = || Reply::Ipam(Err(Refusal::Cancelled));
        let read = Addresses::<ipam::Allocate>::read(refused());
        assert_eq!(read, Some(Err(Refusal::Cancelled)));
    }
}
