//! Ranges of peers that are gone for good, taken back by vote (`--reclaim-after`).
//!
//! An owner that has been unreachable for the configured time is a *victim*. The reachable peer with the lowest name
//! starts a ballot on the *successor*, the peer that gets the victim's ranges. There is one Paxos decree per victim. A
//! peer promises and accepts only if the victim has been unreachable for that long in its own view too, not counting
//! time in which it was partitioned itself. It stores its vote before it sends it. A ballot succeeds when **every**
//! reachable peer has voted yes, and those peers are a majority of the members: the peers that owned a range or had
//! recently been reachable when the victim disappeared. So two partitions that count the same members never both
//! decide. And nothing is decided while a peer that does not vote, such as a Weave Net peer, is reachable. The
//! successor then does what `rmpeer` does.
//!
//! A victim may be partitioned rather than dead. No vote can tell which addresses its containers still use.

mod message;
mod unreachable_owners;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tracing::{debug, info};
use wire::PeerName;

use super::Ipam;
use super::ranges::Notice;
use crate::IpamOutput;
use message::{Ballot, Body, Message};
pub(super) use unreachable_owners::Victims;
use unreachable_owners::{Absence, Campaign, Vote};

/// Most victims at a time.
const VICTIMS_MAX: usize = 1024;
/// How long an unreachable peer still counts towards the size of the majority. It is longer than the mesh takes to
/// detect a partition, so that each side counts the peers of both.
const MEMBER_MEMORY: Duration = Duration::from_secs(3600);
/// How long a peer must be back from a partition before it votes. Until then, other peers may not reach it or the peers
/// that it sees.
const SETTLING: Duration = Duration::from_secs(30);
/// Most peers counted.
const MEMBERS_MAX: usize = 16 * 1024;

impl Ipam {
    /// Records which owners are unreachable, and since when.
    pub(super) fn note_absences(&mut self, now: Instant) {
        if self.config.reclaim_after.is_none() {
            return;
        }

        let reachable = &self.mesh.reachable;
        let victims = &mut self.victims;
        let owners = self.ring.owners();

        victims
            .absences
            .retain(|peer, _| owners.contains(peer) && !reachable.contains(peer));
        victims
            .campaigns
            .retain(|peer, _| !reachable.contains(peer));

        for (_, vote) in victims
            .votes
            .iter_mut()
            .filter(|(peer, _)| reachable.contains(peer))
        {
            // The peer is back. If it disappears again, that needs a new vote.
            if vote.is_decided {
                let epoch = vote.epoch.saturating_add(1);
                *vote = Vote {
                    epoch,
                    ..Vote::default()
                };
                victims.is_dirty = true;
            }
        }

        victims
            .seen
            .retain(|_, at| now.saturating_duration_since(*at) < MEMBER_MEMORY);
        for peer in reachable.iter() {
            if victims.seen.len() < MEMBERS_MAX || victims.seen.contains_key(peer) {
                victims.seen.insert(*peer, now);
            }
        }

        let seen = victims.seen.keys().copied();
        let members: BTreeSet<PeerName> = seen.chain(owners.iter().copied()).collect();
        for owner in owners.difference(reachable) {
            if victims.absences.len() < VICTIMS_MAX {
                victims.absences.entry(*owner).or_insert_with(|| Absence {
                    since: None,
                    earlier: Duration::ZERO,
                    members: members.clone(),
                });
            }
        }

        for absence in victims.absences.values_mut() {
            let is_majority =
                absence.members.intersection(reachable).count() > absence.members.len() / 2;
            if is_majority {
                absence.since.get_or_insert(now);
            } else if let Some(since) = absence.since.take() {
                debug!("pausing the reclaim timer, because no majority is reachable");
                absence.earlier += now.saturating_duration_since(since);
            }
        }
    }

    /// Starts a ballot on each owner that has been gone long enough, if we are the peer to propose it.
    pub(super) fn reclaim_long_gone(&mut self, now: Instant) {
        let victims: Vec<PeerName> = self.victims.absences.keys().copied().collect();
        for victim in victims {
            if self.is_long_gone(victim, now) && self.is_proposer(victim) {
                self.campaign(victim, now);
            }
        }
    }

    /// Returns whether a peer owns a range and has been gone long enough, not counting time in which we were
    /// partitioned ourselves. Every voter checks this, so one reachable peer that remembers the others is enough.
    fn is_long_gone(&self, victim: PeerName, now: Instant) -> bool {
        let is_barred = self.event.is_leaving || self.event.name_conflict.is_some();
        let Some(after) = self.config.reclaim_after else {
            return false;
        };
        if is_barred {
            return false;
        }
        self.victims.absences.get(&victim).is_some_and(|absence| {
            // Absence from before a partition counts, but after one we wait at least `SETTLING` again.
            let left = after
                .saturating_sub(absence.earlier)
                .max(after.min(SETTLING));
            absence.since.is_some_and(|since| now >= since + left)
        })
    }

