//! Plays the opening of a scene: the steps that are dictated before everything is tried.

use std::rc::Rc;

use wire::ipam::{decode_state, encode_state};

use super::{Action, MESSAGES_MAX, World};
use crate::explore::message::{Kind, Message};
use crate::explore::scene::{Cue, Scene, name, universe};

impl World {
    /// Follows every cue.
    pub(super) fn open(&mut self, scene: &Scene) -> Result<(), String> {
        let mut wish = scene.granted;
        let mut delayed = Vec::new();
        for cue in &scene.staging.opening {
            match *cue {
                Cue::Ask(_) => {
                    self.ask(scene, wish, 0)?;
                    wish += 1;
                }
                Cue::Tell(from, to) => {
                    self.deliver(scene, |message| (message.from, message.to) == (from, to))?
                }
                Cue::Talk(a, b) => self.deliver(scene, |message| is_between(message, a, b))?,
                Cue::Vote(a, b) => {
                    self.deliver(scene, |message| {
                        is_between(message, a, b) && message.kind == Kind::Weft
                    })?;
                }
                Cue::Delay(from, to) => {
                    delayed.extend(
                        self.queue
                            .extract_if(.., |message| (message.from, message.to) == (from, to)),
                    );
                }
                Cue::Lose => self.queue.clear(),
                Cue::Gossip(peer) => self.act(scene, &Action::Timer(peer), 0)?,
                Cue::Calm => self.calm(scene)?,
                Cue::Cut(a, b) => self.act(scene, &Action::Cut(a, b), 0)?,
                Cue::Join(a, b) => self.act(scene, &Action::Join(a, b), 0)?,
                Cue::Lie {
                    from,
                    to,
                    owner,
                    host,
                    newer,
                } => {
                    let lie = self
                        .lie(from, owner, host, newer)
                        .ok_or("who lies has no ring")?;
                    self.send(scene, from, to, Kind::Neighbour, lie)?;
                }
            }
        }

        self.queue.splice(..0, delayed);
        Ok(())
    }

    /// Such messages arrive, oldest first, until there are none.
    fn deliver(&mut self, scene: &Scene, is_due: impl Fn(&Message) -> bool) -> Result<(), String> {
        for _ in 0..MESSAGES_MAX {
            let Some(message) = self.queue.iter().find(|message| is_due(message)) else {
                return Ok(());
            };
            self.act(scene, &Action::Deliver(Rc::clone(message)), 0)?;
        }
        Err("messages never end".to_owned())
    }

    /// The state of a peer, with another owner from an address on, so many versions later.
    fn lie(&self, liar: usize, owner: usize, host: u32, newer: u32) -> Option<Vec<u8>> {
        let mut state = decode_state(&self.peers[liar].state()?).ok()?;
        let entries = &mut state.ring.as_mut()?.entries;
        let token = universe().base() + host;
        let mut at = entries.iter().rposition(|entry| entry.token <= token)?;
        if entries[at].token < token {
            let mut cut = entries[at];
            let rest = &mut entries[at];
            (rest.free, rest.version) = (token - rest.token, rest.version + 1);
            (cut.token, cut.free) = (token, cut.free - rest.free);
            at += 1;
            entries.insert(at, cut);
        }
        entries[at].peer = name(owner);
        entries[at].version += newer;
        Some(encode_state(&state))
    }
}

fn is_between(message: &Message, a: usize, b: usize) -> bool {
    [(a, b), (b, a)].contains(&(message.from, message.to))
}
