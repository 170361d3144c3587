//! Counts the lost probes of one tunnel, and judges the tunnel by them.
//!
//! Acknowledgements arrive in order, so a probe is lost exactly if a later one is acknowledged first. No timeout is
//! involved, and a TCP link that stalls cannot make a tunnel look lossy.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::load::Load;
use crate::kind::Kind;
use crate::loss_probe::PROBE_IDS;

/// After this long an outstanding probe is forgotten, and counts neither way.
const OUTSTANDING_TIME: Duration = Duration::from_secs(30);
/// The loss rate covers this long, in buckets of the second length.
const WINDOW: Duration = Duration::from_secs(60);
const BUCKET: Duration = Duration::from_secs(10);
/// A tunnel is lossy from the first percentage, avoided from the second, and clean again below the third.
const LOSSY_PERCENT: u32 = 5;
const AVOIDED_PERCENT: u32 = 10;
const CLEAN_PERCENT: u32 = 2;
/// The fewest probes in a period, and in an investigation, that allow a conclusion.
const PERIOD_PROBES_MIN: u32 = 15;
const VERDICT_PROBES_MIN: u32 = 45;
/// The most periods that add up to one verdict, if the TCP link is so slow that few acknowledgements arrive.
const PERIODS_MAX: usize = 12;
/// The least delay that counts as a standing queue.
const QUEUE_MIN: Duration = Duration::from_millis(20);
/// The TCP tunnel hides loss, so a probe that it delays by this much counts as retransmitted.
const RETRANSMISSION_DELAY: Duration = Duration::from_millis(60);
/// How long the lowest round-trip time is remembered, under load and without.
const LOADED_RTT_MEMORY: Duration = Duration::from_mins(10);
const UNLOADED_RTT_MEMORY: Duration = Duration::from_secs(20);
/// How long a tunnel is avoided after its last lossy verdict. The time doubles with each relapse.
const HOLD_MIN: Duration = Duration::from_secs(30);
const HOLD_MAX: Duration = Duration::from_mins(16);
/// A tunnel that is avoided again within this time has relapsed.
const RELAPSE_TIME: Duration = Duration::from_mins(30);

/// The verdict on a tunnel.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PathQuality {
    /// It loses little or nothing.
    #[default]
    Clean,
    /// It keeps losing packets, and the load does not explain that.
    Lossy,
    /// It loses or queues packets because this host sends as much as the path can carry.
    Full,
}

impl PathQuality {
    /// Returns the word that the status uses.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Clean => "clean",
            Self::Lossy => "lossy",
            Self::Full => "full",
        }
    }
}

/// The loss of one tunnel in the last minute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LossSummary {
    /// The probes whose fate is known. At least one.
    pub sent: u32,
    /// Those of them that did not arrive.
    pub lost: u32,
    /// The last verdict.
    pub quality: PathQuality,
    /// How long packets wait in a queue, while the path is full.
    pub queue_delay: Duration,
}

/// What one acknowledgement has shown.
#[derive(Debug, Default)]
pub(super) struct Finding {
    pub(super) has_loss: bool,
    pub(super) is_queued: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    sent: u32,
    lost: u32,
}

impl Tally {
    fn plus(self, other: Self) -> Self {
        Self {
            sent: self.sent.saturating_add(other.sent),
            lost: self.lost.saturating_add(other.lost),
        }
    }

    fn reaches(self, percent: u32) -> bool {
        u64::from(self.lost) * 100 >= u64::from(self.sent) * u64::from(percent)
    }
}

/// A probe that has not been acknowledged.
#[derive(Debug, Clone, Copy)]
struct Outstanding {
    id: u8,
    sent_at: Instant,
    /// Whether it is a small probe among large ones, which serves only to compare the two.
    is_reference: bool,
    /// Whether the tunnel has recovered since. Its loss then says nothing about the path as it is now.
    is_outdated: bool,
}

/// A finished period of an investigation.
#[derive(Debug, Clone, Copy)]
struct Period {
    tally: Tally,
    /// The standing queue, if the link was under a steady load.
    queue_delay: Option<Duration>,
    is_loss_explained: bool,
}

/// The measurements of one tunnel.
#[derive(Debug)]
pub(super) struct LossMeter {
    kind: Kind,
    next_id: u8,
    outstanding: VecDeque<Outstanding>,
    has_answered: bool,
    buckets: VecDeque<(Instant, Tally)>,
    base_rtt: Option<(Instant, Duration)>,
    /// The probes and the lowest round-trip time of the current period.
    current: (Tally, Option<Duration>),
    periods: Vec<Period>,
    /// The small probes that were sent among large ones in those periods.
    reference: Tally,
    verdict: Option<PathQuality>,
    queue_delay: Duration,
    /// Since when it is avoided, and until when at least.
    avoided: Option<(Instant, Instant)>,
    released_at: Option<Instant>,
    hold: Duration,
}

