//! Dispatches to the state machine of each kind of tunnel, so that the path selector need not know the kinds.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use wire::ethernet::ETHERNET_HEADER_BYTES;
use wire::handover::{Reader, Writer};

use crate::fastdp::Fastdp;
use crate::kind::{Kind, TunnelEventKind, TunnelParams, TunnelProbe};
use crate::liveness::TunnelLiveness;
use crate::loss_probe;
use crate::offer::EncryptedPath;
use crate::protection::Protection;
use crate::sleeve::params::SleeveProbe;
use crate::sleeve::{Sleeve, TAG_PMTU_VERIFIED};
use crate::tcp::Tcp;
use crate::tunnel::{TunnelConfig, TunnelOutput, Unusable};
use crate::wireguard::Wireguard;

/// For how long an encrypted path that was lost has to work before it carries again.
const PROBATION: Duration = Duration::from_secs(10);

/// The order of preference among the tunnels of one connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ranking {
    /// The usable kinds, most preferred first.
    pub kinds: Vec<Kind>,
    /// The standby kind, which is started only when all more preferred ones are blocked.
    pub reserve: Option<Kind>,
    /// The hold-down time: how long a recovered tunnel must work before it is preferred to another working one.
    pub hold_down: Option<Duration>,
}

impl Ranking {
    /// Ranks the kinds that both ends support, given in the announced order.
    pub fn new(common: &[Kind], config: &TunnelConfig) -> Self {
        let mut kinds = common.to_vec();
        let Some(paths) = config.paths else {
            kinds.retain(|kind| *kind != Kind::Wireguard);
            return Self {
                kinds,
                reserve: None,
                hold_down: None,
            };
        };
        kinds.retain(|kind| *kind != Kind::Fastdp || config.ipsec_as.is_some());
        if paths.path == EncryptedPath::Sleeve
            && let Some(at) = kinds.iter().position(|kind| *kind == Kind::Sleeve)
        {
            kinds[..=at].rotate_right(1);
        }
        Self {
            kinds,
            // The keys of IPsec live as long as the link.
            reserve: Some(Kind::Fastdp),
            hold_down: Some(PROBATION),
        }
    }
}

/// The output of a tunnel's state machine, of any kind.
pub type MachineOutput = TunnelOutput<TunnelProbe>;

/// The state machine of one tunnel, of any kind.
#[derive(Debug)]
pub enum TunnelStateMachine {
    /// For a sleeve tunnel.
    Sleeve(Box<Sleeve>),
    /// For a fast datapath tunnel.
    Fastdp(Box<Fastdp>),
    /// For a WireGuard tunnel.
    Wireguard(Box<Wireguard>),
    /// For the TCP tunnel.
    Tcp(Box<Tcp>),
}

impl TunnelStateMachine {
    /// Prepares a tunnel; nothing is sent before [`Self::confirm`].
    pub fn prepare(kind: Kind, config: &TunnelConfig) -> Result<Self, Unusable> {
        match kind {
            Kind::Fastdp => Ok(Self::Fastdp(Box::new(Fastdp::new(config.clone())?))),
            Kind::Wireguard => Ok(Self::Wireguard(Box::new(Wireguard::new(config)?))),
            Kind::Sleeve => Ok(Self::Sleeve(Box::new(Sleeve::new(config.clone())))),
            Kind::Tcp => {
                let seed = config.tcp_seed.ok_or(Unusable::Unpaired)?;
                Ok(Self::Tcp(Box::new(Tcp::new(config.clone(), &seed))))
            }
        }
    }

