//! The seam between batching and one kind of tunnel on the way in: whose a datagram is, what opens it, where its frames are.

use std::fmt;
use std::net::SocketAddr;
use std::ops::Range;

use crate::frame::compiled::Hop;
use crate::frame::counters::DropReason;
use crate::frame::framing::{Framing, ParsedFrame};

/// Opens what one receive call gave. Nearly always all of that is of one tunnel, which it may remember.
pub trait Decoder<'p, F: Framing> {
    /// What is wrong with a datagram.
    type Error: fmt::Display;

    /// Where they all came from.
    fn source(&self) -> SocketAddr;

    /// Opens one in place.
    fn open(&mut self, datagram: &mut [u8]) -> Decoded<'p, F, Self::Error>;

    /// The first frame of what is left of the one that was opened last.
    fn first_frame(&self, body: &[u8]) -> Option<Result<ParsedFrame, Self::Error>>;
}

/// What a datagram turns out to be.
pub enum Decoded<'p, F: Framing, E> {
    /// Of this neighbour, with frames in this place.
    Frames(&'p Hop<F>, Range<usize>),
    /// Something without frames that was taken care of.
    Consumed,
    /// A heartbeat, by all that shows outside, of somebody without a tunnel.
    StrayHeartbeat,
    /// Anything else of no tunnel.
    Unattributed(DropReason),
    /// Authentic, but received before.
    Replayed(&'p Hop<F>),
    /// It names this neighbour's tunnel, and is none of it.
    Forged(&'p Hop<F>, E),
}
