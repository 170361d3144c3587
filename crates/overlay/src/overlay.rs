//! All connections' tunnels: one switch each, registered by the remote's name, because datagrams
//! name their sender and nothing else.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nacl::SessionKey;
use nacl::pair::Entropy;
use tracing::debug;
use wire::handover::{Reader, Writer};
use wire::message::OverlayControl;
use wire::{LinkId, PeerName};

use crate::capabilities::{Capabilities, Capability};
use crate::kind::{Kind, Probe, TunnelEvent, TunnelParams};
use crate::liveness::TunnelLiveness;
use crate::offer::{NegotiatedPaths, PathOffer};
use crate::protection::{Cipher, Protection};
use crate::renewal::{KeyStatus, Renewal, RenewalConfig, RenewalOutput};
use crate::selector::{KEYS_INDEX, PathSelector, Reason, SelectorError, SelectorOutput};
use crate::starvation::Starvation;
use crate::table::Neighbour;
use crate::ticks::Ticks;
use crate::tunnel::{LocalConfig, StreamRequest, TunnelConfig};

/// What the overlay needs to know about a connection.
#[derive(Clone)]
pub struct ConnectionParams {
    /// Its identity.
    pub link: LinkId,
    /// The other end.
    pub remote: PeerName,
    /// For log lines and errors: `name(nick)` of the other end.
    pub remote_label: String,
    /// TCP address of the other end.
    pub remote_address: SocketAddr,
    /// Our own address of that TCP connection.
    pub local_ip: Option<IpAddr>,
    /// Whether we dialled.
    pub outbound: bool,
    /// Connection UID.
    pub uid: u64,
    /// Key of the data plane; `None` leaves it in clear. The mesh decides whether (password, trust).
    pub key: Option<Arc<SessionKey>>,
    /// Our name, if the kernel may seal for this connection by IPsec.
    pub ipsec_as: Option<PeerName>,
    /// What the other end announced of what we know.
    pub capabilities: Capabilities,
    /// What it said of its encrypted paths.
    pub offer: Option<PathOffer>,
    /// Overlay names the other end announced; `None` for compatibility mode.
    pub overlays: Option<Vec<String>>,
    /// Its sleeve port, if the link is a simultaneous open through NAT.
    pub punched: Option<u16>,
}

/// How keys are renewed here.
pub struct RenewalSettings {
    us: PeerName,
    interval: Duration,
    entropy: Entropy,
}

impl RenewalSettings {
    /// For the peer of this name, at least so often, with private keys out of a secret seed.
    pub fn new(us: PeerName, interval: Duration, seed: &[u8; 32]) -> Self {
        let entropy = Entropy::new(seed);
        Self {
            us,
            interval,
            entropy,
        }
    }
}

/// What the caller must do or know, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OverlayOutput {
    /// Send on the connection's link.
    SendControl {
        /// The connection.
        link: LinkId,
        /// The message.
        control: OverlayControl,
    },
    /// The same, but only after earlier changes were published.
    SendControlLater {
        /// The connection.
        link: LinkId,
        /// The message.
        control: OverlayControl,
    },
    /// The connection's data path works, for the first time or again.
    Established {
        /// The connection.
        link: LinkId,
    },
    /// It does not work any more, for now.
    Blocked {
        /// The connection.
        link: LinkId,
    },
    /// The connection has no tunnel (any more); close its link with this error.
    Failed {
        /// The connection.
        link: LinkId,
        /// Why.
        error: SelectorError,
    },
    /// Have a special frame sent, after publishing earlier changes.
    Probe(Probe),
    /// Have this done about the connection of a TCP tunnel.
    Stream {
        /// The connection that the tunnel belongs to.
        link: LinkId,
        /// What to do.
        request: StreamRequest,
    },
    /// [`Overlay::neighbours`] changed.
    NeighboursChanged,
}

/// The overlay's view of one connection, for status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelStatus {
    /// The connection.
    pub link: LinkId,
    /// The other end.
    pub remote: PeerName,
    /// Name of the overlay in use, or `none`.
    pub name: &'static str,
    /// Name of what seals the data plane; `None`: in clear.
    pub cipher: Option<&'static str>,
    /// How its keys were renewed, if they are.
    pub keys: Option<KeyStatus>,
    /// Which encrypted path is the first choice, between Wefts.
    pub paths: Option<NegotiatedPaths>,
    /// Overlay MTU, bytes; 0 if there is no tunnel.
    pub mtu_bytes: usize,
    /// Why this overlay; shown as a stable word.
    pub reason: Reason,
    /// Whether datagrams get through one by one, but not in batches.
    pub refuses_batches: bool,
    /// When the other end was heard, and how long its answers take.
    pub liveness: TunnelLiveness,
    /// Name of the overlay that those answers are for: the one in use, unless that gets none.
    pub tested: &'static str,
}

