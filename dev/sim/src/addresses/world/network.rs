//! The mesh of a history of addresses, without its cost: who reaches whom, who knows that, and what
//! becomes of messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ipam::status::EntryStatus;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use wire::ipam::{Unicast, decode_state};
use wire::message::Delivery;
use wire::{PeerName, Range};

use super::super::peer::{Gift, NEWS_TAKE, Peer, nickname};
use super::{Happening, World};
use crate::violation::Violation;

/// How often each peer tells some others its state.
const GOSSIP_INTERVAL: Duration = Duration::from_secs(30);
/// Most others it tells.
const GOSSIP_TO_MAX: usize = 4;
/// So many generations later is what a vote took (docs/internals/ipam.md).
const BY_VOTE: u32 = 12;
/// To so many of those it just met a peer tells its state.
const GREETED_MAX: usize = 2;
/// Longest way of a message that straggles.
const STRAGGLE_MAX_MS: u64 = 20_000;

/// One message under way.
#[derive(Clone)]
pub(super) struct Message {
    from: usize,
    to: usize,
    /// Which run of the receiver it was meant for.
    run: u32,
    /// Which run of the sender it is from.
    from_run: u32,
    body: Body,
    /// Who gets the receiver's own state after it got this: the broadcast is passed on.
    relay: Vec<usize>,
}

#[derive(Clone)]
enum Body {
    Allocation(Delivery, Arc<[u8]>),
    Weft(PeerName, Arc<[u8]>),
}

impl Body {
    fn has_ring(&self) -> bool {
        let state = match self {
            Self::Allocation(Delivery::Unicast(_), payload) => match Unicast::decode(payload) {
                Ok(Unicast::RingUpdate(state)) => Some(state),
                Ok(_) | Err(_) => None,
            },
            Self::Allocation(_, payload) => decode_state(payload).ok(),
            Self::Weft(..) => None,
        };
        state.is_some_and(|state| state.ring.is_some())
    }
}

