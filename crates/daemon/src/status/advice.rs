//! What an operator can do about a condition, in words of the command line.
//!
//! The cores say what is so; verbs and flags are named here and in the HTTP routes only.

use std::io;

use ipam::Refusal;
use ipam::refusal::NoRing;
use ipam::rows::RestoreError;
use ipam::status::Phase;
use mesh::DEATH_KNOWN_MAX;
use node::NodeStatus;
use wire::Namesake;

/// Why a request for addresses is not served.
pub(crate) fn refusal(refusal: &Refusal) -> String {
    match refusal {
        Refusal::NameTaken(namesake) | Refusal::NoRing(NoRing::NameTaken(namesake)) => {
            name_taken(namesake)
        }
        Refusal::AmbiguousPeer { .. } => {
            format!("{refusal}; use the peer name instead of the nickname")
        }
        Refusal::PeerInReach(_) => format!(
            "{refusal}; run 'weft reset' on that host to hand them over, or run 'weft stop' \
             there and try again; a peer that crashed is detected within {} s; with --force, \
             addresses in use there may be allocated twice",
            DEATH_KNOWN_MAX.as_secs()
        ),
        Refusal::OtherRange { .. } => {
            format!("{refusal}; launch all peers with the same --ipalloc-range")
        }
        Refusal::IsUs(_) => {
            format!("{refusal}; use 'weft reset' to hand its addresses to another peer")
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

/// Another machine has our name.
pub(crate) fn name_taken(namesake: &Namesake) -> String {
    format!(
        "{namesake}; launch one of the two hosts with a different --name, or reset it if it is a clone"
    )
}

/// How far address allocation is: the line of the original.
pub(crate) fn phase(phase: Phase) -> String {
    match phase {
        Phase::OwnersUnreachable => format!("{phase} - use 'rmpeer' if they are dead"),
        Phase::Idle
        | Phase::Priming
        | Phase::AwaitingConsensus { .. }
        | Phase::AwaitingSpace
        | Phase::Ready => phase.to_string(),
    }
}

/// Why requests for addresses wait, if they have a reason to.
pub(crate) fn hindrance(status: &NodeStatus) -> Option<String> {
    let ipam = status.ipam.as_ref()?;
    match (&status.namesake, ipam.phase) {
        (Some(namesake), _) => Some(name_taken(namesake)),
        (None, Phase::Idle | Phase::Ready) => {
            let (_, address) = ipam.pending_claims.first()?;
            Some(format!("waiting for the owner of {address}"))
        }
        (None, other) => Some(phase(other)),
    }
}

/// The stored rows of address allocation cannot be used.
pub(crate) fn damaged(error: &RestoreError) -> String {
    format!("{error}; 'weft reset' discards the stored data")
}

/// Why a socket was not bound: if somebody else has its port, what to do; else the error as it is.
pub(crate) fn unbound(error: impl Into<anyhow::Error>, port: u16, remedy: &str) -> anyhow::Error {
    let error = error.into();
    let mut causes = error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<io::Error>());
    if port == 0 || !causes.any(|cause| cause.kind() == io::ErrorKind::AddrInUse) {
        return error;
    }
    anyhow::anyhow!(
        "port {port} is in use; stop the process that uses it (see 'ss -tulpn sport = :{port}'), \
         or launch with {remedy}"
    )
}

/// The same for the port of links and of sleeve.
pub(crate) fn mesh_unbound(error: impl Into<anyhow::Error>, port: u16) -> anyhow::Error {
    unbound(error, port, "another --port, the same on all hosts")
}

/// The same for the address of HTTP `control`, `status` or `metrics` requests.
pub(crate) fn http_unbound(error: io::Error, what: &str, address: &str) -> anyhow::Error {
    let flag = if what == "control" { "http" } else { what };
    let port = address
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse().ok());
    unbound(error, port.unwrap_or(0), &format!("another --{flag}-addr")).context(format!(
        "unable to listen for HTTP {what} requests on {address}"
    ))
}

#[cfg(test)]
mod tests {
    use wire::{PeerName, Trace};

    use super::*;

    #[test]
    fn conditions_come_with_what_to_do_about_them() {
        let taken = || Namesake {
            name: PeerName::from_u64(1),
            trace: Trace::Heard { uid: 2 },
        };
        let advised = "another machine has our peer name 00:00:00:00:00:01: process 0000000000000002; \
             launch one of the two hosts with a different --name, or reset it if it is a clone";
        assert_eq!(refusal(&Refusal::NameTaken(taken())), advised);
        assert_eq!(refusal(&NoRing::NameTaken(taken()).into()), advised);
        assert_eq!(refusal(&Refusal::Cancelled), "cancelled");
        let peer = ipam::refusal::Peer {
            name: PeerName::from_u64(1),
            nickname: "a".to_owned(),
        };
        let advised = "peer 00:00:00:00:00:01 (a) is reachable and may be using its addresses; run 'weft \
             reset' on that host to hand them over, or run 'weft stop' there and try again; a \
             peer that crashed is detected within 65 s; with --force, addresses in use there may \
             be allocated twice";
        assert_eq!(refusal(&Refusal::PeerInReach(peer)), advised);
        assert_eq!(
            phase(Phase::OwnersUnreachable),
            "all IP ranges owned by unreachable peers - use 'rmpeer' if they are dead"
        );
        assert_eq!(phase(Phase::Ready), "ready");
        let error = RestoreError {
            row: "ipam/ring".to_owned(),
            reason: "no JSON".to_owned(),
        };
        assert_eq!(
            damaged(&error),
            "stored address data is damaged: row ipam/ring: no JSON; 'weft reset' discards the \
             stored data"
        );
    }
}
