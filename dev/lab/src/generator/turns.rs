//! Programs that work in turns. Each input line is the length of a turn in milliseconds, and each output line is the result
//! of that turn.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use crate::polling::Stopwatch;

const PORT: u16 = 7779;
/// The size of each write and read, and the pacing interval. Both are those of `iperf3 -b`.
const BLOCK_BYTES: usize = 128 * 1024;
const TICK: Duration = Duration::from_millis(1);
/// What streams are made of, and the byte after which a sender waits until the [`sink`] has sent it back.
const FILLER: u8 = 7;
const MARK: u8 = 0;
/// A sender that overruns its turn by more than this was held up.
const OVERRUN_MAX: Duration = Duration::from_millis(10);
/// A longer gap between two readings of the clock means that the thread was interrupted.
const GAP: Duration = Duration::from_nanos(600);

/// Prints 0 when it is ready, then runs one turn for each input line.
fn take_turns(mut turn: impl FnMut(Duration) -> io::Result<f64>) -> io::Result<String> {
    println!("0");
    for line in io::stdin().lines() {
        let millis = line?.parse().map_err(io::Error::other)?;
        println!("{}", turn(Duration::from_millis(millis))?);
    }
    Ok(String::new())
}

/// Busy-loops during each turn, and prints the seconds for which it did not have the core.
pub(super) fn spin() -> io::Result<String> {
    take_turns(|time| {
        let clock = Stopwatch::start();
        let mut last = Duration::ZERO;
        let mut lost = Duration::ZERO;
        while last < time {
            let now = clock.elapsed();
            if now - last > GAP {
                lost += now - last;
            }
            last = now;
        }
        Ok(lost.as_secs_f64())
    })
}

/// Sends to a [`sink`] at this rate. Prints the gigabits of each turn, or 0 if the turn took too long.
pub(super) fn pace(
    address: &str,
    megabits_per_second: u64,
    timeout: Duration,
) -> io::Result<String> {
    let mut stream = TcpStream::connect((address, PORT))?;
    stream.set_write_timeout(Some(timeout))?;
    let block = vec![FILLER; BLOCK_BYTES];

    take_turns(|time| {
        let clock = Stopwatch::start();
        let due = |time: Duration| megabits_per_second as f64 * 1e6 * time.as_secs_f64();
        let mut bits = 0.0;
        while bits < due(time) {
            thread::sleep(TICK);
            let by_now = due(clock.elapsed().min(time));
            while bits < by_now {
                stream.write_all(&block)?;
                bits += (BLOCK_BYTES * 8) as f64;
            }
        }

        let is_late = clock.elapsed() > time + OVERRUN_MAX;
        Ok(if is_late { 0.0 } else { bits / 1e9 })
    })
}

/// Sends to a [`sink`] as fast as it can. Prints the gigabits of each turn, once the sink has read them all.
pub(super) fn pour(address: &str, timeout: Duration) -> io::Result<String> {
    let mut stream = TcpStream::connect((address, PORT))?;
    #[cfg(feature = "harness")]
    rustix::net::sockopt::set_tcp_congestion(&stream, super::CONGESTION_CONTROL)?;
    stream.set_write_timeout(Some(timeout))?;
    stream.set_read_timeout(Some(timeout))?;
    let block = vec![FILLER; BLOCK_BYTES];

    take_turns(|time| {
        let clock = Stopwatch::start();
        let mut bits = 0.0;
        while clock.elapsed() < time {
            stream.write_all(&block)?;
            bits += (BLOCK_BYTES * 8) as f64;
        }

        // Nagle's algorithm could keep the mark back until a delayed acknowledgement comes.
        stream.set_nodelay(true)?;
        stream.write_all(&[MARK])?;
        stream.read_exact(&mut [0])?;
        stream.set_nodelay(false)?;
        Ok(bits / 1e9)
    })
}

/// Reads one stream to its end. Prints 0 when it listens.
pub(super) fn sink(address: &str) -> io::Result<String> {
    let listener = TcpListener::bind((address, PORT))?;
    println!("0");

    let (mut stream, _) = listener.accept()?;
    let mut block = vec![0; BLOCK_BYTES];
    loop {
        let length = stream.read(&mut block)?;
        match block[..length].last() {
            None => return Ok(String::new()),
            Some(&MARK) => stream.write_all(&[MARK])?,
            Some(_) => {}
        }
    }
}
