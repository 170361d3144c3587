//! A delay line between two TUN devices. It does what netem does, which not every kernel has.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, ErrorKind, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use lab::polling::Stopwatch;
use lab::seeded_random::Chance;
use linux::datapath::tap::{READ_BYTES, Tap};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

/// How often an empty line checks whether it should stop.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// One thread for each direction. They end when this value is dropped.
pub(super) struct DelayLine {
    is_stopped: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl DelayLine {
    /// Delays each packet by `delay`, plus or minus a random time of up to `jitter`, so packets can overtake each other.
    pub(super) fn start(devices: [Tap; 2], delay: Duration, jitter: Duration) -> Self {
        let devices = Arc::new(devices);
        let is_stopped = Arc::new(AtomicBool::new(false));

        let mut threads = Vec::new();
        for side in [0, 1] {
            let devices = Arc::clone(&devices);
            let is_stopped = Arc::clone(&is_stopped);
            let queue = Queue::new(delay, jitter, side as u64);
            threads.push(thread::spawn(move || {
                forward(&devices[side], &devices[1 - side], queue, &is_stopped)
                    .expect("the devices of a delay line work until it stops");
            }));
        }
        Self {
            is_stopped,
            threads,
        }
    }
}

impl Drop for DelayLine {
    fn drop(&mut self) {
        self.is_stopped.store(true, Relaxed);
        for thread in self.threads.drain(..) {
            // A line that has failed must not be taken for a gap in traffic.
            assert!(thread.join().is_ok() || thread::panicking());
        }
    }
}

fn forward(input: &Tap, output: &Tap, mut queue: Queue, is_stopped: &AtomicBool) -> io::Result<()> {
    let clock = Stopwatch::start();
    let mut buffer = vec![0; READ_BYTES];

    while !is_stopped.load(Relaxed) {
        while let Some(packet) = queue.pop_due(clock.elapsed()) {
            output.write(&[IoSlice::new(&packet)])?;
        }

        match input.read(&mut buffer) {
            Ok(length) => queue.push(buffer[..length].to_vec(), clock.elapsed()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                let timeout = queue.time_to_next(clock.elapsed());
                wait_readable(input, timeout.unwrap_or(IDLE_TIMEOUT))?;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn wait_readable(device: &Tap, timeout: Duration) -> io::Result<()> {
    let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
    match poll(&mut [PollFd::new(device, PollFlags::IN)], Some(&timeout)) {
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// The packets in flight in one direction, ordered by the time at which they are due.
struct Queue {
    delay: Duration,
    jitter: Duration,
    chance: Chance,
    packets: BinaryHeap<Reverse<(Duration, Vec<u8>)>>,
}

impl Queue {
    fn new(delay: Duration, jitter: Duration, seed: u64) -> Self {
        Self {
            delay,
            jitter,
            chance: Chance::new(seed),
            packets: BinaryHeap::new(),
        }
    }

    fn push(&mut self, packet: Vec<u8>, now: Duration) {
        let due = now + self.delay - self.jitter + self.chance.time(2 * self.jitter);
        self.packets.push(Reverse((due, packet)));
    }

    fn time_to_next(&self, now: Duration) -> Option<Duration> {
        let Reverse((due, _)) = self.packets.peek()?;
        Some(due.saturating_sub(now))
    }

    fn pop_due(&mut self, now: Duration) -> Option<Vec<u8>> {
        if !self.time_to_next(now)?.is_zero() {
            return None;
        }
        let Reverse((_, packet)) = self.packets.pop()?;
        Some(packet)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_leave_within_the_jitter_and_only_jitter_reorders_them() {
        let delay = Duration::from_millis(75);
        for jitter in [0, 5].map(Duration::from_millis) {
            let mut queue = Queue::new(delay, jitter, 1);
            for number in 0..100 {
                queue.push(vec![number], Duration::from_micros(1 + u64::from(number)));
            }

            assert_eq!(queue.pop_due(delay - jitter), None);
            let end = delay + jitter + Duration::from_micros(100);
            let packets: Vec<_> = std::iter::from_fn(|| queue.pop_due(end)).collect();
            assert_eq!(packets.len(), 100);
            assert_eq!(packets.is_sorted(), jitter.is_zero());
        }
    }
}
