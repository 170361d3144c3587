//! What a link's traffic tells its estimators. The data plane reports a first frame, and the link's counters are read a
//! moment later, which makes it report the next frame again. An idle link costs nothing.

use std::time::{Duration, Instant};

/// The delay from a frame to the reading of the counters.
const READ_DELAY: Duration = Duration::from_millis(250);
/// For how long after a frame a link counts as sending.
const SENDING_TIME: Duration = Duration::from_secs(3);
/// If fewer bytes than this were sent between two readings, no frame can have exceeded any path's MTU.
const LARGE_BYTES_MIN: u64 = 450;

/// The counters of a link, over all its tunnels. They exclude probes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FrameCounts {
    /// The bytes of all sent frames.
    pub sent_bytes: u64,
    /// The number of received frames.
    pub received_frames: u64,
    /// The source ports that flows have asked for since the last reading, with bit `n` for port `n`.
    pub wanted_ports: u16,
}

/// The recent traffic of one link.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    pub(crate) counts: FrameCounts,
    counted_at: Option<Instant>,
    read_at: Option<Instant>,
    sent_at: Option<Instant>,
    /// When the first frame since the last reading was sent.
    first_frame_at: Option<Instant>,
    /// When we last sent a frame and then received nothing for [`READ_DELAY`]. The path may have failed, so it is probed.
    pub(super) unanswered_frame_at: Option<Instant>,
    /// The last reading that counted at least [`LARGE_BYTES_MIN`] new bytes. One of those frames may have exceeded the
    /// path's MTU, so the MTU is checked again.
    pub(super) large_frames_at: Option<Instant>,
    /// When the data plane last had a batch of datagrams to send.
    pub(super) batch_at: Option<Instant>,
    /// A frame is known to have arrived after this time.
    pub(crate) received_after: Option<Instant>,
}

impl Activity {
    pub(crate) fn record_frame(&mut self, now: Instant) {
        self.sent_at = Some(now);
        self.first_frame_at.get_or_insert(now);
        self.read_at.get_or_insert(now + READ_DELAY);
    }

    pub(crate) const fn record_batch(&mut self, now: Instant) {
        self.batch_at = Some(now);
    }

    pub(crate) fn record_counts(&mut self, counts: FrameCounts, now: Instant) {
        let before = std::mem::replace(&mut self.counts, counts);
        let previous_reading = self.counted_at.replace(now);
        if counts.sent_bytes.saturating_sub(before.sent_bytes) >= LARGE_BYTES_MIN {
            self.large_frames_at = self.sent_at.map(|_| now);
        }

        let first_frame_at = self.first_frame_at.take_if(|at| *at + READ_DELAY <= now);
        if counts.received_frames != before.received_frames {
            self.received_after = previous_reading;
        } else if first_frame_at.is_some() {
            self.unanswered_frame_at = first_frame_at;
        }
    }

    /// Schedules a reading of the counters for now, unless one is already scheduled.
    pub(crate) fn request_counts(&mut self, now: Instant) {
        self.read_at.get_or_insert(now);
    }

    pub(crate) const fn poll_timeout(&self) -> Option<Instant> {
        self.read_at
    }

    /// Returns whether the counters are to be read now.
    pub(crate) fn take_due_reading(&mut self, now: Instant) -> bool {
        self.read_at.take_if(|at| *at <= now).is_some()
    }

    pub(crate) fn is_sending(&self, now: Instant) -> bool {
        self.sent_at.is_some_and(|at| now < at + SENDING_TIME)
    }
}