impl World<'_> {
    pub(super) fn reaches(&self, first: usize, second: usize) -> bool {
        let first = &self.peers[first];
        let second = &self.peers[second];
        first.is_running() && second.is_running() && first.side == second.side
    }

    /// Somebody came, went, or the network changed: all meshes will know, sooner or later.
    pub(super) fn reach_changed(&mut self) {
        self.note_absence();
        for site in 0..self.peers.len() {
            if !self.peers[site].is_running() {
                continue;
            }
            let mut new = Vec::new();
            let mut gone = Vec::new();
            for other in (0..self.peers.len()).filter(|other| *other != site) {
                let knows = self.peers[site].known.contains(&other);
                match (knows, self.reaches(site, other)) {
                    (false, true) => new.push(other),
                    (true, false) => gone.push(other),
                    _ => {}
                }
            }
            let soon = self.rng.random_range(20..2_000);
            // A link whose path was cut is missed after a minute.
            let late = if self.rng.random_bool(0.3) {
                60_000
            } else {
                3_000
            };
            let late = self.rng.random_range(20..late);
            let run = self.peers[site].run;
            for (about, after) in [(new, soon), (gone, late)] {
                if !about.is_empty() {
                    let at = self.now + Duration::from_millis(after);
                    self.queue.push(at, Happening::Learn { site, run, about });
                }
            }
        }
    }

    /// Notes who is cut off, or down, and for whom that lasted so long that a vote may have taken its
    /// ranges.
    pub(in crate::addresses) fn note_absence(&mut self) {
        let Some(wait) = self.plan.reclaim_after else {
            return;
        };
        for n in 0..self.peers.len() {
            // An absence ends when meshes notice that, not when the network is whole for a moment.
            let misses =
                |other: &Peer| other.number != n && other.is_running() && !other.known.contains(&n);
            let is_missed = self.peers[n].absent_since.is_some() && self.peers.iter().any(misses);
            let (ours, theirs) = self.parts_as_counted(n);
            let peer = &mut self.peers[n];
            // Who comes to it later has no vote about it: those it lost are a majority until it hears them again.
            peer.is_parted = theirs > 0 && (theirs >= ours || peer.is_parted);
            // Clocks may run a quarter too fast.
            let is_long = |since: Duration| self.now >= since + wait * 7 / 10;
            if peer.absent_since.is_some_and(is_long) {
                peer.missed_until = self.now + NEWS_TAKE;
            }
            let is_absent = !peer.is_running() || theirs >= ours || peer.is_parted || is_missed;
            peer.absent_since = is_absent.then(|| peer.absent_since.unwrap_or(self.now));
        }

        for n in 0..self.peers.len() {
            if self.now < self.peers[n].missed_until && self.is_voted_off(n) {
                self.note_cause(n);
                self.peers[n].is_outlaw = true;
            }
        }
    }

    /// How many run in the part of the network that a peer is in, and in the other. Of the first only as many as somebody in the other
    /// can count, if those are fewer than the other part: whom it has met since it started, or who owns something by its ring.
    fn parts_as_counted(&self, n: usize) -> (usize, usize) {
        let running = || self.peers.iter().filter(|peer| peer.is_running());
        let ours = || running().filter(|peer| peer.side == self.peers[n].side);
        let theirs = || running().filter(|peer| peer.side != self.peers[n].side);
        let counted_by = |voter: &Peer| {
            let is_member = |peer: &&Peer| {
                let has_met = voter.met.get(&peer.number) >= Some(&voter.started_at);
                let owns = |entry: &EntryStatus| entry.peer == peer.site.name;
                peer.number == n || has_met || voter.ring().iter().any(owns)
            };
            ours().filter(is_member).count()
        };
        let voters = theirs().filter(|voter| voter.has_ring());
        let counted = voters.map(counted_by).max();
        let outvoted = counted.filter(|counted| *counted < theirs().count());
        (outvoted.unwrap_or_else(|| ours().count()), theirs().count())
    }

    /// Whether somebody else has by vote what a peer owns by its own ring, or was given and never heard of.
    fn is_voted_off(&self, n: usize) -> bool {
        let others = (0..self.peers.len()).filter(|other| *other != n);
        let mut others = others.map(|other| self.peers[other].ring());
        let peer = &self.peers[n];
        let is_returned = |gift: &Gift| {
            let mut own = self.gifts.iter().filter(|own| own.giver == n);
            own.any(|own| own.heir == gift.giver && own.range.overlaps(gift.range))
        };

        let gifts = self
            .gifts
            .iter()
            .filter(|gift| gift.heir == n && !is_returned(gift));
        let unheard = gifts.filter_map(|gift| {
            let entry = peer.entry_around(gift.range.start)?;
            (entry.peer == self.peers[gift.giver].site.name)
                .then_some((gift.range, entry.generation()))
        });
        let had: Vec<(Range, u32)> = own_entries(peer).chain(unheard).collect();

        others.any(|ring| has_voted(ring.iter(), peer, &had))
    }

    /// Two parts of a network never both take by vote what peers in the other part own. What counts is what a peer has
    /// just become the heir of, having owned these ranges `before`: news of earlier votes reaches both.
    pub(super) fn check_votes(&mut self, n: usize, before: &[Range]) -> Result<(), Violation> {
        let heir = &self.peers[n];
        let side = self.peers[n].side;
        let is_new = |entry: &&EntryStatus| {
            entry.peer == heir.site.name && !before.iter().any(|range| range.contains(entry.token))
        };
        let is_victim = |peer: &Peer| {
            let had: Vec<_> = own_entries(peer).collect();
            has_voted(heir.ring().iter().filter(is_new), peer, &had)
        };

        let is_candidate = |peer: &Peer| peer.is_running() && !peer.is_taken_over;
        let others = self.peers.iter().filter(|peer| peer.side != side);
        let victims = others.filter(|peer| is_candidate(peer) && is_victim(peer));
        let victims: Vec<_> = victims.map(|peer| (side, peer.number)).collect();
        self.voted_off.extend(victims);

        let is_ours = |victim: &usize| is_candidate(&self.peers[*victim]);
        let voted_off = self.voted_off.iter().filter(|(_, victim)| is_ours(victim));
        let sides: BTreeSet<u8> = voted_off.map(|(side, _)| *side).collect();
        if sides.len() > 1 {
            return Err(format!(
                "both parts took by vote what the other owns: {:?}",
                self.voted_off
            ));
        }
        Ok(())
    }

    pub(super) fn learn(&mut self, n: usize, about: &[usize]) -> Result<(), Violation> {
        let mut met = Vec::new();
        for &other in about {
            if !self.reaches(n, other) {
                self.peers[n].known.remove(&other);
            } else if self.peers[n].known.insert(other) {
                self.peers[n].met.insert(other, self.now);
                met.push(other);
            }
        }

        let known = self.known_to(n);
        self.trace(|| format!("{n} knows {:?}", self.peers[n].known));
        let local = self.peers[n].local(self.now);
        let Some(ipam) = &mut self.peers[n].ipam else {
            return Ok(());
        };
        ipam.handle_peers(known, local);
        self.after_input(n)?;

        met.shuffle(&mut self.rng);
        met.truncate(GREETED_MAX);
        self.tell(n, &met);
        Ok(())
    }

    /// Whom the mesh of a peer knows, itself included, with their nicknames.
    pub(super) fn known_to(&self, n: usize) -> BTreeMap<PeerName, String> {
        let everybody = self.peers[n].known.iter().chain([&n]);
        everybody
            .map(|other| (self.peers[*other].site.name, nickname(*other)))
            .collect()
    }

    pub(super) fn gossip(&mut self, n: usize) -> Result<(), Violation> {
        let mut some: Vec<usize> = self.peers[n].known.iter().copied().collect();
        some.shuffle(&mut self.rng);
        some.truncate(GOSSIP_TO_MAX);
        self.tell(n, &some);
        let site = n;
        let run = self.peers[n].run;
        self.queue
            .push(self.now + GOSSIP_INTERVAL, Happening::Gossip { site, run });
        Ok(())
    }

    /// Tells some others our state, as neighbours do.
    fn tell(&mut self, n: usize, others: &[usize]) {
        let delivery = Delivery::Neighbour(self.peers[n].site.name);
        if let Some(state) = self.state(n) {
            for &to in others {
                let body = Body::Allocation(delivery, Arc::clone(&state));
                self.send(n, to, &body, &[]);
            }
        }
    }

    fn state(&self, n: usize) -> Option<Arc<[u8]>> {
        let ipam = self.peers[n].ipam.as_ref()?;
        ipam.gossip_state().map(Into::into)
    }

    pub(super) fn unicast(
        &mut self,
        n: usize,
        to: PeerName,
        payload: Vec<u8>,
    ) -> Result<(), &'static str> {
        let to = self.by_name.get(&to).copied();
        let to = to.filter(|to| self.peers[n].known.contains(to));
        let Some(to) = to else {
            return Err("unknown relay destination");
        };
        if !self.reaches(n, to) && self.rng.random() {
            return Err("link to relay peer is congested");
        }

        self.trace(|| {
            let content = match payload.first() {
                Some(0) => "space request",
                Some(1) => "ring",
                Some(2) => "denial",
                _ => "something",
            };
            format!("{n} -> {to} {content}")
        });

        let delivery = Delivery::Unicast(self.peers[n].site.name);
        self.send(n, to, &Body::Allocation(delivery, payload.into()), &[]);
        Ok(())
    }

    pub(super) fn weft_unicast(&mut self, n: usize, to: PeerName, payload: Vec<u8>) {
        let to = self.by_name.get(&to).copied();
        if let Some(to) = to.filter(|to| self.peers[n].known.contains(to)) {
            self.trace(|| format!("{n} -> {to} weft"));
            let body = Body::Weft(self.peers[n].site.name, payload.into());
            self.send(n, to, &body, &[]);
        }
    }

    pub(super) fn weft_broadcast(&mut self, n: usize, payload: Vec<u8>) {
        self.trace(|| format!("{n} -> all weft"));
        let body = Body::Weft(self.peers[n].site.name, payload.into());
        for to in self.peers[n].known.clone() {
            self.send(n, to, &body, &[]);
        }
    }

    /// Sends our state to everybody; some get that of another peer that passed it on.
    pub(super) fn broadcast(&mut self, n: usize) {
        let Some(state) = self.state(n) else {
            return;
        };
        self.trace(|| format!("{n} -> all {}", describe(&state)));
        let mut others: Vec<usize> = self.peers[n].known.iter().copied().collect();
        others.shuffle(&mut self.rng);
        let direct = others.len() - others.len() * self.rng.random_range(0..3) / 4;
        let (direct, relayed) = others.split_at(direct);
        let delivery = Delivery::Broadcast(self.peers[n].site.name);
        let body = Body::Allocation(delivery, state);
        for (position, &to) in direct.iter().enumerate() {
            let relay = relayed.iter().skip(position).step_by(direct.len());
            let relay: Vec<usize> = relay.copied().collect();
            self.send(n, to, &body, &relay);
        }
    }

    fn send(&mut self, from: usize, to: usize, body: &Body, relay: &[usize]) {
        let weather = self.weather;
        let happens = |rng: &mut StdRng, share: f64| share > 0.0 && rng.random_bool(share);
        if happens(&mut self.rng, weather.loss) {
            return;
        }

        let copies = 1 + u32::from(happens(&mut self.rng, weather.duplication));
        for _ in 0..copies {
            let delay_max = u64::try_from(self.plan.delay_max.as_micros()).expect("short");
            let mut micros = self.rng.random_range(100..=delay_max);
            if happens(&mut self.rng, weather.straggling) {
                micros += 1000 * self.rng.random_range(0..STRAGGLE_MAX_MS);
            }
            let message = Message {
                from,
                to,
                run: self.peers[to].run,
                from_run: self.peers[from].run,
                body: body.clone(),
                relay: relay.to_vec(),
            };
            let at = self.now + Duration::from_micros(micros);
            self.queue.push(at, Happening::Message(message));
        }
    }

    pub(super) fn deliver(&mut self, message: Message) -> Result<(), Violation> {
        let Message { from, to, .. } = message;
        let peer = &self.peers[to];
        // Whatever was meant for an earlier run rarely reaches the next, and never one without memory.
        if peer.run != message.run && (message.run < peer.blank_run || self.rng.random()) {
            return Ok(());
        }
        // Who lost its disk comes back after all that it said before has arrived, or was lost.
        if message.from_run < self.peers[from].blank_run {
            return Ok(());
        }
        if self.now < peer.deaf_until && message.body.has_ring() {
            return Ok(());
        }
        if peer.side != self.peers[from].side {
            // Kept by the sender's kernel until the path is whole again, if it still connects.
            if self.rng.random_bool(0.3) {
                let later = Duration::from_millis(self.rng.random_range(1_000..20_000));
                self.queue
                    .push(self.now + later, Happening::Message(message));
            }
            return Ok(());
        }

        let local = peer.local(self.now);
        let Some(ipam) = &mut self.peers[to].ipam else {
            return Ok(());
        };
        match &message.body {
            Body::Allocation(delivery, payload) => ipam.handle_gossip(*delivery, payload, local),
            Body::Weft(from, payload) => ipam.handle_weft(*from, payload, local),
        }
        self.after_input(to)?;

        if let Body::Allocation(delivery, _) = &message.body
            && !message.relay.is_empty()
            && let Some(state) = self.state(to)
        {
            let body = Body::Allocation(*delivery, state);
            for &next in &message.relay {
                self.send(to, next, &body, &[]);
            }
        }
        Ok(())
    }
}

