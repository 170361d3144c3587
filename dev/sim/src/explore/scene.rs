//! Scenes: how a cluster of three begins, what is wished for in it, and what may go wrong.

mod staged;

use ipam::Init;
use ipam::address::Subnet;
use wire::PeerName;

pub use staged::{Cue, Promise, Staging};

/// Peers of a cluster.
pub const PEERS: usize = 3;
/// Everything that is managed.
pub fn universe() -> Subnet {
    "10.0.0.0/29".parse().expect("eight addresses are a subnet")
}
/// Addresses that can be given out.
pub const HOSTS: usize = 6;

/// The name of a peer.
pub const fn name(peer: usize) -> PeerName {
    PeerName::from_u64(0x0200_0000_0a01 + peer as u64)
}

/// The number of a peer.
pub fn number(peer: PeerName) -> usize {
    (peer.to_u64() - name(0).to_u64()) as usize
}

/// What somebody wants of a peer, once.
#[derive(Debug, Clone, Copy)]
pub enum Wish {
    /// Any address, for a container named after the wish.
    Allocate {
        /// Of whom.
        peer: usize,
    },
    /// The address with this number in the universe.
    Claim {
        /// Of whom.
        peer: usize,
        /// Which, 1 to 6.
        host: u32,
    },
    /// That this address stays with the container that has it when the peer starts.
    Keep {
        /// Of whom.
        peer: usize,
        /// Which, 1 to 6.
        host: u32,
    },
    /// That what an earlier wish got is given back.
    Free {
        /// Which wish.
        wish: usize,
    },
    /// That this peer hands over everything and stops.
    Leave {
        /// Who.
        peer: usize,
    },
    /// That this peer burns down. Nobody asks it for that, and it never comes back.
    Perish {
        /// Who.
        peer: usize,
    },
    /// That this peer dies and loses its disk with all it knew.
    Forget {
        /// Who.
        peer: usize,
    },
    /// That this peer vanishes with its disk, as one that is cut off.
    Vanish {
        /// Who.
        peer: usize,
    },
    /// That it is back as it was.
    Return {
        /// Who.
        peer: usize,
    },
    /// That this peer takes what one that is down for good owns.
    TakeOver {
        /// Who takes.
        peer: usize,
        /// Whose.
        of: usize,
    },
}

impl Wish {
    /// Of whom it is asked.
    pub fn peer(self, scene: &Scene) -> usize {
        match self {
            Self::Allocate { peer }
            | Self::Claim { peer, .. }
            | Self::Keep { peer, .. }
            | Self::Leave { peer }
            | Self::Perish { peer }
            | Self::Forget { peer }
            | Self::Vanish { peer }
            | Self::Return { peer }
            | Self::TakeOver { peer, .. } => peer,
            Self::Free { wish } => scene.wishes[wish].peer(scene),
        }
    }
}

/// A cluster and what may happen to it.
#[derive(Debug, Clone)]
pub struct Scene {
    /// For the command line.
    pub name: &'static str,
    /// How the ring comes into being, by peer.
    pub inits: [Init; PEERS],
    /// Whether the peers agree on the first shares before anything else happens.
    pub is_settled: bool,
    /// What is wished for; each wish at any time.
    pub wishes: Vec<Wish>,
    /// So many of the first wishes were granted already, one after the other.
    pub granted: usize,
    /// Who heard nothing of how many of those.
    pub deaf: Option<(usize, usize)>,
    /// Times a peer dies and goes on from its rows.
    pub crashes: u8,
    /// Messages delivered twice.
    pub duplicates: u8,
    /// Times two peers lose sight of each other.
    pub cuts: u8,
    /// Timers of each peer that fire.
    pub timers: u8,
    /// Undelivered gossips kept between two peers; the oldest goes.
    pub gossips: usize,
    /// What it takes to get to one certain rule.
    pub staging: Staging,
}

impl Scene {
    /// All of them.
    pub fn all() -> Vec<Self> {
        let mut all = vec![
            Self::seed(),
            Self::donations(),
            Self::consensus(),
            Self::observers(),
            Self::departure(),
            Self::takeover(),
            Self::amnesia(),
            Self::comeback(),
            Self::rivals(),
            Self::legacy(),
            Self::passed_on(),
            Self::unheard_cut(),
            Self::absentee(),
            Self::latecomer(),
            Self::removal(),
            Self::no_heir(),
        ];
        all.extend(staged::all());
        all
    }

    /// Shares by seed: 0 has half of the universe, 1 and 2 a quarter each.
    fn seed() -> Self {
        Self {
            name: "seed",
            inits: everywhere(Init::Seed((0..PEERS).map(name).collect())),
            is_settled: false,
            wishes: vec![
                Wish::Allocate { peer: 0 },
                Wish::Allocate { peer: 2 },
                Wish::Allocate { peer: 2 },
                Wish::Claim { peer: 1, host: 3 },
                Wish::Free { wish: 1 },
            ],
            granted: 0,
            deaf: None,
            crashes: 1,
            duplicates: 1,
            cuts: 1,
            timers: 1,
            gossips: 2,
            staging: Staging::default(),
        }
    }

