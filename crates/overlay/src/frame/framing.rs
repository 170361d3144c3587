//! The interface between batching and one kind of tunnel when sending: the headers and trailer of a datagram, and its
//! encryption. This and [`Decoder`](super::decoder::Decoder), for receiving, are all that differs between kinds.
//!
//! ```text
//! datagram   head | frame head | frame | frame head | frame | … | tail
//! ```

use std::ops::Range;

use wire::ethernet::sum;

use crate::frame::fib::{Envelope, FrameKind};
use crate::frame::segment::GsoLayout;

/// How the datagrams of one tunnel are laid out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    /// The size in bytes of the datagram header, which precedes the first frame header.
    pub head_bytes: usize,
    /// The size in bytes of each frame header.
    pub frame_head_bytes: usize,
    /// The maximum number of frames in one datagram.
    pub frames_max: usize,
}

/// One frame in a decrypted datagram.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParsedFrame {
    /// The frame's origin and destination peers.
    pub envelope: Envelope,
    /// The frame's byte range in the parsed body.
    pub frame: Range<usize>,
    /// The offset at which the next frame's header starts.
    pub next: usize,
}

/// A frame that has been written into a datagram and still needs its frame header.
#[derive(Debug, Clone, Copy)]
pub struct WrittenFrame<'f> {
    /// The Ethernet frame.
    pub bytes: &'f [u8],
    /// The layout of the GSO frame that this frame was just segmented from, if any.
    pub gso_layout: Option<&'f GsoLayout>,
}

impl WrittenFrame<'_> {
    /// Returns the frame's ones' complement [`sum`] (RFC 1071), not yet folded to 16 bits. For a segment of a GSO frame
    /// it is derived from the headers, and equals that sum only after folding.
    #[inline]
    pub fn sum(self) -> u64 {
        match self.gso_layout {
            Some(gso_layout) => gso_layout.sum_of(self.bytes),
            None => sum(self.bytes),
        }
    }
}

/// The encapsulation of one kind of tunnel. A value holds what frame headers need from one forwarding table, such as
/// peer names or short ids. State that lasts as long as a tunnel is in [`Self::Tunnel`].
pub trait Framing: Clone {
    /// The state of one tunnel, shared by both directions and all threads: keys, sequence numbers and replay windows.
    type Tunnel;
    /// The heartbeats and probes that the two ends of a tunnel exchange as frames.
    type Special;

    /// Returns whether the tunnel's frame header can encode this origin and destination.
    fn can_address(&self, _tunnel: &Self::Tunnel, _envelope: Envelope) -> bool {
        true
    }

    /// Returns how datagrams of this tunnel are laid out.
    fn layout(tunnel: &Self::Tunnel) -> Layout;

    /// Returns the size of the trailer (padding and tag) after `body_bytes` of frames and frame headers.
    fn tail_bytes(tunnel: &Self::Tunnel, body_bytes: usize) -> usize;

    /// Writes the header of a frame that is already in the datagram.
    fn write_frame_head(
        &self,
        tunnel: &Self::Tunnel,
        envelope: Envelope,
        head: &mut [u8],
        frame: WrittenFrame<'_>,
    );

    /// Finishes a datagram whose frames are in place: takes a sequence number (from a separate space for DF, if the
    /// kind has one), writes header and trailer, and encrypts. Returns false if there is no number left, or no key.
    fn seal(&self, tunnel: &Self::Tunnel, is_df: bool, datagram: &mut [u8]) -> bool;

    /// Classifies a received frame as container traffic, a heartbeat or probe, or malformed.
    fn classify(frame: &[u8]) -> FrameKind<Self::Special>;
}
