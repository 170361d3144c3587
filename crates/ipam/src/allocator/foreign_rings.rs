//! Peers of the mesh whose ring is none of ours: it was divided among others, or is of another range.
//!
//! A ring tells its range, but there is none before somebody needs an address, and who refuses ours has
//! none to tell. So Wefts also say what they manage to their neighbours ([`Said::Manages`]).

use wire::{PeerName, Range};

use super::Ipam;
use super::ranges::Said;
use crate::Refusal;
use crate::ring::RingError;

impl Ipam {
    /// What we say periodically, and to new neighbours, on [`crate::WEFT_CHANNEL`].
    pub fn weft_state(&self) -> Vec<u8> {
        Said::Manages(self.config.universe.range()).encode()
    }

    /// A Weft peer says which range it manages.
    pub(super) fn hear_range(&mut self, teller: PeerName, received: Range) {
        let is_known = self.mesh.known.contains(&teller);
        self.weave_conflicts.note_weft_peer(teller, is_known);
        if let Err(error) = self.check_range(teller, received) {
            self.refuse_ring(teller, error);
        }
    }

    /// Fails if a peer manages another range than ours.
    pub(super) fn check_range(
        &mut self,
        teller: PeerName,
        received: Range,
    ) -> Result<(), RingError> {
        let ours = self.config.universe.range();
        if received != ours {
            return Err(RingError::DifferentRange { received, ours });
        }
        self.disputes.same_range(teller);
        Ok(())
    }

    /// The ring of a peer is none of ours. Said once.
    pub(super) fn refuse_ring(&mut self, teller: PeerName, error: RingError) {
        let text = error.describe(|peer| self.nickname(peer).to_owned());
        // What is kept of a peer goes when it goes.
        if self.mesh.known.contains(&teller) && self.disputes.refuse(teller, error) {
            let peer = teller;
            let teller = self.label(teller);
            self.warn(format_args!(
                "rejected the address ring of {teller}: {text}"
            ));
            // It has no part in ours, so nobody awaits its word.
            self.disputes.removed(peer);
            self.after_blocking_changed();
        }
    }

    /// Why nobody here is served, if it is because one of these peers manages another range.
    pub(super) fn other_range(&self, among: impl Fn(PeerName) -> bool) -> Option<Refusal> {
        let mut refused = self.disputes.refused().iter();
        refused.find_map(|(&peer, error)| {
            let RingError::DifferentRange { received, ours } = *error else {
                return None;
            };
            among(peer).then(|| Refusal::OtherRange {
                peer: self.mention(peer),
                received,
                ours,
            })
        })
    }
}
