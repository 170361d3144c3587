//! What can be asked of an allocator, and the type of each answer (docs/protocol/ipam.md 5).
//!
//! Each request is a type that knows its answer ([`Ask`]). [`Request`] and [`Answer`] are the closed
//! lists of them, in which they travel through a node.

use std::net::Ipv4Addr;
use std::time::Duration;

use wire::Ipv4Cidr;

use crate::address::Subnet;
use crate::refusal::Refusal;
use crate::tenant::{Recall, Remember, Tenancy};

/// Identifier of callers that do not say who they are: an address is then kept under its own text.
pub const ANONYMOUS: &str = "_";
/// How long a request waits before it is told why it is not served: so that it knows within 5 s.
pub const PATIENCE: Duration = Duration::from_millis(4_500);

/// Correlates a request with its answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Whether a request that cannot be served now is answered with the reason or kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitPolicy {
    /// Answered within [`PATIENCE`].
    Short,
    /// Like `Short`, and also served from this peer's own ranges while the state cannot be written. A restart then forgets the
    /// address, so the caller must find it on its interface, and [`Keep`] it before anything is allocated or donated.
    ShortEvenUnsaved,
    /// Kept until it can be served or is cancelled.
    Forever,
}

/// How a request ended: with its answer, or refused.
pub type Outcome = Result<Answer, Refusal>;

/// A request that knows the type of its answer.
pub trait Ask {
    /// What it is answered by, unless it is refused.
    type Answer;

    /// Wraps the request in [`Request`].
    fn request(self) -> Request;

    /// Unwraps the answer. Returns `None` if it belongs to another kind of request.
    fn read(answer: Answer) -> Option<Self::Answer>;
}

/// Complete when a ring exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Prime(pub WaitPolicy);

/// Which of the free addresses is allocated. In any order, those that are [remembered](Remember) for others come last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// The lowest, as in Weave Net.
    Lowest,
    /// A high one, but not the highest. Users take their fixed addresses from either end of a subnet.
    High,
    /// The one that has been free longest.
    LongestFree {
        /// The address that the requester had before. It comes first, even if a dead container still holds it.
        former: Option<Ipv4Addr>,
        /// An address that must not be chosen, such as that of a gateway that the allocator does not know.
        except: Option<Ipv4Addr>,
    },
}

/// Allocate any free address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Allocate {
    /// For whom.
    pub ident: String,
    /// Where; `None` is the default subnet.
    pub subnet: Option<Subnet>,
    /// Which one.
    pub order: Order,
    /// Whether `ident` is a container whose death frees the address.
    pub is_container: bool,
    /// How long to wait.
    pub wait: WaitPolicy,
}

/// Take exactly this address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// For whom.
    pub ident: String,
    /// The address and its prefix.
    pub cidr: Ipv4Cidr,
    /// Whether `ident` is a container whose death frees the address.
    pub is_container: bool,
    /// Answer at once with success while there is no ring, and keep trying.
    pub no_error_on_unknown: bool,
    /// How long to wait.
    pub wait: WaitPolicy,
}

/// Note that somebody on this host has an address already, whoever owns it: it is given to nobody else here, and its
/// owner is asked for it for as long as it is in use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keep {
    /// Who has it.
    pub ident: String,
    /// The address and its prefix.
    pub cidr: Ipv4Cidr,
    /// Whether `ident` is a container whose death frees the address.
    pub is_container: bool,
}

/// What somebody holds in a subnet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lookup {
    /// Who.
    pub ident: String,
    /// Where; `None` is the default subnet.
    pub subnet: Option<Subnet>,
}

/// Lists all identifiers with their addresses, including addresses in ranges that another peer now owns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct List;

/// Give one address back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Free {
    /// Who held it.
    pub ident: String,
    /// The address.
    pub address: Ipv4Addr,
}

/// Give everything back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delete {
    /// Who held it.
    pub ident: String,
}

/// Hand all our ranges to a successor and serve nobody any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leave;

/// Creates the ring with this peer as its only owner, unless there is one. The caller has made sure that no other peer does so.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seed;

/// Take the ranges of a peer that is gone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TakeOver {
    /// Nickname or name, as typed.
    pub peer: String,
    /// Take the ranges even if the peer is reachable. Addresses that it uses may then be allocated a second time.
    pub is_forced: bool,
}

