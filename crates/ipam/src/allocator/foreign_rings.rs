//! Handles peers whose ring is incompatible with ours: it has other seed peers, or covers another allocation range.
//!
//! A ring shows its allocation range. But no ring exists before the first address is needed, and a peer that rejects
//! our ring has none to send. So Weft peers also announce their allocation range to their neighbours
//! ([`Said::Manages`]).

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

    /// Records that a peer's ring is incompatible with ours, and logs that once.
    pub(super) fn refuse_ring(&mut self, teller: PeerName, error: RingError) {
        let text = error.describe(|peer| self.nickname(peer).to_owned());
        // Record only reachable peers, because the record is removed when the peer becomes unreachable.
        if self.mesh.known.contains(&teller) && self.disputes.refuse(teller, error) {
            let peer = teller;
            let teller = self.label(teller);
            self.warn(format_args!(
                "rejected the address ring of {teller}: {text}"
            ));
            // The peer takes no part in our ring, so stop waiting for it to confirm ranges.
            self.disputes.removed(peer);
            self.after_blocking_changed();
        }
    }

    /// Returns the refusal for local requests if a peer selected by `among` has a different allocation range.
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
