//! Programs that work in turns: each line that they read is a number of milliseconds, and each that they print says what
//! came of as many.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use crate::polling::Stopwatch;

const PORT: u16 = 7779;
/// Of each write and read, and between two looks at what is due: both as `iperf3 -b` has them.
const BLOCK_BYTES: usize = 128 * 1024;
const TICK: Duration = Duration::from_millis(1);
/// What streams are made of, and the byte after which a sender waits until the [`sink`] has sent it back.
const FILLER: u8 = 7;
const MARK: u8 = 0;
/// A sender that ends so much later than it should was held up.
const LATE: Duration = Duration::from_millis(10);
/// Reading the clock never takes so long; an interrupt does.
const GAP: Duration = Duration::from_nanos(600);

/// Says 0 when it is ready.
fn take_turns(mut turn: impl FnMut(Duration) -> io::Result<f64>) -> io::Result<String> {
    println!("0");
    for line in io::stdin().lines() {
        let millis = line?.parse().map_err(io::Error::other)?;
        println!("{}", turn(Duration::from_millis(millis))?);
    }
    Ok(String::new())
}

/// Wants its core all the time; says for how many seconds it had to do without.
pub(super) fn spin() -> io::Result<String> {
    take_turns(|time| {
        let (clock, mut last, mut lost) = (Stopwatch::start(), Duration::ZERO, Duration::ZERO);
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

/// Sends to a [`sink`] at this rate; says how many gigabits, or 0 if that took too long.
pub(super) fn pace(
    address: &str,
    megabits_per_second: u64,
    patience: Duration,
) -> io::Result<String> {
    let mut stream = TcpStream::connect((address, PORT))?;
    stream.set_write_timeout(Some(patience))?;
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
        let is_late = clock.elapsed() > time + LATE;
        Ok(if is_late { 0.0 } else { bits / 1e9 })
    })
}

/// Sends to a [`sink`] as fast as it can; says how many gigabits, when all of them have been read.
pub(super) fn pour(address: &str, patience: Duration) -> io::Result<String> {
    let mut stream = TcpStream::connect((address, PORT))?;
    #[cfg(feature = "harness")]
    rustix::net::sockopt::set_tcp_congestion(&stream, super::CONGESTION_CONTROL)?;
    stream.set_write_timeout(Some(patience))?;
    stream.set_read_timeout(Some(patience))?;
    let block = vec![FILLER; BLOCK_BYTES];
    take_turns(|time| {
        let (clock, mut bits) = (Stopwatch::start(), 0.0);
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

/// Reads one stream to its end. Says 0 when it listens.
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
