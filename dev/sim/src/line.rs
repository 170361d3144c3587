//! One direction of a real link between two sites: delay, jitter, and a bottleneck with a buffer that other traffic shares.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

/// The size of the packets of the cross traffic.
const CROSS_PACKET_BYTES: u64 = 1500;
/// Linux's shortest retransmission timeout.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);

/// The properties of one direction of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LineConfig {
    /// The delay of an empty line.
    pub delay: Duration,
    /// The most that a datagram is delayed at random, which reorders datagrams.
    pub jitter: Duration,
    /// The rate of the bottleneck, which must not be zero.
    pub bytes_per_sec: u64,
    /// The size of the bottleneck's buffer. It counts bytes, and drops the packets that do not fit.
    pub buffer_bytes: u64,
    /// The rate at which other traffic arrives at the bottleneck.
    pub cross_bytes_per_sec: u64,
    /// The share of packets that are lost at random.
    pub loss_percent: u32,
}

/// A line and its queue.
#[derive(Debug)]
pub struct Line {
    config: LineConfig,
    /// When the queue will be empty.
    idle_at: Duration,
    /// When the next packet of the cross traffic arrives.
    cross_at: Duration,
}

impl Line {
    /// Creates a line whose queue is empty at `now`.
    pub const fn new(config: LineConfig, now: Duration) -> Self {
        Self {
            config,
            idle_at: now,
            cross_at: now,
        }
    }

    /// Changes the properties. What is in the queue stays there.
    pub fn configure(&mut self, config: LineConfig, rng: &mut StdRng, now: Duration) {
        self.queue_cross_traffic(rng, now);
        self.config = config;
    }

    /// Returns how long a datagram takes, or `None` if the buffer has no room for it.
    pub fn send_datagram(
        &mut self,
        bytes: usize,
        rng: &mut StdRng,
        now: Duration,
    ) -> Option<Duration> {
        self.queue_cross_traffic(rng, now);
        let wait = self.enqueue(bytes as u64, now)?;
        if self.is_lost(rng) {
            return None;
        }
        Some(wait + self.config.delay + self.config.jitter.mul_f64(rng.random()))
    }

    /// Returns how long a TCP segment takes. It waits behind the queue, and is retransmitted if it is lost.
    pub fn segment_delay(&mut self, rng: &mut StdRng, now: Duration) -> Duration {
        self.queue_cross_traffic(rng, now);
        let delay = self.idle_at.saturating_sub(now) + self.config.delay;
        if self.is_lost(rng) {
            return delay + RETRANSMISSION_TIMEOUT;
        }
        delay
    }

    fn is_lost(&self, rng: &mut StdRng) -> bool {
        self.config.loss_percent > 0 && rng.random_ratio(self.config.loss_percent, 100)
    }

    fn queue_cross_traffic(&mut self, rng: &mut StdRng, now: Duration) {
        if self.config.cross_bytes_per_sec == 0 {
            self.cross_at = now;
            return;
        }
        let interval = transfer_time(CROSS_PACKET_BYTES, self.config.cross_bytes_per_sec);
        while self.cross_at <= now {
            self.enqueue(CROSS_PACKET_BYTES, self.cross_at);
            self.cross_at += interval.mul_f64(rng.random_range(0.5..1.5));
        }
    }

    /// Returns how long the packet waits until it has left the bottleneck.
    fn enqueue(&mut self, bytes: u64, now: Duration) -> Option<Duration> {
        let time = |bytes| transfer_time(bytes, self.config.bytes_per_sec);
        let wait = self.idle_at.saturating_sub(now) + time(bytes);
        if wait > time(self.config.buffer_bytes) {
            return None;
        }
        self.idle_at = now + wait;
        Some(wait)
    }
}

fn transfer_time(bytes: u64, bytes_per_sec: u64) -> Duration {
    Duration::from_nanos(bytes * 1_000_000_000 / bytes_per_sec)
}
