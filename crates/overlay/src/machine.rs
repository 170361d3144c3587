//! The closed list of control machines: one per kind of tunnel. Everything here only leads on to the
//! machine of the kind; the switch asks this and knows no kind.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use wire::handover::{Reader, Writer};

use crate::fastdp::Fastdp;
use crate::kind::{Kind, ProbeKind, TunnelEventKind, TunnelParams};
use crate::liveness::TunnelLiveness;
use crate::offer::EncryptedPath;
use crate::protection::Protection;
use crate::sleeve::Sleeve;
use crate::tcp::Tcp;
use crate::tunnel::{TunnelConfig, TunnelOutput, Unusable};
use crate::wireguard::Wireguard;

/// For how long an encrypted path that was lost has to work before it carries again.
const PROBATION: Duration = Duration::from_secs(10);

/// How the switch of one connection ranks its tunnels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ranking {
    /// The kinds that are of use to it, the first choice first.
    pub kinds: Vec<Kind>,
    /// The one that is begun only when none before it gets through.
    pub reserve: Option<Kind>,
    /// For how long one that was lost has to work before it is preferred to another that does.
    pub probation: Option<Duration>,
}

impl Ranking {
    /// Of these kinds, which both ends have and announce in this order.
    pub fn new(common: &[Kind], config: &TunnelConfig) -> Self {
        let mut kinds = common.to_vec();
        let Some(paths) = config.paths else {
            kinds.retain(|kind| *kind != Kind::Wireguard);
            return Self {
                kinds,
                reserve: None,
                probation: None,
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
            probation: Some(PROBATION),
        }
    }
}

/// What a machine wants done or known, whichever its kind.
pub type MachineOutput = TunnelOutput<ProbeKind>;

/// The control machine of one tunnel.
#[derive(Debug)]
pub enum TunnelStateMachine {
    /// Of sleeve.
    Sleeve(Box<Sleeve>),
    /// Of the fast datapath.
    Fastdp(Box<Fastdp>),
    /// Of WireGuard.
    Wireguard(Box<Wireguard>),
    /// Of the TCP tunnel.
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

    /// The connection is registered: it starts to work.
    pub fn confirm(&mut self, now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.confirm(now),
            Self::Wireguard(wireguard) => wireguard.prober.confirm(now),
            Self::Fastdp(fastdp) => fastdp.confirm(now),
            Self::Tcp(tcp) => tcp.confirm(),
        }
    }

    /// What it has found out, for the process that goes on with it.
    pub(crate) fn hand_over(&self) -> Writer {
        let mut out = Writer::default();
        match self {
            Self::Sleeve(sleeve) => sleeve.hand_over(&mut out),
            Self::Wireguard(wireguard) => wireguard.hand_over(&mut out),
            Self::Fastdp(fastdp) => fastdp.hand_over(&mut out),
            Self::Tcp(_) => {}
        }
        out
    }

    /// In place of [`Self::confirm`]: it goes on from there.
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

