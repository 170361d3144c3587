//! The conclusions and the text of `weft explain`.
//!
//! Probes are recorded at nine points on the way to the destination and back. A *stretch* is the
//! part of the path between two consecutive points, and each step belongs to one stretch. A step
//! has passed if a probe was seen at a later point. A step is blamed only if a fault was observed
//! in it, or if it is the only step that can lose packets in the stretch where the probes vanished.
//! A cause that was not observed is never more than a guess.

pub mod access;
pub mod addresses;
pub mod dns;
pub mod gateway;
mod steps;

use std::fmt::Write as _;

use api::v1::containers::InactiveContainer;
use api::v1::explain::{Explanation, Port, Step, Verdict};
use api::v1::query::{Hop, Interface, Packet, Place, Probed, Recorded, Route};
use api::v1::status::Trouble;

/// Returns the explanation for two addresses that named networks keep apart, for this reason.
pub fn separated([from, to]: [String; 2], port: Option<Port>, reason: String) -> Explanation {
    Explanation {
        port,
        result: Verdict::Stopped,
        summary: format!("Stopped at {from}: the two are on different networks."),
        steps: vec![Step {
            back: false,
            kind: "network".to_owned(),
            at: from.clone(),
            result: Verdict::Stopped,
            detail: reason,
            guess: None,
        }],
        from,
        to,
    }
}

/// Says why a container on this host does no work, and what to do.
pub fn describe_inactive(container: &InactiveContainer, host: &str) -> String {
    let name = String::from_iter(container.name.escape_debug());
    let (state, command) = match container.state.as_str() {
        "paused" => ("is paused", "unpause"),
        "restarting" => ("keeps exiting, and Docker keeps restarting it", "logs"),
        "created" => ("was created, but has never started", "start"),
        _ => ("has exited", "logs"),
    };
    format!("the container {name} on {host} {state} (try 'docker {command} {name}' there)")
}

/// Everything that the peers have reported about a path.
#[derive(Debug, Clone, Default)]
pub struct Evidence {
    /// The source and the destination.
    pub ends: [End; 2],
    /// Whether both are on one host.
    pub is_local: bool,
    /// The hops to the destination, and the hops of the reply.
    pub legs: [Vec<Leg>; 2],
    /// The port that was tried.
    pub port: Option<Port>,
    /// What the NetworkPolicies say.
    pub policy: Option<api::v1::policy::Explanation>,
    /// What became of the probes, if any were sent.
    pub probed: Option<Probed>,
}

/// A container at one end.
#[derive(Debug, Clone, Default)]
pub struct End {
    /// Its address.
    pub address: String,
    /// The host that has the address, or one that should have it and has not replied.
    pub host: Option<String>,
    /// Its interface, if a host has found it.
    pub interface: Option<Interface>,
    /// The host of a second interface with the address.
    pub duplicate_on: Option<String>,
    /// Whether every host has said that it does not have the address.
    pub is_absent: bool,
    /// The interface through which this host reaches the address outside Weft, although it is in Weft's range.
    pub lan_interface: Option<String>,
    /// If the address belongs to a host that is lost or stopped: a sentence that reports this.
    pub absence: Option<String>,
    /// If the container is paused: a sentence that reports this.
    pub paused: Option<String>,
    /// An interface of some host that has the same address outside Weft, as in `br-1 on host2`.
    pub host_interface: Option<String>,
    /// The health conditions of its host.
    pub troubles: Vec<Trouble>,
    /// The probes that its host has seen.
    pub recorded: Option<Recorded>,
}

/// One host's part of a route.
#[derive(Debug, Clone)]
pub struct Leg {
    /// Its nickname.
    pub host: String,
    /// Where it sends the frames.
    pub next: Next,
}

/// Where a host sends frames.
#[derive(Debug, Clone)]
pub enum Next {
    /// Through this tunnel, with the result of a probe of it.
    Tunnel(Box<Hop>, Option<api::ping::Tunnel>),
    /// Nowhere.
    NoRoute,
    /// It has not replied.
    Unknown,
}

/// The positions in [`Evidence::ends`].
const SOURCE: usize = 0;
const DESTINATION: usize = 1;

/// The points at which probes are recorded: the end, the place there, and whether it is the reply.
/// The source's socket is a ninth point, which is not in this list.
const POINTS: [(usize, Place, bool); 8] = [
    (SOURCE, Place::Container, false),
    (SOURCE, Place::Tunnels, false),
    (DESTINATION, Place::Tunnels, false),
    (DESTINATION, Place::Container, false),
    (DESTINATION, Place::Container, true),
    (DESTINATION, Place::Tunnels, true),
    (SOURCE, Place::Tunnels, true),
    (SOURCE, Place::Container, true),
];

/// The positions of these points in a [`Track`].
const LEAVES_SOURCE: usize = 0;
const LEAVES_SOURCE_HOST: usize = 1;
const AT_DESTINATION_HOST: usize = 2;
const AT_DESTINATION: usize = 3;
const REPLY_LEAVES_DESTINATION: usize = 4;
const REPLY_LEAVES_DESTINATION_HOST: usize = 5;
const REPLY_AT_SOURCE_HOST: usize = 6;
const REPLY_AT_SOURCE: usize = 7;
const SOCKET: usize = POINTS.len();