    /// Returns whether we have the lowest name among the reachable voters.
    fn is_proposer(&self, victim: PeerName) -> bool {
        let members = &self.victims.absences[&victim].members;
        let mut voters = self.mesh.reachable.intersection(members);
        voters.next() == Some(&self.config.name)
    }

    fn campaign(&mut self, victim: PeerName, now: Instant) {
        let vote = self.victims.votes.get(&victim).cloned().unwrap_or_default();
        if vote.is_decided {
            // The chosen peer has not announced the takeover yet, or never heard of the decision.
            if let Some((ballot, successor)) = vote.accepted {
                let body = Body::Decided(successor);
                self.broadcast_vote(victim, vote.epoch, ballot.round, body, now);
            }
            return;
        }

        let before = self.victims.campaigns.get(&victim);
        let round = before.map_or(0, |campaign| campaign.round);
        let round = round.max(vote.promised.round) + 1;
        let campaign = Campaign {
            epoch: vote.epoch,
            round,
            ..Campaign::default()
        };

        debug!(%victim, round, "starting a vote on reclaiming the ranges of an unreachable peer");
        self.victims.campaigns.insert(victim, campaign);
        self.broadcast_vote(victim, vote.epoch, round, Body::Prepare, now);
    }

    /// Broadcasts a voting message, and handles it here too.
    fn broadcast_vote(
        &mut self,
        victim: PeerName,
        epoch: u32,
        round: u64,
        body: Body,
        now: Instant,
    ) {
        let message = Message {
            victim,
            epoch,
            round,
            body,
        };
        self.effect(IpamOutput::WeftBroadcast(message.encode()));
        self.receive_vote(self.config.name, message, now);
    }

    /// Handles a message on the Weft channel: a vote on a lost peer, or a notice about the sender's own ranges.
    pub(super) fn receive_weft(&mut self, from: PeerName, payload: &[u8], now: Instant) {
        if from == self.config.name {
            return;
        }
        match Notice::decode(payload) {
            Some(Notice::AllocationRange(range)) => self.handle_range(from, range),
            Some(Notice::HeldBack(range)) => self.handle_held_back_notice(from, range, now),
            Some(Notice::InUse(_)) if self.disputes.refused().contains_key(&from) => {}
            Some(Notice::InUse(range)) => self.reserve_for_remote_user(from, &[range.start]),
            None => match Message::decode(payload) {
                Some(message) => self.receive_vote(from, message, now),
                None => debug!(%from, "cannot read a vote"),
            },
        }
    }

    fn receive_vote(&mut self, from: PeerName, message: Message, now: Instant) {
        let victim = message.victim;
        let round = message.round;
        match message.body {
            Body::Prepare => self.handle_prepare(from, message, now),
            Body::Accept(successor) => self.handle_accept(from, message, successor, now),
            Body::Decided(successor) => self.handle_decided(victim, message.epoch, successor, now),
            Body::Refused => self.handle_refused(from, message),
            Body::Promise(accepted) => {
                let Some(campaign) = self.victims.campaigns.get_mut(&victim) else {
                    return;
                };
                if (campaign.epoch, campaign.round) == (message.epoch, round) {
                    campaign.promises.insert(from, accepted);
                    self.count_promises(victim, now);
                }
            }
            Body::Accepted => {
                let Some(campaign) = self.victims.campaigns.get_mut(&victim) else {
                    return;
                };
                if (campaign.epoch, campaign.round) == (message.epoch, round) {
                    campaign.accepted.insert(from);
                    self.count_accepted(victim, now);
                }
            }
        }
    }

    /// Returns our vote in the message's epoch. If we may not vote in it, sends a refusal and returns `None`.
    fn vote_in(&mut self, from: PeerName, message: Message, now: Instant) -> Option<&mut Vote> {
        let victim = message.victim;
        let is_long_gone = self.is_long_gone(victim, now);
        let stored = self.victims.votes.get(&victim);
        let (epoch, highest) = stored.map_or((0, 0), |vote| (vote.epoch, vote.promised.round));
        let is_decided = stored.is_some_and(|vote| vote.is_decided);
        let is_current = message.epoch > epoch || (message.epoch == epoch && !is_decided);
        if !is_long_gone || !is_current {
            let refused = Message {
                epoch,
                round: highest,
                body: Body::Refused,
                ..message
            };
            self.reply(from, refused, now);
            return None;
        }

        let vote = self.victims.votes.entry(victim).or_default();
        if vote.epoch < message.epoch {
            *vote = Vote {
                epoch: message.epoch,
                ..Vote::default()
            };
        }
        Some(vote)
    }

