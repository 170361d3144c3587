//! The texts of a passphrase change: its plan, and what is left for the operator to do.

use std::fmt::Write;

use wire::Cidr;

use super::Missed;
use super::plan::{Member, Plan};
use crate::base::argv0::CalledAs;
use crate::lifecycle::init::copy_passphrase;

/// How many hosts a host that returns is told to connect to.
const PEERS_SHOWN: usize = 3;

pub(super) fn hosts(count: usize) -> String {
    format!("{count} host{}", if count == 1 { "" } else { "s" })
}

pub(super) fn plan(members: &[Member], plan: &Plan, missed: &[Missed]) -> String {
    let mut text = format!("The new passphrase goes to {}:\n", hosts(members.len()));
    let width = members
        .iter()
        .map(|member| member.label().len())
        .max()
        .unwrap_or(0);
    for member in members {
        let _ = writeln!(
            text,
            "  {:width$}  peer {}",
            member.label(),
            member.survey.peer
        );
    }

    if let Some(expelled) = &plan.expelled {
        let _ = writeln!(
            text,
            "The peer {expelled} is locked out, and its addresses are taken back."
        );
    }
    if !missed.is_empty() {
        text.push_str("These hosts do not get it, and cannot connect until you give it to them:\n");
        text.push_str(&list(missed));
    }
    text
}

fn list(missed: &[Missed]) -> String {
    let lines = missed
        .iter()
        .map(|missed| ["  ", &missed.host, ": ", &missed.reason, "\n"].concat());
    lines.collect()
}

/// Says how to give the new passphrase to the hosts that did not get it: by a command for scripts, and in words.
pub(super) fn remedy(
    program: CalledAs,
    members: &[Member],
    plan: &Plan,
    missed: &[Missed],
) -> Option<(String, String)> {
    let source = members
        .iter()
        .find(|member| member.destination.is_some())
        .or_else(|| members.first())?;
    let host = source
        .destination
        .as_ref()
        .unwrap_or(&source.survey.peer.nickname);

    // The hosts that were left out may be connected to each other, or to the expelled one.
    let mut command = copy_passphrase(program, host, &source.survey.file) + " --force";
    if plan.expelled.is_some() {
        // The expelled host may be their only configured peer.
        let seen = || members.iter().flat_map(|member| &member.survey.neighbours);
        let addresses = members
            .iter()
            .filter_map(|member| seen().find(|(name, _)| *name == member.survey.peer.name));
        let addresses = Vec::from_iter(
            addresses
                .take(PEERS_SHOWN)
                .map(|(_, address)| format!(" {address}")),
        );
        command += &if addresses.is_empty() {
            " ADDRESS_OF_A_REMAINING_HOST".to_owned()
        } else {
            addresses.concat()
        };
    }

    let text = format!(
        "These hosts do not have it:\n{}To let one of them back in, run '{program} invite' on a host that has it.\n",
        list(missed)
    );
    (!missed.is_empty()).then_some((command, text))
}

/// Warns of the hosts that still accept unencrypted traffic from the expelled peer's address.
pub(super) fn trusted(members: &[Member], plan: &Plan) -> Option<String> {
    let has_expelled = |subnet: &String| {
        subnet.parse::<Cidr>().is_ok_and(|subnet| {
            plan.expelled_addresses
                .iter()
                .any(|address| subnet.contains(*address))
        })
    };
    let trusting = members
        .iter()
        .filter(|member| member.survey.trusted_subnets.iter().any(has_expelled));
    let trusting = Vec::from_iter(trusting.map(Member::label));
    (!trusting.is_empty()).then(|| {
        format!("the expelled host is in the trusted-subnets of {}, where traffic is not encrypted: change that setting, and restart Weft there", trusting.join(", "))
    })
}
