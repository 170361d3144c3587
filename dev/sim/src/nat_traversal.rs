//! The state of what crosses between sites besides links: NAT mappings, simultaneous opens and TCP tunnels.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use overlay::tunnel::Token;
use wire::LinkId;

use crate::nat::Mappings;

/// A link of one run of a site.
pub(crate) type Place = (usize, u32, LinkId);

/// All of it.
#[derive(Default)]
pub(crate) struct Crossings {
    pub(crate) udp: Mappings,
    pub(crate) tcp: Mappings,
    /// Simultaneous opens that wait for their counterpart, by their public source and destination.
    pub(crate) punches: BTreeMap<(SocketAddr, SocketAddr), Punch>,
    pub(crate) tokens: BTreeMap<Place, Token>,
    /// The other end of each end of a TCP tunnel.
    pub(crate) tunnels: BTreeMap<Place, Place>,
}

/// One half of a simultaneous open.
#[derive(Clone, Copy)]
pub(crate) struct Punch {
    pub(crate) site: usize,
    pub(crate) run: u32,
    pub(crate) link: Option<LinkId>,
    pub(crate) local: SocketAddr,
    pub(crate) public: SocketAddr,
    pub(crate) until: Duration,
}
