//! Asks a server for names at a steady rate, and tells how long each answer took.
//!
//! One thread that never sleeps: what asks and hears in turns on one core would wait for itself, and call the server slow.

use std::fmt::Write as _;
use std::io::ErrorKind;
use std::net::UdpSocket;
use std::time::Duration;

use crate::polling::{self, Stopwatch};

/// Type A, class IN.
const ADDRESS: [u8; 4] = [0, 1, 0, 1];
/// How long the last answers are waited for.
const LATE: Duration = Duration::from_millis(200);

/// Asks for each name of a list in turn, so many times a second, for a while. Returns a line for each question: when
/// it was sent and how long its answer took, in microseconds, the first since 1970.
pub(super) fn run(
    server: &str,
    names: &str,
    per_second: u32,
    time: Duration,
) -> std::io::Result<String> {
    let questions: Vec<Vec<u8>> = names.lines().filter_map(question).collect();
    let mut questions = questions.iter().cycle().peekable();
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect((server, 53))?;
    socket.set_nonblocking(true)?;
    // When each was sent, and how long it took; what is not answered took at least so long.
    let mut asked: Vec<(Duration, Duration)> = Vec::new();
    let mut bytes = [0; 1500];
    let (start, clock) = (polling::since_1970(), Stopwatch::start());
    while clock.elapsed() < time + LATE {
        let now = clock.elapsed();
        if now < time && now * per_second >= Duration::from_secs(asked.len() as u64) {
            let question = questions.peek().ok_or(ErrorKind::InvalidInput)?;
            let number = (asked.len() as u16).to_be_bytes();
            bytes[..question.len()].copy_from_slice(question);
            bytes[..2].copy_from_slice(&number);
            match socket.send(&bytes[..question.len()]) {
                Ok(_) => {
                    asked.push((now, LATE));
                    questions.next();
                }
                // Nobody takes in what was sent before: it is asked as soon as somebody does.
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        match socket.recv(&mut bytes) {
            Ok(_) => {
                let number = u16::from_be_bytes([bytes[0], bytes[1]]);
                // The last that had this number.
                let behind = (asked.len() as u16).wrapping_sub(number).wrapping_sub(1);
                let at = asked.len().checked_sub(usize::from(behind) + 1);
                // Who says that it failed has not answered.
                let at = at.filter(|_| bytes[3] & 15 == 0);
                if let Some((sent, took)) = at.and_then(|at| asked.get_mut(at)) {
                    *took = (*took).min(clock.elapsed() - *sent);
                }
            }
            // Others on this core may have something to do.
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::yield_now(),
            Err(error) => return Err(error),
        }
    }
    let mut text = String::new();
    for (sent, took) in asked {
        let _ = writeln!(text, "{} {}", (start + sent).as_micros(), took.as_micros());
    }
    Ok(text)
}

/// The question of a line such as `host1.weave.local A`.
fn question(line: &str) -> Option<Vec<u8>> {
    let (name, _) = line.split_once(' ')?;
    // Recursion is desired; one question.
    let mut message = vec![0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        message.push(u8::try_from(label.len()).ok()?);
        message.extend_from_slice(label.as_bytes());
    }
    message.push(0);
    message.extend_from_slice(&ADDRESS);
    Some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_becomes_a_question() {
        let message = question("a.bc A").expect("a question");
        assert_eq!(message[12..], *b"\x01a\x02bc\0\0\x01\0\x01");
        assert_eq!(question(""), None);
    }
}