impl LossMeter {
    pub(super) fn new(kind: Kind) -> Self {
        Self {
            kind,
            next_id: 0,
            outstanding: VecDeque::new(),
            has_answered: false,
            buckets: VecDeque::new(),
            base_rtt: None,
            current: Default::default(),
            periods: Vec::new(),
            reference: Tally::default(),
            verdict: None,
            queue_delay: Duration::ZERO,
            avoided: None,
            released_at: None,
            hold: HOLD_MIN,
        }
    }

    pub(super) const fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns whether the peer has ever acknowledged a loss probe of this tunnel.
    pub(super) const fn has_answered(&self) -> bool {
        self.has_answered
    }

    pub(super) const fn has_verdict(&self) -> bool {
        self.verdict.is_some()
    }

    pub(super) fn quality(&self) -> PathQuality {
        self.verdict.unwrap_or_default()
    }

    pub(super) const fn is_avoided(&self) -> bool {
        self.avoided.is_some()
    }

    pub(super) fn avoided_since(&self) -> Option<Instant> {
        self.avoided.map(|(since, _)| since)
    }

    pub(super) fn summary(&self) -> Option<LossSummary> {
        let tallies = self.buckets.iter().map(|(_, tally)| *tally);
        let Tally { sent, lost } = tallies.reduce(Tally::plus)?;
        // Delays are a reason not to choose the TCP tunnel, but no proof of loss.
        let is_proven = self.kind != Kind::Tcp || self.quality() != PathQuality::Lossy;
        Some(LossSummary {
            sent,
            lost,
            quality: self.verdict.filter(|_| is_proven).unwrap_or_default(),
            queue_delay: self.queue_delay,
        })
    }

    /// Returns the number for a probe that is sent now, unless all are in use.
    pub(super) fn next_id(&mut self, is_reference: bool, now: Instant) -> Option<u8> {
        if self.outstanding.len() >= PROBE_IDS.into() {
            self.outstanding.pop_front_if(|it| it.is_outdated)?;
        }
        let id = self.next_id;
        self.next_id = (id + 1) % PROBE_IDS;
        self.outstanding.push_back(Outstanding {
            id,
            sent_at: now,
            is_reference,
            is_outdated: false,
        });
        Some(id)
    }