    /// Starts the tunnel's heartbeats and timers. Called after the mesh has accepted the connection, or, for a standby
    /// tunnel, when it is first needed.
    pub fn confirm(&mut self, now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.confirm(now),
            Self::Wireguard(wireguard) => wireguard.prober.confirm(now),
            Self::Fastdp(fastdp) => fastdp.confirm(now),
            Self::Tcp(tcp) => tcp.confirm(),
        }
    }

    /// Serialises the tunnel's state for the next process in a handover.
    pub(crate) fn save_state(&self) -> Writer {
        let mut out = Writer::default();
        match self {
            Self::Sleeve(sleeve) => sleeve.save_state(&mut out),
            Self::Wireguard(wireguard) => wireguard.save_state(&mut out),
            Self::Fastdp(fastdp) => fastdp.save_state(&mut out),
            Self::Tcp(_) => {}
        }
        out
    }

    /// Restores the state from a handover. Called instead of [`Self::confirm`].
    pub(crate) fn resume(&mut self, mut from: Reader<'_>, now: Instant) -> Option<()> {
        match self {
            Self::Sleeve(sleeve) => sleeve.resume(&mut from, now),
            Self::Wireguard(wireguard) => wireguard.resume(&mut from, now),
            Self::Fastdp(fastdp) => fastdp.resume(&mut from, now),
            Self::Tcp(tcp) => {
                tcp.resume(now);
                Some(())
            }
        }
    }

    /// Handles a control message from the peer's state machine.
    pub fn handle_control(&mut self, tag: u8, body: &[u8], now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.handle_control(tag, body, now),
            Self::Wireguard(wireguard) => wireguard.handle_control(tag, body, now),
            Self::Fastdp(fastdp) => fastdp.handle_control(tag, body, now),
            Self::Tcp(tcp) => tcp.handle_control(tag, body, now),
        }
    }

    /// Handles an event from the data plane. Events for other kinds of tunnel are ignored.
    pub fn handle_event(&mut self, event: TunnelEventKind, now: Instant) {
        match (self, event) {
            (Self::Sleeve(sleeve), TunnelEventKind::Sleeve(event)) => {
                sleeve.handle_event(event, now)
            }
            (Self::Fastdp(fastdp), TunnelEventKind::Fastdp(event)) => {
                fastdp.handle_event(event, now)
            }
            (Self::Wireguard(wireguard), TunnelEventKind::Wireguard(event)) => {
                wireguard.prober.handle_event(event, now);
            }
            (Self::Tcp(tcp), TunnelEventKind::Tcp(event)) => tcp.handle_event(event, now),
            (Self::Sleeve(_) | Self::Fastdp(_) | Self::Wireguard(_) | Self::Tcp(_), _) => {}
        }
    }

    /// Records that frames are being sent to the peer, through any tunnel.
    pub fn handle_busy(&mut self, now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.handle_busy(now),
            Self::Wireguard(wireguard) => wireguard.prober.handle_busy(now),
            Self::Fastdp(fastdp) => fastdp.handle_busy(now),
            Self::Tcp(_) => {}
        }
    }

    /// Sends a short probe to check that the peer is reachable, unless another probe is under way or due before
    /// `next_tick`. Returns whether it did.
    pub fn send_liveness_probe(&mut self, next_tick: Instant, now: Instant) -> bool {
        match self {
            Self::Sleeve(sleeve) => sleeve.send_liveness_probe(next_tick, now),
            Self::Wireguard(wireguard) => wireguard.prober.send_liveness_probe(next_tick, now),
            Self::Fastdp(fastdp) => fastdp.send_liveness_probe(now),
            Self::Tcp(tcp) => tcp.send_liveness_probe(now),
        }
    }

    /// Returns the loss probe with this number, unless the peer cannot acknowledge one.
    pub(crate) fn loss_probe(&self, id: u8, is_large: bool) -> Option<TunnelProbe> {
        let test = |sleeve: &Sleeve| SleeveProbe::MtuTest {
            frame_bytes: loss_probe::frame_bytes(id, is_large, sleeve.mtu_bytes()),
        };
        match self {
            Self::Sleeve(sleeve) => Some(TunnelProbe::Sleeve(test(sleeve))),
            Self::Wireguard(wireguard) => Some(TunnelProbe::Wireguard(test(&wireguard.prober))),
            Self::Fastdp(fastdp) => fastdp.loss_probe(id, is_large).map(TunnelProbe::Fastdp),
            Self::Tcp(tcp) => tcp.loss_probe(id).map(TunnelProbe::Tcp),
        }
    }

    /// Returns the number of the loss probe that a control message acknowledges, if it does.
    pub(crate) fn acknowledged_loss_probe(&self, tag: u8, body: &[u8]) -> Option<u8> {
        let by_size = |sleeve: &Sleeve| {
            let size = body.first_chunk().filter(|_| tag == TAG_PMTU_VERIFIED)?;
            let frame_bytes = usize::from(u16::from_be_bytes(*size)) + ETHERNET_HEADER_BYTES;
            loss_probe::id(frame_bytes, sleeve.mtu_bytes())
        };
        match self {
            Self::Sleeve(sleeve) => by_size(sleeve),
            Self::Wireguard(wireguard) => by_size(&wireguard.prober),
            Self::Fastdp(_) => Fastdp::acknowledged_loss_probe(tag, body),
            Self::Tcp(_) => Tcp::acknowledged_loss_probe(tag, body),
        }
    }

    /// Probes the path now because it may be lost. The result is reported as an output.
    pub fn recheck_path(&mut self, now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.recheck_path(now),
            Self::Wireguard(wireguard) => wireguard.prober.recheck_path(now),
            Self::Fastdp(fastdp) => fastdp.recheck_path(now),
            Self::Tcp(_) => {}
        }
    }

    /// Makes the next [`Self::handle_timeout`] probe again instead of giving up. Called after CPU starvation.
    pub fn postpone_failure(&mut self, now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.postpone_failure(now),
            Self::Wireguard(wireguard) => wireguard.prober.postpone_failure(now),
            Self::Fastdp(fastdp) => fastdp.postpone_failure(now),
            Self::Tcp(_) => {}
        }
    }

    /// Sends a probe now, to check on demand whether the tunnel works.
    pub fn probe_now(&mut self, now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.probe_now(now),
            Self::Wireguard(wireguard) => wireguard.prober.probe_now(now),
            Self::Fastdp(fastdp) => fastdp.probe_now(now),
            Self::Tcp(tcp) => tcp.probe_now(now),
        }
    }

    /// Switches to the connection's new keys.
    pub fn rekey(&mut self, protection: &Protection) {
        match self {
            Self::Sleeve(sleeve) => sleeve.rekey(protection.clone()),
            Self::Wireguard(wireguard) => wireguard.prober.rekey(protection.clone()),
            Self::Tcp(tcp) => tcp.rekey(protection.clone()),
            // The keys of IPsec stay.
            Self::Fastdp(_) => {}
        }
    }

    /// Returns when the peer was last heard, and the round-trip time.
    pub fn liveness(&self) -> TunnelLiveness {
        match self {
            Self::Sleeve(sleeve) => sleeve.liveness(),
            Self::Wireguard(wireguard) => wireguard.prober.liveness(),
            Self::Fastdp(fastdp) => fastdp.liveness(),
            Self::Tcp(tcp) => tcp.liveness(),
        }
    }

    /// Returns whether this is the TCP tunnel, which is connected only while all others are blocked.
    pub const fn is_last_resort(&self) -> bool {
        matches!(self, Self::Tcp(_))
    }

    /// Tells the TCP tunnel whether all other tunnels are blocked. Other kinds ignore it.
    pub fn set_needed(&mut self, is_needed: bool, now: Instant) {
        if let Self::Tcp(tcp) = self {
            tcp.set_needed(is_needed, now);
        }
    }

    /// Returns the source address of the peer's datagrams, if this is a sleeve tunnel and the address is known.
    pub fn sleeve_address(&self) -> Option<SocketAddr> {
        match self {
            Self::Sleeve(sleeve) => sleeve.remote_address(),
            Self::Wireguard(_) | Self::Fastdp(_) | Self::Tcp(_) => None,
        }
    }

    /// Returns whether the tunnel gets no acknowledgements once established, and so cannot detect a lost path.
    pub fn lacks_acks(&self) -> bool {
        match self {
            Self::Sleeve(_) | Self::Wireguard(_) | Self::Tcp(_) => false,
            Self::Fastdp(fastdp) => fastdp.lacks_acks(),
        }
    }

    /// Returns the discovered underlay path MTU in bytes, if this kind discovers it.
    pub fn path_mtu_bytes(&self) -> Option<usize> {
        match self {
            Self::Sleeve(sleeve) => sleeve.path_mtu_bytes(),
            Self::Wireguard(wireguard) => wireguard.prober.path_mtu_bytes(),
            Self::Fastdp(_) | Self::Tcp(_) => None,
        }
    }

    /// Returns the size in bytes of the largest underlay IP packet, if this kind has a fixed one.
    pub fn packet_bytes(&self) -> Option<usize> {
        match self {
            Self::Sleeve(_) | Self::Wireguard(_) | Self::Tcp(_) => None,
            Self::Fastdp(fastdp) => Some(fastdp.packet_bytes()),
        }
    }

    /// Runs the timers that have expired.
    pub fn handle_timeout(&mut self, now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.handle_timeout(now),
            Self::Wireguard(wireguard) => wireguard.prober.handle_timeout(now),
            Self::Fastdp(fastdp) => fastdp.handle_timeout(now),
            Self::Tcp(tcp) => tcp.handle_timeout(now),
        }
    }

    /// Returns when to call [`Self::handle_timeout`], and the name of that timer.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        match self {
            Self::Sleeve(sleeve) => sleeve.poll_timeout(),
            Self::Wireguard(wireguard) => wireguard.prober.poll_timeout(),
            Self::Fastdp(fastdp) => fastdp.poll_timeout(),
            Self::Tcp(tcp) => tcp.poll_timeout(),
        }
    }

    /// Returns the next pending output.
    pub fn poll_output(&mut self) -> Option<MachineOutput> {
        match self {
            Self::Sleeve(sleeve) => {
                let output = sleeve.poll_output()?;
                Some(output.map_probe(TunnelProbe::Sleeve))
            }
            Self::Wireguard(wireguard) => {
                let output = wireguard.poll_output()?;
                Some(output.map_probe(TunnelProbe::Wireguard))
            }
            Self::Fastdp(fastdp) => {
                let output = fastdp.poll_output()?;
                Some(output.map_probe(TunnelProbe::Fastdp))
            }
            Self::Tcp(tcp) => Some(tcp.poll_output()?.map_probe(TunnelProbe::Tcp)),
        }
    }

    /// Returns whether the path delivers single datagrams but drops GSO batches.
    pub fn drops_gso_batches(&self) -> bool {
        match self {
            Self::Sleeve(sleeve) => sleeve.drops_gso_batches(),
            Self::Wireguard(wireguard) => wireguard.prober.drops_gso_batches(),
            Self::Fastdp(_) | Self::Tcp(_) => false,
        }
    }

    /// Returns the parameters that the data plane needs for this tunnel.
    pub fn params(&self) -> TunnelParams {
        match self {
            Self::Sleeve(sleeve) => TunnelParams::Sleeve(sleeve.params()),
            Self::Fastdp(fastdp) => TunnelParams::Fastdp(fastdp.params()),
            Self::Wireguard(wireguard) => TunnelParams::Wireguard(wireguard.params()),
            Self::Tcp(tcp) => TunnelParams::Tcp(tcp.params()),
        }
    }
}
