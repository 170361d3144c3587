//! Answers of other resolvers, and of whoever pretends to be one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use arbitrary::{Result, Unstructured};
use names::Transport;
use names::upstream::{DnsClient, DnsForwarder, ExchangeId, ForwarderOutput, UpstreamSocketId};

use crate::shell::base;

/// Things that happen in one input.
const EVENTS_MAX: usize = 200;
const PATIENCE: Duration = Duration::from_secs(5);

/// Everybody gets one reply in time, of a size it can take and under its own number, whatever resolvers say; and
/// nothing stays open.
pub fn run(bytes: &[u8]) {
    let mut scene = Scene {
        upstream: DnsForwarder::new(PATIENCE, [7; 32]),
        now: base(),
        open: BTreeSet::new(),
        sent: Vec::new(),
        exchanges: Vec::new(),
        waiting: BTreeMap::new(),
        asked: 0,
    };
    let servers: [SocketAddr; 2] = [1, 2].map(|last| ([10, 0, 0, last], 53).into());
    scene.upstream.set_servers(&servers, scene.now);
    scene.drain();
    let mut input = Unstructured::new(bytes);
    for _ in 0..EVENTS_MAX {
        if input.is_empty() || scene.happen(&mut input).is_err() {
            break;
        }
        scene.drain();
    }
    scene.wait(PATIENCE);
    assert_eq!(scene.waiting, BTreeMap::new(), "nobody waits for ever");
    scene.wait(2 * PATIENCE);
    assert_eq!(scene.open, BTreeSet::new(), "no port stays open");
    assert_eq!(scene.upstream.waiting(), 0);
}

struct Scene {
    upstream: DnsForwarder<u32>,
    now: std::time::Instant,
    open: BTreeSet<UpstreamSocketId>,
    /// What was asked of resolvers, and on which port.
    sent: Vec<(UpstreamSocketId, Vec<u8>)>,
    exchanges: Vec<(ExchangeId, Vec<u8>)>,
    /// Who waits, how much it can take, and its question's number.
    waiting: BTreeMap<u32, (usize, [u8; 2])>,
    asked: u32,
}

impl Scene {
    fn happen(&mut self, input: &mut Unstructured<'_>) -> Result<()> {
        match input.int_in_range(0..=5)? {
            0 | 1 => self.ask(input)?,
            2 | 3 if !self.sent.is_empty() => {
                let at = input.choose_index(self.sent.len())?;
                let (port, question) = self.sent[at].clone();
                let answer = answer(input, &question)?;
                self.upstream.handle_response(port, &answer, self.now);
            }
            4 if !self.exchanges.is_empty() => {
                let at = input.choose_index(self.exchanges.len())?;
                let (exchange, question) = self.exchanges.swap_remove(at);
                let answer = answer(input, &question)?;
                self.upstream
                    .handle_tcp_response(exchange, Some(&answer), self.now);
            }
            _ => {
                let millis: u16 = input.arbitrary()?;
                if let Some((port, _)) = self.sent.pop() {
                    self.upstream.handle_port_failure(port, self.now);
                }
                self.drain();
                self.wait(Duration::from_millis(u64::from(millis % 2000)));
            }
        }
        Ok(())
    }

    fn ask(&mut self, input: &mut Unstructured<'_>) -> Result<()> {
        let is_stream = input.arbitrary()?;
        let limit = if is_stream {
            65_535
        } else {
            512 + usize::from(input.arbitrary::<u8>()?)
        };
        let label = input.int_in_range(b'a'..=b'd')?;
        let id = [0, label];
        let mut question = vec![0, label, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 1, label];
        question.extend_from_slice(b"\x07example\x00\x00\x01\x00\x01");
        let asker = DnsClient {
            address: [10, 32, 0, label].into(),
            transport: if is_stream {
                Transport::Stream
            } else {
                Transport::Datagram
            },
            limit,
            reply_to: self.asked,
        };
        self.waiting.insert(self.asked, (limit, id));
        self.asked += 1;
        self.upstream.handle_query(asker, &question, self.now);
        Ok(())
    }

    fn wait(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(at) = self.upstream.poll_timeout().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.upstream.handle_timeout(self.now);
            self.drain();
        }
        self.now = end;
    }

    fn drain(&mut self) {
        while let Some(output) = self.upstream.poll_output() {
            match output {
                ForwarderOutput::Open { port, .. } => {
                    assert!(self.open.insert(port), "ports are new")
                }
                ForwarderOutput::Close { port } => assert!(self.open.remove(&port), "it is open"),
                ForwarderOutput::Send { port, message } => {
                    assert!(self.open.contains(&port));
                    self.sent.push((port, message));
                }
                ForwarderOutput::TcpExchange {
                    exchange, message, ..
                } => self.exchanges.push((exchange, message)),
                ForwarderOutput::Reply { to, message } => {
                    let (limit, id) = self.waiting.remove(&to).expect("one reply for each");
                    assert!(message.len() <= limit, "{} of {limit}", message.len());
                    assert_eq!(message[..2], id);
                }
                ForwarderOutput::ConditionChanged { .. } => {}
            }
        }
    }
}

/// Something that begins as an answer to the question does, or anything.
fn answer(input: &mut Unstructured<'_>, question: &[u8]) -> Result<Vec<u8>> {
    let length = input.int_in_range(0..=1500)?;
    let rest = input.bytes(input.len().min(length))?;
    if input.arbitrary()? {
        return Ok(rest.to_vec());
    }
    let mut answer = question.to_vec();
    answer[2] |= 0x80;
    let flags: [u8; 5] = input.arbitrary()?;
    answer[2] |= flags[0] & 2;
    answer[3] = flags[1] & 0x0f;
    answer[7] = flags[2];
    answer[9] = flags[3];
    answer[11] = flags[4];
    answer.extend_from_slice(rest);
    Ok(answer)
}
