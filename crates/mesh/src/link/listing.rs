//! What each end wants of a link. The greater wish decides, so neither end can take a link away from the other.

use std::time::Instant;

use wire::handshake::Features;
use wire::reach::{Interest, LinkPreference, SPARSE};

/// The wishes for one link, and what came of them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Listing {
    /// What we last told the other end.
    pub(crate) ours: LinkPreference,
    pub(crate) theirs: LinkPreference,
    /// Whether our entry lists the link, which then carries gossip, floods and the frames of others.
    pub(crate) is_listed: bool,
    /// Since when neither end wants it.
    pub(crate) unwanted_since: Option<Instant>,
}

impl Listing {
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

    pub(crate) fn interest(&self) -> Interest {
        self.ours.interest.max(self.theirs.interest)
    }
}