/// Returns the first point of what an end sends: the probe for the source, and the reply for the destination.
const fn first_point_of(end: usize) -> usize {
    if end == SOURCE {
        LEAVES_SOURCE
    } else {
        REPLY_LEAVES_DESTINATION
    }
}

/// Whether a probe was seen at each point; `None` where nobody has recorded.
type Track = [Option<bool>; SOCKET + 1];

impl Evidence {
    /// Returns the kind of probe that was asked for: one to the port if a port was given, and
    /// otherwise an ICMP echo.
    fn main_probe(&self) -> Packet {
        if self.port.is_some() {
            Packet::Port
        } else {
            Packet::Echo
        }
    }

    /// Describes each tunnel on the path that loses packets or is full.
    fn losses(&self) -> impl Iterator<Item = String> {
        self.legs.iter().flatten().filter_map(steps::loss)
    }

    /// Returns whether the probe of the port was refused.
    fn is_refused(&self) -> bool {
        self.probed.as_ref().is_some_and(|probed| probed.is_refused)
    }

    /// Returns the points at which one kind of probe was seen.
    fn track(&self, packet: Packet) -> Track {
        let mut track = [None; SOCKET + 1];
        for (seen, (end, place, is_reply)) in track.iter_mut().zip(POINTS) {
            let recorded = self.ends[end]
                .recorded
                .as_ref()
                .filter(|_| !self.is_local || place == Place::Container);
            *seen = recorded.map(|recorded| {
                recorded.sightings.iter().any(|sighting| {
                    (sighting.packet, sighting.place, sighting.is_reply)
                        == (packet, place, is_reply)
                })
            });
        }
        track[SOCKET] = self
            .probed
            .as_ref()
            .map(|probed| probed.answered.contains(&packet));
        track
    }

    /// Returns the track on which the verdict is based: that of the main probe, or that of ARP if
    /// the probe never left because ARP got no reply.
    fn deciding_track(&self) -> Track {
        let mut track = self.track(self.main_probe());

        if self.is_refused() {
            // A refusal can come from any firewall on the way, so only the way there counts.
            let has_arrived = track[AT_DESTINATION] == Some(true);
            track[REPLY_LEAVES_DESTINATION..SOCKET].fill(has_arrived.then_some(false));
            track[SOCKET] = Some(false);
        } else if track[SOCKET] == Some(false) {
            let arp = self.track(Packet::Arp);
            if track[LEAVES_SOURCE] == Some(false) && arp[REPLY_AT_SOURCE] != Some(true) {
                return arp;
            }

            // The bridge floods a frame that has a wrong destination MAC address. The frame is then
            // seen at later points although the other end does not accept it, so those sightings do
            // not count.
            let mut ends = [SOURCE, DESTINATION].into_iter();
            if let Some(end) = ends.find(|end| self.wrong_mac(*end).is_some()) {
                track[first_point_of(end)..].fill(Some(false));
            }
        }
        track
    }

    /// Returns the MAC address to which an end sends, if the other end has a different one.
    fn wrong_mac(&self, end: usize) -> Option<&str> {
        let right_mac = &self.ends[1 - end].interface.as_ref()?.mac;
        // With a gateway, frames rightly go to another MAC address.
        if self.ends[end].interface.as_ref()?.route != Route::Direct {
            return None;
        }

        let sightings = self.ends[end].recorded.as_ref()?.sightings.iter();
        let sent = sightings.filter(|sighting| {
            sighting.packet == self.main_probe()
                && sighting.place == Place::Container
                && sighting.is_reply == (end == DESTINATION)
        });
        let macs = Vec::from_iter(sent.map(|sighting| sighting.to_mac.as_str()));
        if macs.contains(&right_mac.as_str()) {
            return None;
        }
        macs.first().copied()
    }

    /// Returns whether a datagram has arrived and got no reply, which says nothing about its receiver.
    fn is_silent_udp(&self, track: &Track) -> bool {
        self.port.is_some_and(|port| port.is_udp)
            && self
                .probed
                .as_ref()
                .is_some_and(|probed| !probed.is_refused)
            && self.track(Packet::Port)[AT_DESTINATION] == Some(true)
            && track[AT_DESTINATION] == Some(true)
            && track[REPLY_LEAVES_DESTINATION] == Some(false)
    }
}