    /// A control message of the other end's machine.
    pub fn handle_control(&mut self, tag: u8, body: &[u8], now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.handle_control(tag, body, now),
            Self::Wireguard(wireguard) => wireguard.handle_control(tag, body, now),
            Self::Fastdp(fastdp) => fastdp.handle_control(tag, body, now),
            Self::Tcp(tcp) => tcp.handle_control(tag, body, now),
        }
    }

    /// News of its lane from the data plane; that of another kind's lane is none of its business.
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

    /// Frames are sent to the peer, by whichever lane.
    pub fn handle_busy(&mut self, now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.handle_busy(now),
            Self::Wireguard(wireguard) => wireguard.prober.handle_busy(now),
            Self::Fastdp(fastdp) => fastdp.handle_busy(now),
            Self::Tcp(_) => {}
        }
    }

    /// Sends a small probe, unless another probe is under way or due before `next_tick`. Returns whether it did.
    pub fn send_small_probe(&mut self, next_tick: Instant, now: Instant) -> bool {
        match self {
            Self::Sleeve(sleeve) => sleeve.send_small_probe(next_tick, now),
            Self::Wireguard(wireguard) => wireguard.prober.send_small_probe(next_tick, now),
            Self::Fastdp(fastdp) => fastdp.send_small_probe(now),
            Self::Tcp(tcp) => tcp.send_small_probe(now),
        }
    }

    /// The path may be lost: tests it now, and reports if it is.
    pub fn suspect(&mut self, now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.suspect(now),
            Self::Wireguard(wireguard) => wireguard.prober.suspect(now),
            Self::Fastdp(fastdp) => fastdp.suspect(now),
            Self::Tcp(_) => {}
        }
    }

    /// The daemon was starved of CPU time: the next [`Self::handle_timeout`] probes again where it would give up.
    pub fn postpone_verdicts(&mut self, now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.postpone_verdicts(now),
            Self::Wireguard(wireguard) => wireguard.prober.postpone_verdicts(now),
            Self::Fastdp(fastdp) => fastdp.postpone_verdicts(now),
            Self::Tcp(_) => {}
        }
    }

    /// Somebody wants to know whether it works now.
    pub fn probe_now(&mut self, now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.probe_now(now),
            Self::Wireguard(wireguard) => wireguard.prober.probe_now(now),
            Self::Fastdp(fastdp) => fastdp.probe_now(now),
            Self::Tcp(tcp) => tcp.probe_now(now),
        }
    }

    /// The connection has other keys.
    pub fn rekey(&mut self, protection: &Protection) {
        match self {
            Self::Sleeve(sleeve) => sleeve.rekey(protection.clone()),
            Self::Wireguard(wireguard) => wireguard.prober.rekey(protection.clone()),
            Self::Tcp(tcp) => tcp.rekey(protection.clone()),
            // The keys of IPsec stay.
            Self::Fastdp(_) => {}
        }
    }

    /// What it knows of the far end's life.
    pub fn liveness(&self) -> TunnelLiveness {
        match self {
            Self::Sleeve(sleeve) => sleeve.liveness(),
            Self::Wireguard(wireguard) => wireguard.prober.liveness(),
            Self::Fastdp(fastdp) => fastdp.liveness(),
            Self::Tcp(tcp) => tcp.liveness(),
        }
    }

    /// Whether it is the last resort, which exists only while all others are blocked.
    pub const fn is_last_resort(&self) -> bool {
        matches!(self, Self::Tcp(_))
    }

    /// Tells the last resort whether all others are blocked.
    pub fn set_needed(&mut self, is_needed: bool, now: Instant) {
        if let Self::Tcp(tcp) = self {
            tcp.set_needed(is_needed, now);
        }
    }

    /// Where the far end's sleeve datagrams come from, if it is sleeve and knows.
    pub fn sleeve_address(&self) -> Option<SocketAddr> {
        match self {
            Self::Sleeve(sleeve) => sleeve.remote_address(),
            Self::Wireguard(_) | Self::Fastdp(_) | Self::Tcp(_) => None,
        }
    }

    /// Whether it cannot tell that a path which worked is lost.
    pub fn lacks_acks(&self) -> bool {
        match self {
            Self::Sleeve(_) | Self::Wireguard(_) | Self::Tcp(_) => false,
            Self::Fastdp(fastdp) => fastdp.lacks_acks(),
        }
    }

    /// The longest IP packet that it found the path to carry, bytes, if it looks for that.
    pub fn path_mtu_bytes(&self) -> Option<usize> {
        match self {
            Self::Sleeve(sleeve) => sleeve.path_mtu_bytes(),
            Self::Wireguard(wireguard) => wireguard.prober.path_mtu_bytes(),
            Self::Fastdp(_) | Self::Tcp(_) => None,
        }
    }

    /// The longest that it sends, bytes, if that is given.
    pub fn packet_bytes(&self) -> Option<usize> {
        match self {
            Self::Sleeve(_) | Self::Wireguard(_) | Self::Tcp(_) => None,
            Self::Fastdp(fastdp) => Some(fastdp.packet_bytes()),
        }
    }

    /// Does what is due.
    pub fn handle_timeout(&mut self, now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.handle_timeout(now),
            Self::Wireguard(wireguard) => wireguard.prober.handle_timeout(now),
            Self::Fastdp(fastdp) => fastdp.handle_timeout(now),
            Self::Tcp(tcp) => tcp.handle_timeout(now),
        }
    }

    /// When [`Self::handle_timeout`] wants to be called, and what for.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        match self {
            Self::Sleeve(sleeve) => sleeve.poll_timeout(),
            Self::Wireguard(wireguard) => wireguard.prober.poll_timeout(),
            Self::Fastdp(fastdp) => fastdp.poll_timeout(),
            Self::Tcp(tcp) => tcp.poll_timeout(),
        }
    }

    /// The next thing to do.
    pub fn poll_output(&mut self) -> Option<MachineOutput> {
        match self {
            Self::Sleeve(sleeve) => {
                let output = sleeve.poll_output()?;
                Some(output.map_probe(ProbeKind::Sleeve))
            }
            Self::Wireguard(wireguard) => {
                let output = wireguard.poll_output()?;
                Some(output.map_probe(ProbeKind::Wireguard))
            }
            Self::Fastdp(fastdp) => {
                let output = fastdp.poll_output()?;
                Some(output.map_probe(ProbeKind::Fastdp))
            }
            Self::Tcp(tcp) => Some(tcp.poll_output()?.map_probe(ProbeKind::Tcp)),
        }
    }

    /// Whether datagrams get through one by one, but not in batches.
    pub fn refuses_batches(&self) -> bool {
        match self {
            Self::Sleeve(sleeve) => sleeve.refuses_batches(),
            Self::Wireguard(wireguard) => wireguard.prober.refuses_batches(),
            Self::Fastdp(_) | Self::Tcp(_) => false,
        }
    }

    /// What the data plane needs to know.
    pub fn params(&self) -> TunnelParams {
        match self {
            Self::Sleeve(sleeve) => TunnelParams::Sleeve(sleeve.params()),
            Self::Fastdp(fastdp) => TunnelParams::Fastdp(fastdp.params()),
            Self::Wireguard(wireguard) => TunnelParams::Wireguard(wireguard.params()),
            Self::Tcp(tcp) => TunnelParams::Tcp(tcp.params()),
        }
    }
}