struct Connection {
    /// Its number among all that were ever registered.
    serial: u64,
    remote: PeerName,
    selector: PathSelector,
    /// Between Wefts that encrypt.
    renewal: Option<Renewal>,
    /// The key, if there is one that is not renewed.
    key: Option<Arc<SessionKey>>,
    paths: Option<NegotiatedPaths>,
    /// What was published last.
    published: Option<Arc<Neighbour>>,
    /// When it wants to be called, as noted in the overlay's timetable.
    due: Option<(Instant, &'static str)>,
}

/// Control half of all tunnels.
///
/// Call a `handle_*` method, then drain [`Self::poll_output`], then call [`Self::handle_timeout`] at
/// [`Self::poll_timeout`]. Time must not go backwards.
///
/// Invariant: at most one connection per remote is registered, the newest; only registered ones
/// have a tunnel published and send special frames.
pub struct Overlay {
    kinds: Vec<Kind>,
    capabilities: Capabilities,
    offer: Option<PathOffer>,
    local: LocalConfig,
    keying: RenewalSettings,
    connections: BTreeMap<LinkId, Connection>,
    registered: BTreeMap<PeerName, LinkId>,
    /// How many connections were ever registered.
    serials: u64,
    /// What each connection is due for.
    timetable: BTreeSet<(Instant, &'static str, LinkId)>,
    /// Set with the first connection.
    ticks: Option<Ticks>,
    starvation: Starvation,
    outputs: VecDeque<OverlayOutput>,
}

impl Overlay {
    /// No connections yet. `kinds` is our list in order of preference; what it leaves out is never
    /// used, except [`Kind::COMPATIBLE`]: towards peers that announce no list, and towards everybody
    /// if ours is empty. `capabilities` is what we announced.
    pub fn new(
        kinds: Vec<Kind>,
        capabilities: Capabilities,
        local: LocalConfig,
        keying: RenewalSettings,
    ) -> Self {
        Self {
            kinds,
            capabilities,
            offer: None,
            local,
            keying,
            connections: BTreeMap::new(),
            timetable: BTreeSet::new(),
            registered: BTreeMap::new(),
            serials: 0,
            ticks: None,
            starvation: Starvation::default(),
            outputs: VecDeque::new(),
        }
    }

    /// The same, having said this of our encrypted paths.
    #[must_use]
    pub fn with_offer(self, offer: Option<PathOffer>) -> Self {
        Self { offer, ..self }
    }

    /// Value of the `Overlays` handshake feature, in order.
    pub fn announced(kinds: &[Kind]) -> Vec<String> {
        kinds.iter().map(|kind| kind.name().to_owned()).collect()
    }

    /// A connection was added: prepares and confirms its tunnels and registers it for its remote,
    /// replacing an older connection's registration.
    pub fn handle_connection_added(&mut self, params: ConnectionParams, now: Instant) {
        let (link, renewal) = (params.link, self.renewal(&params, now));
        match self.prepare(params, renewal, now) {
            Ok(mut connection) => {
                connection.selector.confirm(now);
                self.register(link, connection, now);
            }
            Err(error) => self
                .outputs
                .push_back(OverlayOutput::Failed { link, error }),
        }
    }

    /// Whether all connections could be handed over now: no keys are being renewed.
    pub fn can_hand_over(&self) -> bool {
        let mut renewals = self
            .connections
            .values()
            .filter_map(|of| of.renewal.as_ref());
        renewals.all(Renewal::is_idle)
    }

    /// A connection for the process that goes on with it, unless its keys are being renewed: first, as bytes, the key that
    /// it is to be added with, if any.
    pub fn hand_over(&self, link: LinkId, now: Instant) -> Option<Writer> {
        let Connection {
            selector,
            renewal,
            key,
            ..
        } = self.connections.get(&link)?;
        let mut out = Writer::default();
        match renewal {
            Some(renewal) if !renewal.is_idle() => return None,
            Some(renewal) => renewal.hand_over(out.bytes(renewal.secret()), now),
            None => drop(out.bytes(key.as_ref().map_or(&[], |key| key.expose_bytes()))),
        }
        selector.hand_over(&mut out);
        Some(out)
    }