    /// One peer owns everything, two want some of it, the same address even.
    fn donations() -> Self {
        Self {
            name: "donations",
            inits: everywhere(Init::Seed(vec![name(0)])),
            is_settled: true,
            wishes: vec![
                Wish::Allocate { peer: 1 },
                Wish::Claim { peer: 1, host: 3 },
                Wish::Claim { peer: 2, host: 3 },
                Wish::Allocate { peer: 0 },
                Wish::Free { wish: 1 },
            ],
            granted: 0,
            deaf: None,
            crashes: 1,
            duplicates: 1,
            cuts: 1,
            timers: 1,
            gossips: 2,
            staging: Staging::default(),
        }
    }

    /// Three elect.
    fn consensus() -> Self {
        Self {
            name: "consensus",
            inits: everywhere(Init::Consensus(Some(PEERS))),
            is_settled: false,
            wishes: vec![
                Wish::Allocate { peer: 0 },
                Wish::Allocate { peer: 1 },
                Wish::Claim { peer: 2, host: 2 },
            ],
            granted: 0,
            deaf: None,
            crashes: 2,
            duplicates: 1,
            cuts: 1,
            timers: 2,
            gossips: 2,
            staging: Staging::default(),
        }
    }

    /// One elects alone, two wait for what comes of it.
    fn observers() -> Self {
        Self {
            name: "observers",
            inits: [Init::Consensus(Some(1)), Init::Observer, Init::Observer],
            is_settled: false,
            wishes: vec![
                Wish::Allocate { peer: 1 },
                Wish::Claim { peer: 2, host: 2 },
                Wish::Allocate { peer: 0 },
            ],
            granted: 0,
            deaf: None,
            crashes: 1,
            duplicates: 1,
            cuts: 1,
            timers: 1,
            gossips: 2,
            staging: Staging::default(),
        }
    }

    /// One hands everything over and goes.
    fn departure() -> Self {
        Self {
            name: "departure",
            inits: everywhere(Init::Seed((0..PEERS).map(name).collect())),
            is_settled: true,
            wishes: vec![
                Wish::Allocate { peer: 0 },
                Wish::Claim { peer: 1, host: 4 },
                Wish::Free { wish: 1 },
                Wish::Leave { peer: 0 },
                Wish::Allocate { peer: 2 },
            ],
            granted: 0,
            deaf: None,
            crashes: 1,
            duplicates: 1,
            cuts: 0,
            timers: 1,
            gossips: 2,
            staging: Staging::default(),
        }
    }

    /// One burns down, another takes what it had.
    fn takeover() -> Self {
        Self {
            name: "takeover",
            inits: everywhere(Init::Seed((0..PEERS).map(name).collect())),
            is_settled: true,
            wishes: vec![
                Wish::Allocate { peer: 0 },
                Wish::Allocate { peer: 2 },
                Wish::Allocate { peer: 2 },
                Wish::Perish { peer: 0 },
                Wish::TakeOver { peer: 1, of: 0 },
                Wish::Claim { peer: 2, host: 3 },
            ],
            granted: 0,
            deaf: None,
            crashes: 1,
            duplicates: 1,
            cuts: 0,
            timers: 1,
            gossips: 2,
            staging: Staging::default(),
        }
    }

    /// One gives space away, loses its disk, and learns from others what it had: some of them may know better.
    fn amnesia() -> Self {
        Self {
            name: "amnesia",
            inits: [
                // It would divide everything once more.
                Init::Observer,
                Init::Seed(vec![name(0)]),
                Init::Seed(vec![name(0)]),
            ],
            is_settled: true,
            wishes: vec![
                Wish::Allocate { peer: 1 },
                Wish::Forget { peer: 0 },
                Wish::Allocate { peer: 0 },
                Wish::Claim { peer: 2, host: 3 },
            ],
            granted: 0,
            deaf: None,
            crashes: 0,
            duplicates: 1,
            cuts: 0,
            timers: 2,
            gossips: 2,
            staging: Staging::default(),
        }
    }

    /// One that was only cut off comes back after somebody took over what it had, and passed some of it on.
    fn comeback() -> Self {
        Self {
            name: "comeback",
            inits: everywhere(Init::Seed((0..PEERS).map(name).collect())),
            is_settled: true,
            wishes: vec![
                Wish::Allocate { peer: 0 },
                Wish::Vanish { peer: 0 },
                Wish::TakeOver { peer: 1, of: 0 },
                Wish::Return { peer: 0 },
                Wish::Claim { peer: 2, host: 3 },
                Wish::Allocate { peer: 1 },
                Wish::Allocate { peer: 1 },
            ],
            granted: 2,
            deaf: None,
            crashes: 1,
            duplicates: 0,
            cuts: 0,
            timers: 1,
            gossips: 2,
            staging: Staging::default(),
        }
    }