    fn handle_prepare(&mut self, from: PeerName, message: Message, now: Instant) {
        let Some(vote) = self.vote_in(from, message, now) else {
            return;
        };

        let ballot = Ballot {
            round: message.round,
            proposer: from,
        };
        let (round, body) = if ballot >= vote.promised {
            vote.promised = ballot;
            (message.round, Body::Promise(vote.accepted))
        } else {
            (vote.promised.round, Body::Refused)
        };
        self.victims.is_dirty = true;

        let answer = Message {
            round,
            body,
            ..message
        };
        self.reply(from, answer, now);
    }

    fn handle_accept(
        &mut self,
        from: PeerName,
        message: Message,
        successor: PeerName,
        now: Instant,
    ) {
        let Some(vote) = self.vote_in(from, message, now) else {
            return;
        };

        let ballot = Ballot {
            round: message.round,
            proposer: from,
        };
        if ballot < vote.promised {
            return;
        }

        vote.promised = ballot;
        vote.accepted = Some((ballot, successor));
        self.victims.is_dirty = true;
        let body = Body::Accepted;
        self.reply(from, Message { body, ..message }, now);
    }

    /// Handles a refusal. The next tick starts a ballot with a round above the one in the message.
    fn handle_refused(&mut self, from: PeerName, message: Message) {
        debug!(%from, victim = %message.victim, "a peer refused our proposal to reclaim ranges");
        let Some(vote) = self.victims.votes.get_mut(&message.victim) else {
            return;
        };

        if let Some(campaign) = self.victims.campaigns.get_mut(&message.victim) {
            campaign.round = campaign.round.max(message.round);
            campaign.promises.clear();
            campaign.successor = None;
            campaign.accepted.clear();
        }

        if vote.epoch < message.epoch && !vote.is_decided && vote.accepted.is_none() {
            *vote = Vote {
                epoch: message.epoch,
                ..Vote::default()
            };
            self.victims.is_dirty = true;
        }
    }

    fn reply(&mut self, to: PeerName, message: Message, now: Instant) {
        if to == self.config.name {
            return self.receive_vote(to, message, now);
        }
        let payload = message.encode();
        self.effect(IpamOutput::WeftUnicast { to, payload });
    }

    /// Returns whether `yes` includes every reachable peer and more than half of the members.
    fn is_enough(&self, victim: PeerName, yes: &BTreeSet<PeerName>) -> bool {
        let Some(absence) = self.victims.absences.get(&victim) else {
            return false;
        };
        let members = absence.members.intersection(yes).count();
        self.mesh.reachable.is_subset(yes) && members > absence.members.len() / 2
    }

    fn count_promises(&mut self, victim: PeerName, now: Instant) {
        let Some(campaign) = self.victims.campaigns.get(&victim) else {
            return;
        };
        let yes: BTreeSet<PeerName> = campaign.promises.keys().copied().collect();
        if campaign.successor.is_some() || !self.is_enough(victim, &yes) {
            return;
        }

        let accepted = campaign.promises.values().flatten();
        let newest = accepted.max_by_key(|(ballot, _)| *ballot);
        let successor = newest.map_or(self.config.name, |(_, successor)| *successor);
        let epoch = campaign.epoch;
        let round = campaign.round;
        if let Some(campaign) = self.victims.campaigns.get_mut(&victim) {
            campaign.successor = Some(successor);
        }
        self.broadcast_vote(victim, epoch, round, Body::Accept(successor), now);
    }

    fn count_accepted(&mut self, victim: PeerName, now: Instant) {
        let Some(campaign) = self.victims.campaigns.get(&victim) else {
            return;
        };
        let Some(successor) = campaign.successor else {
            return;
        };
        if self.is_enough(victim, &campaign.accepted) {
            let epoch = campaign.epoch;
            let round = campaign.round;
            self.victims.campaigns.remove(&victim);
            self.broadcast_vote(victim, epoch, round, Body::Decided(successor), now);
        }
    }

    /// Handles the decision on who gets a lost peer's ranges, and takes them over if we were chosen and had voted for
    /// that.
    fn handle_decided(&mut self, victim: PeerName, epoch: u32, successor: PeerName, now: Instant) {
        let is_long_gone = self.is_long_gone(victim, now);
        let Some(vote) = self.victims.votes.get_mut(&victim) else {
            return;
        };
        let is_ours = vote
            .accepted
            .is_some_and(|(_, accepted)| accepted == successor);
        if vote.epoch != epoch || !is_ours {
            return;
        }

        if !std::mem::replace(&mut vote.is_decided, true) {
            self.victims.is_dirty = true;
        }
        if successor == self.config.name && is_long_gone {
            let taken = self.ring.transfer_by_vote(victim, self.config.name);
            let count = self.take_ranges(victim, taken);
            info!(%victim, count, "reclaimed the addresses of a peer that is gone");
        }
    }
}
