//! The closed list of control machines: one per kind of tunnel. Everything here only leads on to the
//! machine of the kind; the switch asks this and knows no kind.

use std::time::Instant;

use crate::fastdp::Fastdp;
use crate::kind::{Kind, Lane, LaneEvent, LaneProbe};
use crate::protection::Protection;
use crate::pulse::Pulse;
use crate::sleeve::Sleeve;
use crate::tunnel::{TunnelConfig, TunnelOutput, Unusable};

/// What a machine wants done or known, whichever its kind.
pub type MachineOutput = TunnelOutput<LaneProbe>;

/// The control machine of one tunnel.
#[derive(Debug)]
pub enum Machine {
    /// Of sleeve.
    Sleeve(Box<Sleeve>),
    /// Of the fast datapath.
    Fastdp(Box<Fastdp>),
}

impl Machine {
    /// Prepares a tunnel; nothing is sent before [`Self::confirm`].
    pub fn prepare(kind: Kind, config: &TunnelConfig) -> Result<Self, Unusable> {
        match kind {
            Kind::Fastdp => Ok(Self::Fastdp(Box::new(Fastdp::new(config.clone())?))),
            Kind::Wireguard => Err(Unusable::NotBuilt),
            Kind::Sleeve => Ok(Self::Sleeve(Box::new(Sleeve::new(config.clone())))),
        }
    }

    /// The connection is registered: it starts to work.
    pub fn confirm(&mut self, now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.confirm(now),
            Self::Fastdp(fastdp) => fastdp.confirm(now),
        }
    }

    /// A control message of the other end's machine.
    pub fn handle_control(&mut self, tag: u8, body: &[u8], now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.handle_control(tag, body, now),
            Self::Fastdp(fastdp) => fastdp.handle_control(tag, body, now),
        }
    }

    /// News of its lane from the data plane; that of another kind's lane is none of its business.
    pub fn handle_event(&mut self, event: LaneEvent, now: Instant) {
        match (self, event) {
            (Self::Sleeve(sleeve), LaneEvent::Sleeve(event)) => sleeve.handle_event(event, now),
            (Self::Fastdp(fastdp), LaneEvent::Fastdp(event)) => fastdp.handle_event(event, now),
            (Self::Sleeve(_), LaneEvent::Fastdp(_)) | (Self::Fastdp(_), LaneEvent::Sleeve(_)) => {}
        }
    }

    /// Frames are sent to the peer, by whichever lane.
    pub fn handle_busy(&mut self, now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.handle_busy(now),
            Self::Fastdp(fastdp) => fastdp.handle_busy(now),
        }
    }

    /// Somebody wants to know whether it works now.
    pub fn test(&mut self, now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.test(now),
            Self::Fastdp(fastdp) => fastdp.test(now),
        }
    }

    /// The connection has other keys.
    pub fn rekey(&mut self, protection: &Protection) {
        match self {
            Self::Sleeve(sleeve) => sleeve.rekey(protection.clone()),
            // It seals only towards originals, whose keys stay.
            Self::Fastdp(_) => {}
        }
    }

    /// What it knows of the far end's life.
    pub fn pulse(&self) -> Pulse {
        match self {
            Self::Sleeve(sleeve) => sleeve.pulse(),
            Self::Fastdp(fastdp) => fastdp.pulse(),
        }
    }

    /// Whether it cannot tell that a path which worked is lost.
    pub fn is_blind(&self) -> bool {
        match self {
            Self::Sleeve(_) => false,
            Self::Fastdp(fastdp) => fastdp.is_blind(),
        }
    }

    /// The longest IP packet that it found the path to carry, bytes, if it looks for that.
    pub fn path_mtu_bytes(&self) -> Option<usize> {
        match self {
            Self::Sleeve(sleeve) => sleeve.path_mtu_bytes(),
            Self::Fastdp(_) => None,
        }
    }

    /// The longest that it sends, bytes, if that is given.
    pub fn packet_bytes(&self) -> Option<usize> {
        match self {
            Self::Sleeve(_) => None,
            Self::Fastdp(fastdp) => Some(fastdp.packet_bytes()),
        }
    }

    /// Does what is due.
    pub fn handle_timeout(&mut self, now: Instant) {
        match self {
            Self::Sleeve(sleeve) => sleeve.handle_timeout(now),
            Self::Fastdp(fastdp) => fastdp.handle_timeout(now),
        }
    }

    /// When [`Self::handle_timeout`] wants to be called, and what for.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        match self {
            Self::Sleeve(sleeve) => sleeve.poll_timeout(),
            Self::Fastdp(fastdp) => fastdp.poll_timeout(),
        }
    }

    /// The next thing to do.
    pub fn poll_output(&mut self) -> Option<MachineOutput> {
        match self {
            Self::Sleeve(sleeve) => {
                let output = sleeve.poll_output()?;
                Some(output.map_probe(LaneProbe::Sleeve))
            }
            Self::Fastdp(fastdp) => {
                let output = fastdp.poll_output()?;
                Some(output.map_probe(LaneProbe::Fastdp))
            }
        }
    }

    /// Whether datagrams get through one by one, but not in batches.
    pub fn refuses_batches(&self) -> bool {
        match self {
            Self::Sleeve(sleeve) => sleeve.refuses_batches(),
            Self::Fastdp(_) => false,
        }
    }

    /// What the data plane needs to know.
    pub fn lane(&self) -> Lane {
        match self {
            Self::Sleeve(sleeve) => Lane::Sleeve(sleeve.lane()),
            Self::Fastdp(fastdp) => Lane::Fastdp(fastdp.lane()),
        }
    }
}