    /// That key.
    pub fn read_handover_key(from: &mut Reader<'_>) -> Option<Arc<SessionKey>> {
        Some(Arc::new(SessionKey::from_bytes(*from.key()?)))
    }

    /// Adds a connection as it was there, by what follows that key. `None`, and nothing has changed, if it cannot be.
    pub fn resume(
        &mut self,
        params: ConnectionParams,
        from: &mut Reader<'_>,
        now: Instant,
    ) -> Option<()> {
        let (link, mut renewal) = (params.link, self.renewal(&params, now));
        if let Some(renewal) = &mut renewal {
            renewal.resume(from, now)?;
        }
        let mut connection = self.prepare(params, renewal, now).ok()?;
        connection.selector.resume(from, now)?;
        self.register(link, connection, now);
        Some(())
    }

    /// The tunnels of a connection, which do nothing yet.
    fn prepare(
        &mut self,
        params: ConnectionParams,
        renewal: Option<Renewal>,
        now: Instant,
    ) -> Result<Connection, SelectorError> {
        let common = self.capabilities.common(&params.capabilities);
        let key = params.key.clone().filter(|_| renewal.is_none());
        let offers = self.offer.zip(params.offer).filter(|_| renewal.is_some());
        let paths =
            offers.map(|(ours, theirs)| ours.negotiate(&theirs, common.cipher(), params.outbound));
        let protection = match (&renewal, params.key) {
            (Some(renewal), _) => renewal.protection(),
            (None, Some(key)) => Protection::Sealed(key, Cipher::Secretbox),
            (None, None) => Protection::Clear,
        };
        let ticks = *self.ticks.get_or_insert_with(|| Ticks::new(now));
        let theirs = params.overlays.as_deref();
        let theirs = theirs.filter(|_| !self.kinds.is_empty());
        // Nobody can dial the router port behind a simultaneous open.
        let has_tcp =
            common.contains(Capability::TcpTunnel) && theirs.is_some() && params.punched.is_none();
        let config = TunnelConfig {
            punched: params.punched,
            tcp_seed: has_tcp.then(|| *self.keying.entropy.draw()),
            quiet: common.contains(Capability::Quiet).then_some(ticks),
            remote_label: params.remote_label,
            remote_address: params.remote_address,
            local_ip: params.local_ip,
            outbound: params.outbound,
            uid: params.uid,
            protection,
            ipsec_as: params.ipsec_as,
            local: self.local,
            capabilities: common,
            paths,
        };
        Ok(Connection {
            serial: self.serials + 1,
            remote: params.remote,
            selector: PathSelector::new(&self.kinds, theirs, &config)?,
            renewal,
            key,
            paths,
            published: None,
            due: None,
        })
    }

    fn register(&mut self, link: LinkId, connection: Connection, now: Instant) {
        self.serials = connection.serial;
        self.registered.insert(connection.remote, link);
        let earlier = self.connections.insert(link, connection);
        assert!(earlier.is_none(), "a connection is added once");
        self.outputs.push_back(OverlayOutput::NeighboursChanged);
        self.drain(link, now);
    }

    /// Of a connection that has a key, if both ends renew it and have indices for their messages. Wefts that know of
    /// renewal link by version 3 or not at all.
    fn renewal(&self, params: &ConnectionParams, now: Instant) -> Option<Renewal> {
        let common = self.capabilities.common(&params.capabilities);
        let has_indices = params.overlays.is_some() && !self.kinds.is_empty();
        let key = params.key.as_ref();
        let key = key.filter(|_| has_indices && common.contains(Capability::Renewal))?;
        let mut names = [self.keying.us, params.remote].map(PeerName::to_bytes);
        if !params.outbound {
            names.reverse();
        }
        let config = RenewalConfig {
            names,
            outbound: params.outbound,
            cipher: common.cipher(),
            interval: self.keying.interval,
            uid: params.uid,
        };
        Some(Renewal::new(config, key, now))
    }

