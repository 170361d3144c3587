//! Tracks whether each end still needs a link in a partial (sparse) mesh. An end's *interest* is one of three levels:
//! none, direct traffic only, or *listed*, which means advertised in the topology. The higher interest decides, so
//! neither end can take a link away from the other.

use std::time::Instant;

use wire::handshake::Features;
use wire::reach::{Interest, LinkPreference, SPARSE};

/// Both ends' preferences for one link, and whether the link is therefore listed in the topology.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Listing {
    /// The preference that we last sent to the other end.
    pub(crate) ours: LinkPreference,
    /// The preference that the other end last sent.
    pub(crate) theirs: LinkPreference,
    /// Whether our topology entry advertises the link. Only then does it carry gossip, broadcasts and frames relayed
    /// for other peers.
    pub(crate) is_listed: bool,
    /// Since when neither end has needed the link.
    pub(crate) unwanted_since: Option<Instant>,
}

impl Listing {
    /// Creates the state from both ends' preferences. The link is listed if either end wants that.
    pub(crate) fn new(ours: LinkPreference, theirs: LinkPreference) -> Self {
        let is_listed = ours.interest.max(theirs.interest) == Interest::Listed;
        Self {
            ours,
            theirs,
            is_listed,
            unwanted_since: None,
        }
    }

    /// Returns the state after a handshake. Only a link between two peers of a sparse mesh begins unlisted.
    pub(crate) fn initial(ours: &Features, theirs: &Features) -> Self {
        let preference = |end: &Features| {
            let is_sparse = end.weft.as_ref().is_some_and(|weft| weft.has(SPARSE));
            LinkPreference {
                interest: if is_sparse {
                    Interest::None
                } else {
                    Interest::Listed
                },
                is_established: false,
            }
        };
        Self::new(preference(ours), preference(theirs))
    }

    /// Returns the stronger of the two ends' interests in the link.
    pub(crate) fn interest(&self) -> Interest {
        self.ours.interest.max(self.theirs.interest)
    }
}
