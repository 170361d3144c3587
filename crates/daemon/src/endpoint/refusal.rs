//! Adds the remedy from the catalogue of health conditions to a refusal of the allocator.

use ipam::Refusal;
use ipam::refusal::{Dispute, NoRing};
use mesh::FAILURE_DETECTION_MAX;
use report::health::{Condition, Kind};

/// Returns why a request for addresses is not served, and what the operator can do.
pub(super) fn explain(refusal: &Refusal) -> String {
    let with_remedy = |kind| Condition::new(kind, refusal).to_string();
    match refusal {
        Refusal::NameTaken(namesake) | Refusal::NoRing(NoRing::NameTaken(namesake)) => {
            Condition::new(Kind::NameClash, namesake).to_string()
        }
        Refusal::AmbiguousPeer { .. } => with_remedy(Kind::PeerAmbiguous),
        Refusal::PeerInReach(_) => {
            let remedy =
                Kind::PeerReachable.remedy_with(&[("seconds", &FAILURE_DETECTION_MAX.as_secs())]);
            format!("{refusal}; {remedy}")
        }
        Refusal::OtherRange { .. } => with_remedy(Kind::OtherRange),
        Refusal::IsUs(_) => with_remedy(Kind::PeerIsSelf),
        Refusal::Disputed(Dispute::Unconfirmed { former, .. }) => {
            format!(
                "{refusal}; if that host is gone for good, run 'weft rmpeer {}'",
                former.name
            )
        }
        Refusal::NoRing(_)
        | Refusal::Cancelled
        | Refusal::Disabled
        | Refusal::NotSaved(_)
        | Refusal::OutOfRange { .. }
        | Refusal::InUse { .. }
        | Refusal::OwnedHere { .. }
        | Refusal::OwnedElsewhere { .. }
        | Refusal::NothingHeld { .. }
        | Refusal::NotHeld { .. }
        | Refusal::UnknownPeer { .. }
        | Refusal::NotManaged { .. }
        | Refusal::Disputed(_)
        | Refusal::PeersSilent { .. }
        | Refusal::PeersUnreachable { .. }
        | Refusal::Exhausted { .. }
        | Refusal::TooManyWaiting { .. } => refusal.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use wire::{DuplicateEvidence, DuplicatePeer, PeerName};

    use super::*;

    #[test]
    fn refusals_include_a_remedy() {
        let taken = || DuplicatePeer {
            name: PeerName::from_u64(1),
            evidence: DuplicateEvidence::Heard { uid: 2 },
        };
        let advised = "another machine has our peer name 00:00:00:00:00:01: process 0000000000000002; \
             if this host is the copy, run 'weft reset' and set it up again without the setting name, to give it a name of its own; otherwise do that on the other host, and then run 'weft restart' here";
        assert_eq!(explain(&Refusal::NameTaken(taken())), advised);
        assert_eq!(explain(&NoRing::NameTaken(taken()).into()), advised);
        assert_eq!(explain(&Refusal::Cancelled), "cancelled");
        let peer = ipam::refusal::Peer {
            name: PeerName::from_u64(1),
            nickname: "a".to_owned(),
        };
        let advised = "peer 00:00:00:00:00:01 (a) is reachable and may be using its addresses; run 'weft \
             reset' on that host to hand them over, or run 'weft stop' there and try again; a \
             peer that crashed is detected within 65 s, and 'weft rmpeer' waits for \
             that; with --force, addresses in use there may be allocated twice";
        assert_eq!(explain(&Refusal::PeerInReach(peer)), advised);
    }
}