    /// Has the keys of all connections renewed that can be; their status will tell.
    pub fn rotate_keys(&mut self, now: Instant) {
        for link in Vec::from_iter(self.connections.keys().copied()) {
            let connection = self.connections.get_mut(&link).expect("collected just now");
            if let Some(renewal) = &mut connection.renewal {
                renewal.request(now);
                self.drain(link, now);
            }
        }
    }

    /// Fresh bytes of the system: whoever has read our memory cannot tell the keys of later renewals.
    pub fn reseed(&mut self, fresh: &[u8; 32]) {
        self.keying.entropy.reseed(fresh);
    }

    /// A connection was removed. Unknown ones are ignored (its overlay may have failed at once).
    pub fn handle_connection_removed(&mut self, link: LinkId) {
        let Some(connection) = self.connections.remove(&link) else {
            return;
        };
        if let Some((at, why)) = connection.due {
            self.timetable.remove(&(at, why, link));
        }
        if self.registered.get(&connection.remote) == Some(&link) {
            self.registered.remove(&connection.remote);
            self.outputs.push_back(OverlayOutput::NeighboursChanged);
        }
    }

    /// A control message arrived on a connection's link.
    pub fn handle_control(&mut self, link: LinkId, control: &OverlayControl, now: Instant) {
        if let Some(connection) = self.connections.get_mut(&link) {
            match &mut connection.renewal {
                Some(renewal) if control.index == Some(KEYS_INDEX) => {
                    renewal.handle_control(
                        control.tag,
                        &control.body,
                        &mut self.keying.entropy,
                        now,
                    );
                }
                Some(_) | None => connection.selector.handle_control(control, now),
            }
            self.drain(link, now);
        }
    }

    /// News from the data plane. Late news about tunnels that are gone is ignored.
    pub fn handle_tunnel_event(&mut self, event: TunnelEvent, now: Instant) {
        let TunnelEvent { link, event } = event;
        if !self.is_registered(link) {
            debug!(
                link = link.number(),
                "ignoring event of a tunnel that is gone"
            );
            return;
        }
        let connection = self.connections.get_mut(&link);
        let connection = connection.expect("registered connections are live");
        connection.selector.handle_event(event, now);
        self.drain(link, now);
    }

    /// Somebody wants to know whether frames get through a connection now; its status will tell.
    pub fn probe_now(&mut self, link: LinkId, now: Instant) {
        if let Some(connection) = self.connections.get_mut(&link) {
            connection.selector.probe_now(now);
            self.drain(link, now);
        }
    }

    /// Does what is due.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.check_punctuality(now);
        let due = self.timetable.iter().take_while(|(at, ..)| *at <= now);
        let due: BTreeSet<LinkId> = due.map(|(_, _, link)| *link).collect();
        for link in due {
            let connection = self.connections.get_mut(&link).expect("collected just now");
            if self.starvation.is_recent(now) {
                connection.selector.postpone_verdicts(now);
            }
            connection.selector.handle_timeout(now);
            if let Some(renewal) = &mut connection.renewal {
                renewal.handle_timeout(&mut self.keying.entropy, now);
            }
            self.drain(link, now);
        }
    }

    /// When [`Self::handle_timeout`] wants to be called, and what for.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        self.timetable.first().map(|(at, why, _)| (*at, *why))
    }

    /// The next thing to do.
    pub fn poll_output(&mut self) -> Option<OverlayOutput> {
        self.outputs.pop_front()
    }

    /// Each registered connection, to be published. What did not change since the last call is the
    /// same as then.
    pub fn neighbours(&mut self) -> BTreeMap<PeerName, Arc<Neighbour>> {
        let connections = &mut self.connections;
        let neighbour = |(remote, link): (&PeerName, &LinkId)| {
            let connection = connections.get_mut(link);
            let connection = connection.expect("registered connections are live");
            (*remote, connection.publish(*link))
        };
        self.registered.iter().map(neighbour).collect()
    }

    /// Whether [`Self::neighbours`] has this one.
    pub fn is_registered(&self, link: LinkId) -> bool {
        let connection = self.connections.get(&link);
        connection.is_some_and(|connection| self.registered.get(&connection.remote) == Some(&link))
    }

    /// Where the sleeve datagrams of a connection come from.
    pub fn sleeve_address(&self, link: LinkId) -> Option<SocketAddr> {
        self.connections.get(&link)?.selector.sleeve_address()
    }

    /// Number of connections.
    pub fn len(&self) -> usize {
        self.connections.len()
    }

