//! Decides from the hosts' surveys whether a change is safe, and who is left out of it. It performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::{bail, ensure};
use api::ping::Peer;

use super::protocol::{Pair, Survey};

/// A host that will get the new passphrase.
pub(super) struct Member {
    /// Its ssh destination, or `None` for the host on which the command runs.
    pub(super) destination: Option<String>,
    /// The addresses to which the destination resolves here.
    pub(super) addresses: Vec<IpAddr>,
    pub(super) survey: Survey,
}

impl Member {
    pub(super) fn label(&self) -> &str {
        self.destination.as_deref().unwrap_or("this host")
    }
}

/// What a passphrase change has to do first, and which peers it leaves out.
pub(super) struct Plan {
    /// If an interrupted change has left different primary passphrases: the fingerprint of the one that all hosts take first.
    pub(super) common: Option<String>,
    pub(super) expelled: Option<Peer>,
    /// The addresses at which the members have seen the expelled peer.
    pub(super) expelled_addresses: Vec<IpAddr>,
    /// The connected peers that are neither members nor expelled.
    pub(super) unnamed: Vec<Peer>,
    /// The other peers that the members know of, but do not reach.
    pub(super) absent: Vec<Peer>,
}

impl Plan {
    /// Plans a change to the passphrase with the fingerprint `new`, which locks out the peer that `expelled` names.
    pub(super) fn new(
        members: &[Member],
        new: &String,
        expelled: Option<&str>,
    ) -> anyhow::Result<Self> {
        let mut names = BTreeMap::new();
        for member in members {
            if let Some(other) = names.insert(&member.survey.peer.name, member.label()) {
                bail!(
                    "{other} and {} both say that they are the peer {}: name each host once",
                    member.label(),
                    member.survey.peer
                );
            }
        }

        let by_name = |list: fn(&Survey) -> &Vec<Peer>| {
            let mut peers = BTreeMap::new();
            for peer in members.iter().flat_map(|member| list(&member.survey)) {
                peers.entry(&peer.name).or_insert(peer);
            }
            peers
        };
        let reachable = by_name(|survey| &survey.reachable);
        let mut absent = by_name(|survey| &survey.absent);
        absent.retain(|name, _| !reachable.contains_key(name));

        let known = members
            .iter()
            .map(|member| &member.survey.peer)
            .chain(reachable.values().chain(absent.values()).copied());
        let expelled = expelled.map(|text| find(known, text)).transpose()?;
        let is_expelled = |name: &String| expelled.as_ref().is_some_and(|peer| peer.name == *name);
        let neighbours = members.iter().flat_map(|member| &member.survey.neighbours);
        let expelled_addresses = BTreeSet::from_iter(
            neighbours
                .filter(|(name, _)| is_expelled(name))
                .map(|(_, address)| *address),
        );
        if let Some(expelled) = &expelled {
            refuse_expelled_member(members, expelled, &expelled_addresses)?;
            ensure!(
                !members
                    .iter()
                    .any(|member| member.survey.fingerprints.has(new)),
                "the hosts already have that passphrase, so {expelled} may know it: give another, or leave out --password-file"
            );
        }

        let others = |peers: &BTreeMap<&String, &Peer>| {
            let others = peers
                .values()
                .filter(|peer| !names.contains_key(&peer.name) && !is_expelled(&peer.name));
            others.map(|peer| (*peer).clone()).collect()
        };
        let pairs = Vec::from_iter(members.iter().map(|member| &member.survey.fingerprints));
        let common =
            common(&pairs, new).map_err(|lacking| different_passphrases(members, &lacking))?;
        Ok(Self {
            common,
            unnamed: others(&reachable),
            absent: others(&absent),
            expelled,
            expelled_addresses: expelled_addresses.into_iter().collect(),
        })
    }
}

/// Finds a peer by its name, or else by a nickname that only one has. Peers choose their nicknames.
fn find<'a>(known: impl Iterator<Item = &'a Peer>, text: &str) -> anyhow::Result<Peer> {
    let name = text.parse::<wire::PeerName>().map(|name| name.to_string());
    let matches = known.filter(|peer| {
        name.as_ref()
            .map_or(peer.nickname == text, |name| peer.name == *name)
    });
    let matches = BTreeMap::from_iter(matches.map(|peer| (&peer.name, peer)));

    match Vec::from_iter(matches.into_values())[..] {
        [peer] => Ok(peer.clone()),
        [] => bail!(
            "no peer has the name or nickname {text}: 'weft status peers' and 'weft status ipam' list them; 'weft passphrase change' keeps out one that neither lists"
        ),
        ref several => {
            let several = Vec::from_iter(several.iter().map(ToString::to_string));
            bail!(
                "several peers have that nickname: give the name of one of {}",
                several.join(", ")
            )
        }
    }
}

/// Fails if a member is the expelled peer. That host may lie about its name, so its address counts too.
fn refuse_expelled_member(
    members: &[Member],
    expelled: &Peer,
    addresses: &BTreeSet<IpAddr>,
) -> anyhow::Result<()> {
    for member in members {
        let is_expelled = member.survey.peer.name == expelled.name;
        ensure!(
            !is_expelled || member.destination.is_some(),
            "this host is {expelled}: run the command on a host that stays"
        );
        ensure!(
            !is_expelled
                && !member
                    .addresses
                    .iter()
                    .any(|address| addresses.contains(address)),
            "{} is the expelled peer {expelled}, or has its address: leave it out of the hosts that get the new passphrase",
            member.label()
        );
    }
    Ok(())
}

/// Returns the passphrase that all hosts must make their primary before round 1, if their primaries differ. The error has the
/// positions of the hosts that lack the most common passphrase.
fn common<T: Clone + Ord>(pairs: &[&Pair<T>], new: &T) -> Result<Option<T>, Vec<usize>> {
    let primaries = BTreeSet::from_iter(pairs.iter().map(|pair| &pair.primary));
    let count = |has: &dyn Fn(&Pair<T>) -> bool| pairs.iter().filter(|pair| has(pair)).count();

    // Prefer the passphrase that most hosts have, then the new one, then the one that is the primary on most hosts.
    let rank = |candidate: &&&T| {
        (
            count(&|pair| pair.has(candidate)),
            **candidate == new,
            count(&|pair| pair.primary == ***candidate),
        )
    };
    let Some(best) = primaries
        .iter()
        .max_by_key(rank)
        .filter(|_| primaries.len() > 1)
    else {
        return Ok(None);
    };

    let lacking = Vec::from_iter((0..pairs.len()).filter(|index| !pairs[*index].has(best)));
    if lacking.is_empty() {
        Ok(Some((*best).clone()))
    } else {
        Err(lacking)
    }
}

fn different_passphrases(members: &[Member], lacking: &[usize]) -> anyhow::Error {
    let labels = Vec::from_iter(lacking.iter().map(|index| members[*index].label()));
    anyhow::anyhow!(
        "the passphrase of {} is not that of the other hosts: leave out a host of another network; bring back a host that missed a change with 'weft invite'",
        labels.join(", ")
    )
}

#[cfg(test)]
mod tests;