/// Any request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// See [`Prime`].
    Prime(WaitPolicy),
    /// See [`Allocate`].
    Allocate(Allocate),
    /// See [`Claim`].
    Claim(Claim),
    /// See [`Keep`].
    Keep(Keep),
    /// See [`Lookup`].
    Lookup(Lookup),
    /// See [`List`].
    List,
    /// See [`Free`].
    Free(Free),
    /// See [`Delete`].
    Delete(Delete),
    /// See [`Leave`].
    Leave,
    /// See [`TakeOver`].
    TakeOver(TakeOver),
    /// See [`Seed`].
    Seed,
    /// See [`Recall`].
    Recall(Recall),
    /// See [`Remember`].
    Remember(Remember),
}

/// Any answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// Nothing to say.
    Done,
    /// The address given out, with the prefix length of the subnet asked for.
    Address(Ipv4Cidr),
    /// Answer to [`Lookup`].
    Addresses(Vec<Ipv4Cidr>),
    /// Answer to [`List`], by identifier.
    List(Vec<Holding>),
    /// Answer to [`TakeOver`]: how many addresses were gained.
    TakenOver(u64),
    /// Answer to [`Recall`].
    Tenancies(Vec<Tenancy>),
}

/// What one identifier holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holding {
    /// Container id, `weave:expose`, or the address itself for anonymous callers.
    pub ident: String,
    /// Whether its death frees the addresses.
    pub is_container: bool,
    /// Its addresses.
    pub cidrs: Vec<Ipv4Cidr>,
}

impl Answer {
    fn done(self) -> Option<()> {
        (self == Self::Done).then_some(())
    }
}

impl Ask for Prime {
    type Answer = ();

    fn request(self) -> Request {
        Request::Prime(self.0)
    }

    fn read(answer: Answer) -> Option<()> {
        answer.done()
    }
}

impl Ask for Allocate {
    type Answer = Ipv4Cidr;

    fn request(self) -> Request {
        Request::Allocate(self)
    }

    fn read(answer: Answer) -> Option<Ipv4Cidr> {
        if let Answer::Address(cidr) = answer {
            Some(cidr)
        } else {
            None
        }
    }
}

impl Ask for Claim {
    type Answer = ();

    fn request(self) -> Request {
        Request::Claim(self)
    }

    fn read(answer: Answer) -> Option<()> {
        answer.done()
    }
}

impl Ask for Keep {
    type Answer = ();

    fn request(self) -> Request {
        Request::Keep(self)
    }

    fn read(answer: Answer) -> Option<()> {
        answer.done()
    }
}

impl Ask for Lookup {
    type Answer = Vec<Ipv4Cidr>;

    fn request(self) -> Request {
        Request::Lookup(self)
    }

    fn read(answer: Answer) -> Option<Vec<Ipv4Cidr>> {
        if let Answer::Addresses(cidrs) = answer {
            Some(cidrs)
        } else {
            None
        }
    }
}

impl Ask for List {
    type Answer = Vec<Holding>;

    fn request(self) -> Request {
        Request::List
    }

    fn read(answer: Answer) -> Option<Vec<Holding>> {
        if let Answer::List(holdings) = answer {
            Some(holdings)
        } else {
            None
        }
    }
}

impl Ask for Free {
    type Answer = ();

    fn request(self) -> Request {
        Request::Free(self)
    }

    fn read(answer: Answer) -> Option<()> {
        answer.done()
    }
}

impl Ask for Delete {
    type Answer = ();

    fn request(self) -> Request {
        Request::Delete(self)
    }

    fn read(answer: Answer) -> Option<()> {
        answer.done()
    }
}

impl Ask for Leave {
    type Answer = ();

    fn request(self) -> Request {
        Request::Leave
    }

    fn read(answer: Answer) -> Option<()> {
        answer.done()
    }
}

impl Ask for Seed {
    type Answer = ();

    fn request(self) -> Request {
        Request::Seed
    }

    fn read(answer: Answer) -> Option<()> {
        answer.done()
    }
}

impl Ask for TakeOver {
    type Answer = u64;

    fn request(self) -> Request {
        Request::TakeOver(self)
    }

    fn read(answer: Answer) -> Option<u64> {
        if let Answer::TakenOver(count) = answer {
            Some(count)
        } else {
            None
        }
    }
}

impl Ask for Recall {
    type Answer = Vec<Tenancy>;

    fn request(self) -> Request {
        Request::Recall(self)
    }

    fn read(answer: Answer) -> Option<Vec<Tenancy>> {
        if let Answer::Tenancies(tenancies) = answer {
            Some(tenancies)
        } else {
            None
        }
    }
}

impl Ask for Remember {
    type Answer = ();

    fn request(self) -> Request {
        Request::Remember(self)
    }

    fn read(answer: Answer) -> Option<()> {
        answer.done()
    }
}