    /// Whether there is no connection.
    pub fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    /// All connections, for status.
    pub fn status(&self) -> Vec<TunnelStatus> {
        self.connections
            .iter()
            .map(|(link, connection)| connection.status(*link))
            .collect()
    }

    fn check_punctuality(&mut self, now: Instant) {
        let due = self.poll_timeout().map(|(at, _)| at);
        self.starvation.observe(due, now);
    }

    /// Follows what a connection's switch says, and notes when it wants to be called next.
    fn drain(&mut self, link: LinkId, now: Instant) {
        self.check_punctuality(now);
        let registered = self.is_registered(link);
        let Some(connection) = self.connections.get_mut(&link) else {
            return;
        };
        while let Some(output) = connection.renewal.as_mut().and_then(Renewal::poll_output) {
            match output {
                RenewalOutput::Keys(protection) => connection.selector.rekey(&protection, now),
                RenewalOutput::Control { tag, body } => {
                    let index = Some(KEYS_INDEX);
                    let control = OverlayControl { index, tag, body };
                    self.outputs
                        .push_back(OverlayOutput::SendControlLater { link, control });
                }
                RenewalOutput::Failed(error) => {
                    let error = error.into();
                    self.outputs
                        .push_back(OverlayOutput::Failed { link, error });
                }
            }
        }
        while let Some(output) = connection.selector.poll_output() {
            let output = match output {
                SelectorOutput::Control(control) => OverlayOutput::SendControl { link, control },
                SelectorOutput::ControlLater(control) => {
                    OverlayOutput::SendControlLater { link, control }
                }
                SelectorOutput::Probe(probe) if registered => {
                    OverlayOutput::Probe(Probe { link, probe })
                }
                SelectorOutput::Changed if registered => OverlayOutput::NeighboursChanged,
                SelectorOutput::Stream(request) if registered => {
                    OverlayOutput::Stream { link, request }
                }
                SelectorOutput::Probe(_) | SelectorOutput::Changed | SelectorOutput::Stream(_) => {
                    continue;
                }
                SelectorOutput::Established => OverlayOutput::Established { link },
                SelectorOutput::Blocked => OverlayOutput::Blocked { link },
                SelectorOutput::Failed(error) => OverlayOutput::Failed { link, error },
            };
            self.outputs.push_back(output);
        }
        let of_keys = connection.renewal.as_ref().and_then(Renewal::poll_timeout);
        let due = connection
            .selector
            .poll_timeout()
            .into_iter()
            .chain(of_keys)
            .min()
            // A timer that is set for the past is not one that was handled late.
            .map(|(at, why)| (at.max(now), why));
        let before = std::mem::replace(&mut connection.due, due);
        if before != due {
            if let Some((at, why)) = before {
                self.timetable.remove(&(at, why, link));
            }
            self.timetable.extend(due.map(|(at, why)| (at, why, link)));
        }
    }
}

impl Connection {
    /// What is to be published; the same as last time if nothing changed.
    fn publish(&mut self, link: LinkId) -> Arc<Neighbour> {
        let neighbour = Neighbour {
            link,
            serial: self.serial,
            remote: self.remote,
            tunnels: self.selector.tunnels(),
            chosen: self.selector.best(),
        };
        let published = self.published.take().filter(|last| **last == neighbour);
        let published = published.unwrap_or_else(|| Arc::new(neighbour));
        Arc::clone(self.published.insert(published))
    }

    fn status(&self, link: LinkId) -> TunnelStatus {
        let carrier = self.selector.active_tunnel();
        let is_fixed =
            |params: &TunnelParams| matches!(params.protection(), Protection::Sealed(..));
        let is_fixed = carrier.as_ref().is_some_and(is_fixed);
        TunnelStatus {
            link,
            remote: self.remote,
            name: self.selector.best().map_or("none", Kind::name),
            cipher: carrier.as_ref().and_then(TunnelParams::cipher_name),
            keys: self
                .renewal
                .as_ref()
                .filter(|_| !is_fixed)
                .map(Renewal::status),
            paths: self.paths,
            mtu_bytes: carrier.as_ref().map_or(0, TunnelParams::mtu_bytes),
            reason: self.selector.reason(),
            refuses_batches: self.selector.refuses_batches(),
            liveness: self.selector.liveness(),
            tested: self.selector.tested().map_or("none", Kind::name),
        }
    }
}

#[cfg(test)]
mod tests;