/// Returns the index of the step to blame, if there is one. `first` is the point after the last at which a probe was seen.
fn find_stop(
    evidence: &Evidence,
    drafts: &[steps::Draft],
    track: &Track,
    first: usize,
) -> Option<usize> {
    if let Some(fatal) = drafts.iter().position(|draft| draft.is_fatal) {
        return Some(fatal);
    }

    // The probes may have vanished in any stretch from `first` to `last`, the next point that is known to have missed them.
    let last = (first..=SOCKET).find(|point| track[*point] == Some(false));
    let drafts_up_to = |end: usize| {
        let all = drafts.iter().enumerate();
        all.filter(move |(_, draft)| (first..=end).contains(&draft.stretch))
    };

    let reach = match last {
        // Without a route, frames need not get as far as the tunnels.
        Some(LEAVES_SOURCE_HOST) => AT_DESTINATION,
        Some(last) => last,
        None => SOCKET,
    };
    if let Some((faulty, _)) = drafts_up_to(reach).find(|(_, draft)| draft.fault.is_some()) {
        return Some(faulty);
    }

    // Without a fault, a step is blamed only if no other can have lost the probes.
    let last = last?;
    let is_observed = evidence.is_local || last == first;
    let suspects = Vec::from_iter(drafts_up_to(last).filter(|(_, draft)| draft.loss.is_some()));
    match suspects[..] {
        [(index, _)] if is_observed && !evidence.is_silent_udp(track) => Some(index),
        _ => None,
    }
}

/// Finds where the probes have stopped.
pub fn judge(evidence: &Evidence) -> Explanation {
    let drafts = steps::all(evidence);
    let track = evidence.deciding_track();
    let last_seen = track.iter().rposition(|seen| *seen == Some(true));
    let first = last_seen.map_or(0, |point| point + 1);
    let stop = find_stop(evidence, &drafts, &track, first);

    let step = |(index, draft): (usize, &steps::Draft)| {
        let mut step = draft.step.clone();
        step.result = match stop {
            Some(stop) if index == stop => Verdict::Stopped,
            Some(stop) if index > stop => Verdict::NotReached,
            _ if draft.is_unseen || draft.fault.is_some() => Verdict::Unknown,
            _ if draft.stretch < first || draft.is_verified => Verdict::Passed,
            _ => Verdict::Unknown,
        };
        if stop == Some(index)
            && let Some((detail, guess)) = draft.fault.as_ref().or(draft.loss.as_ref())
        {
            step.detail = detail.clone();
            step.guess = guess.clone();
        }
        step
    };
    let mut steps = Vec::from_iter(drafts.iter().enumerate().map(step));

    // Large packets are examined only if the probes got there and back.
    if stop.is_none() && first > SOCKET {
        steps.extend(steps::mtu(evidence));
    }

    let (result, mut summary) = summarise(evidence, &steps, &track, first);
    for remark in evidence.losses() {
        let _ = write!(summary, " The {remark}.");
    }

    let [from, to] = evidence.ends.each_ref().map(|end| end.address.clone());
    Explanation {
        from,
        to,
        port: evidence.port,
        result,
        summary,
        steps,
    }
}

/// Returns the overall verdict and its sentence. `first` is as in [`find_stop`].
fn summarise(
    evidence: &Evidence,
    steps: &[Step],
    track: &Track,
    first: usize,
) -> (Verdict, String) {
    if let Some(step) = steps.iter().find(|step| step.result == Verdict::Stopped) {
        if step.kind == "mtu" {
            return (Verdict::Stopped, format!("Stopped: {}.", step.detail));
        }
        return (
            Verdict::Stopped,
            format!("Stopped at {}: {}.", step.at, step.detail),
        );
    }
    if first > SOCKET {
        return (Verdict::Passed, "The probes get there and back.".to_owned());
    }

    let summary = if evidence.probed.is_none() {
        "Unknown: no probes could be sent from the source.".to_owned()
    } else if evidence.is_refused() {
        format!(
            "Unknown: the port is refused, by the destination or a firewall; the probes were last seen {}.",
            steps::last_seen(evidence, track)
        )
    } else if evidence.is_silent_udp(track) {
        "Unknown: the datagrams arrive and get no reply, which is normal for many UDP services and for a firewall.".to_owned()
    } else {
        format!(
            "Unknown: the probes fail, and were last seen {}.",
            steps::last_seen(evidence, track)
        )
    };
    (Verdict::Unknown, summary)
}

/// Returns one line for each step, and the result.
pub fn text(explanation: &Explanation) -> String {
    let Explanation {
        from,
        to,
        port,
        steps,
        summary,
        ..
    } = explanation;

    let probe = port.map_or_else(|| "ICMP echo".to_owned(), |port| format!("port {port}"));
    let mut text = format!("{from} -> {to}, {probe}\n");

    let width = steps
        .iter()
        .map(|step| step.at.chars().count())
        .max()
        .unwrap_or(0);
    for (index, step) in steps.iter().enumerate() {
        if step.back && !steps[..index].iter().any(|earlier| earlier.back) {
            let _ = writeln!(text, "{to} -> {from}, the reply");
        }
        let mark = match step.result {
            Verdict::Passed if step.guess.is_some() => "WARNING",
            Verdict::Passed => "ok",
            Verdict::Stopped => "STOP",
            Verdict::Unknown => "unknown",
            Verdict::NotReached => "-",
        };
        let _ = writeln!(
            text,
            "  {mark:<7}  {:<9}  {:<width$}  {}",
            step.kind, step.at, step.detail
        );
    }

    let _ = writeln!(text, "{summary}");
    let mut guesses = Vec::from_iter(steps.iter().filter_map(|step| step.guess.as_ref()));
    guesses.dedup();
    for guess in guesses {
        let _ = writeln!(text, "Probable cause: {guess}.");
    }
    text
}