/// What a peer owns by its own ring, entry by entry, each with its generation.
fn own_entries(peer: &Peer) -> impl Iterator<Item = (Range, u32)> {
    let own = peer
        .ring()
        .iter()
        .filter(|entry| entry.peer == peer.site.name);
    own.map(|entry| {
        (
            Range::new(entry.token, entry.token + entry.size),
            entry.generation(),
        )
    })
}

/// Whether some entries give to others by vote what a victim `had`, in these generations.
fn has_voted<'a>(
    entries: impl Iterator<Item = &'a EntryStatus>,
    victim: &Peer,
    had: &[(Range, u32)],
) -> bool {
    let mut others = entries.filter(|entry| entry.peer != victim.site.name);
    others.any(|entry| {
        let there = Range::new(entry.token, entry.token + entry.size);
        had.iter().any(|(range, generation)| {
            there.overlaps(*range) && entry.generation() >= generation + BY_VOTE
        })
    })
}

/// A state, for people.
fn describe(state: &[u8]) -> String {
    match decode_state(state) {
        Err(error) => format!("nonsense: {error}"),
        Ok(state) => match (state.ring, state.paxos) {
            (Some(ring), _) => {
                let entries = ring.entries.iter().map(|entry| {
                    let token = std::net::Ipv4Addr::from(entry.token);
                    let peer = entry.peer.to_u64() & 0xff;
                    format!(" {token}=:{peer:02x} v{}", entry.version)
                });
                format!("ring{}", entries.collect::<String>())
            }
            (None, Some(claims)) => format!("claims of {}", claims.len()),
            (None, None) => "a question".to_owned(),
        },
    }
}