    /// Two take over the same one: the second may not have heard of the first.
    fn rivals() -> Self {
        Self {
            name: "rivals",
            inits: everywhere(Init::Seed((0..PEERS).map(name).collect())),
            is_settled: true,
            wishes: vec![
                Wish::Vanish { peer: 0 },
                Wish::TakeOver { peer: 1, of: 0 },
                Wish::TakeOver { peer: 2, of: 0 },
                Wish::Allocate { peer: 1 },
                Wish::Allocate { peer: 2 },
                Wish::Claim { peer: 2, host: 3 },
            ],
            granted: 1,
            deaf: None,
            crashes: 1,
            duplicates: 1,
            cuts: 0,
            timers: 1,
            gossips: 2,
            staging: Staging::default(),
        }
    }

    /// One that was taken over comes back, and leaves everything to an heir before it hears of that.
    fn legacy() -> Self {
        Self {
            name: "legacy",
            inits: everywhere(Init::Seed((0..PEERS).map(name).collect())),
            is_settled: true,
            wishes: vec![
                Wish::Vanish { peer: 0 },
                Wish::TakeOver { peer: 1, of: 0 },
                Wish::Return { peer: 0 },
                Wish::Leave { peer: 0 },
                Wish::Allocate { peer: 1 },
                Wish::Allocate { peer: 2 },
            ],
            granted: 1,
            deaf: None,
            crashes: 0,
            duplicates: 0,
            cuts: 0,
            timers: 1,
            gossips: 2,
            staging: Staging::default(),
        }
    }

    /// Part of what was taken over is a third one's by the time its first owner comes back.
    fn passed_on() -> Self {
        Self {
            name: "passed-on",
            wishes: vec![
                Wish::Vanish { peer: 0 },
                Wish::TakeOver { peer: 1, of: 0 },
                Wish::Claim { peer: 2, host: 3 },
                Wish::Return { peer: 0 },
                Wish::Allocate { peer: 1 },
                Wish::Claim { peer: 1, host: 3 },
            ],
            granted: 3,
            ..Self::comeback()
        }
    }

    /// Peer 0 gave an address to 2, which is away, and `then` happened. Peer 1 has not heard of the gift.
    fn after_unheard_gift(name: &'static str, then: &[Wish], open: &[Wish]) -> Self {
        let gift = [Wish::Claim { peer: 2, host: 3 }, Wish::Vanish { peer: 2 }];
        let mut scene = Self {
            name,
            wishes: [&gift, then, open].concat(),
            granted: gift.len() + then.len(),
            deaf: Some((1, gift.len())),
            ..Self::comeback()
        };
        // With an empty disk it would divide everything once more.
        scene.inits[0] = Init::Observer;
        scene
    }

    /// The giver is taken over, and the receiver comes back.
    fn unheard_cut() -> Self {
        let then = [Wish::Perish { peer: 0 }, Wish::TakeOver { peer: 1, of: 0 }];
        let open = [Wish::Return { peer: 2 }, Wish::Claim { peer: 1, host: 1 }];
        Self::after_unheard_gift("unheard-cut", &then, &open)
    }

    /// The giver loses its disk, and is asked for the very address before the receiver is back.
    fn absentee() -> Self {
        let open = [
            Wish::Claim { peer: 0, host: 3 },
            Wish::Allocate { peer: 0 },
            Wish::Return { peer: 2 },
        ];
        Self::after_unheard_gift("absentee", &[Wish::Forget { peer: 0 }], &open)
    }

    /// The same, but the receiver may be back before or after any word that the giver hears.
    fn latecomer() -> Self {
        let open = [
            Wish::Forget { peer: 0 },
            Wish::Claim { peer: 0, host: 3 },
            Wish::Return { peer: 2 },
        ];
        Self::after_unheard_gift("latecomer", &[], &open)
    }

    /// The receiver never comes back, and its removal ends the wait.
    fn removal() -> Self {
        let open = [
            Wish::Claim { peer: 0, host: 3 },
            Wish::TakeOver { peer: 1, of: 2 },
        ];
        Self::after_unheard_gift("removal", &[Wish::Forget { peer: 0 }], &open)
    }

    /// The giver leaves while it waits.
    fn no_heir() -> Self {
        let then = [
            Wish::Forget { peer: 0 },
            Wish::Leave { peer: 0 },
            Wish::Perish { peer: 0 },
        ];
        let open = [Wish::Claim { peer: 1, host: 3 }, Wish::Return { peer: 2 }];
        Self::after_unheard_gift("no-heir", &then, &open)
    }
}

fn everywhere(init: Init) -> [Init; PEERS] {
    std::array::from_fn(|_| init.clone())
}