    /// Records that the tunnel has recovered. If only the TCP link had stalled, the acknowledgements are about to arrive.
    pub(super) fn note_recovery(&mut self) {
        for probe in &mut self.outstanding {
            probe.is_outdated = true;
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.outstanding
            .retain(|it| now < it.sent_at + OUTSTANDING_TIME);
        self.buckets.retain(|(at, _)| now < *at + WINDOW);
    }

    pub(super) fn record_ack(&mut self, id: u8, is_loaded: bool, now: Instant) -> Finding {
        let Some(position) = self.outstanding.iter().position(|it| it.id == id) else {
            return Finding::default();
        };
        let acked = self.outstanding[position];
        let rtt = now.saturating_duration_since(acked.sent_at);
        self.has_answered = true;
        let mut tally = Tally::default();
        let decided = self.outstanding.drain(..=position);
        for probe in decided.filter(|it| it.is_outdated == acked.is_outdated) {
            let sum = if probe.is_reference {
                &mut self.reference
            } else {
                &mut tally
            };
            let lost = (probe.id != id).into();
            *sum = sum.plus(Tally { sent: 1, lost });
        }
        let lost = tally.lost;
        if tally.sent > 0 {
            self.count(tally, now);
        }
        let delay = rtt - self.update_base_rtt(rtt, is_loaded, now);
        tally.lost += u32::from(self.kind == Kind::Tcp && delay >= RETRANSMISSION_DELAY);
        let (current, rtt_min) = self.current;
        self.current = (
            current.plus(tally),
            Some(rtt_min.map_or(rtt, |it| it.min(rtt))),
        );
        Finding {
            has_loss: lost > 0,
            is_queued: is_loaded && delay >= QUEUE_MIN,
        }
    }

    pub(super) fn record_liveness_ack(&mut self, rtt: Duration, now: Instant) {
        self.count(Tally { sent: 1, lost: 0 }, now);
        self.update_base_rtt(rtt, false, now);
    }

    pub(super) fn begin_periods(&mut self) {
        self.current = Default::default();
        if !self.is_undecided() {
            self.forget_periods();
        }
    }

    /// Returns whether the last investigation has found loss, but had too few acknowledgements for a verdict.
    pub(super) fn is_undecided(&self) -> bool {
        let total = self.total();
        total.lost > 0 && total.sent < VERDICT_PROBES_MIN && self.periods.len() < PERIODS_MAX
    }

    fn total(&self) -> Tally {
        let tallies = self.periods.iter().map(|period| period.tally);
        tallies.fold(Tally::default(), Tally::plus)
    }

    fn forget_periods(&mut self) {
        self.periods.clear();
        self.reference = Tally::default();
    }

    /// Returns whether small probes were spared the loss of large ones. A policer or a queue counts bytes, and a fault does
    /// not.
    fn spares_small_probes(&self, large: Tally) -> bool {
        let expected = self.reference.sent * large.lost / large.sent.max(1);
        expected >= 3 && self.reference.lost <= expected / 4
    }

    /// Ends a period of an investigation. Returns whether the period had loss or a standing queue.
    pub(super) fn end_period(&mut self, load: &Load, now: Instant) -> bool {
        let (tally, rtt_min) = std::mem::take(&mut self.current);
        let delay = rtt_min.zip(self.base_rtt);
        let delay = delay.map(|(rtt, (_, base))| rtt.saturating_sub(base));
        let queue_delay = delay.filter(|delay| *delay >= QUEUE_MIN && load.is_steady(now));
        self.periods.push(Period {
            tally,
            queue_delay,
            // The TCP tunnel's own traffic delays its probes.
            is_loss_explained: queue_delay.is_some()
                || (self.kind == Kind::Tcp && load.is_bulk(now))
                || load.is_heavy(now),
        });
        tally.lost > 0 || queue_delay.is_some()
    }

    /// Draws the conclusion from the periods of an investigation.
    pub(super) fn judge(&mut self, now: Instant) {
        let tallies = || self.periods.iter().map(|period| period.tally);
        let total = self.total();
        if total.sent < VERDICT_PROBES_MIN {
            // A tunnel that is down or closed gets a fresh verdict when it returns.
            if total.sent == 0 && self.avoided.is_none_or(|(_, until)| until <= now) {
                (self.verdict, self.avoided) = (None, None);
            }
            return;
        }
        let keeps_losing = total.reaches(LOSSY_PERCENT)
            && tallies().filter(|it| it.lost > 0).count() > 1
            && tallies().all(|it| it.lost > 0 || it.sent < PERIOD_PROBES_MIN);
        let explained = self.periods.iter().filter(|it| it.is_loss_explained);
        let is_explained =
            2 * explained.count() > self.periods.len() || self.spares_small_probes(total);
        let queue_delay = self.periods.iter().map(|it| it.queue_delay).min().flatten();
        let quality = match self.quality() {
            // More traffic does not turn a faulty path into a full one.
            PathQuality::Lossy if total.reaches(CLEAN_PERCENT) => PathQuality::Lossy,
            _ if keeps_losing && !is_explained => PathQuality::Lossy,
            _ if keeps_losing || queue_delay.is_some() => PathQuality::Full,
            PathQuality::Clean | PathQuality::Lossy | PathQuality::Full => PathQuality::Clean,
        };
        self.verdict = Some(quality);
        let queue_delay = queue_delay.filter(|_| quality == PathQuality::Full);
        self.queue_delay = queue_delay.unwrap_or_default();
        if quality != PathQuality::Lossy {
            if self.avoided.take_if(|(_, until)| *until <= now).is_some() {
                self.released_at = Some(now);
            }
        } else if total.reaches(AVOIDED_PERCENT) || self.is_avoided() {
            self.avoid(now);
        }
    }

    fn avoid(&mut self, now: Instant) {
        if !self.is_avoided() {
            let has_relapsed = self.released_at.is_some_and(|at| now < at + RELAPSE_TIME);
            self.hold = if has_relapsed {
                (self.hold * 2).min(HOLD_MAX)
            } else {
                HOLD_MIN
            };
        }
        self.avoided = Some((self.avoided_since().unwrap_or(now), now + self.hold));
    }

    fn count(&mut self, tally: Tally, now: Instant) {
        match self.buckets.back_mut() {
            Some((at, last)) if now < *at + BUCKET => *last = last.plus(tally),
            Some(_) | None => {
                self.expire(now);
                self.buckets.push_back((now, tally));
            }
        }
    }

    /// Returns the round-trip time of the path without a queue, which is at most `rtt`.
    fn update_base_rtt(&mut self, rtt: Duration, is_loaded: bool, now: Instant) -> Duration {
        let memory = if is_loaded {
            LOADED_RTT_MEMORY
        } else {
            UNLOADED_RTT_MEMORY
        };
        self.base_rtt
            .take_if(|(at, base)| rtt <= *base || *at + memory < now);
        self.base_rtt.get_or_insert((now, rtt)).1
    }
}
