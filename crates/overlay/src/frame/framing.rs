//! The seam between batching and one kind of tunnel: what stands around frames in a datagram, and
//! what seals it. With the way back ([`Opening`](super::opening::Opening)) that is all in which kinds differ.
//!
//! ```text
//! datagram   head | frame head | frame | frame head | frame | … | tail
//! ```

use std::ops::Range;

use wire::ethernet::sum;

use crate::frame::fib::{Envelope, FrameKind};
use crate::frame::segment::SuperFrame;

/// How the datagrams of one tunnel are laid out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    /// Bytes of a datagram in front of the first frame's head.
    pub head_bytes: usize,
    /// Bytes in front of each frame.
    pub frame_head_bytes: usize,
    /// Frames in one datagram at most.
    pub frames_max: usize,
}

/// One frame of an opened datagram.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParsedFrame {
    /// Who it is from and for.
    pub envelope: Envelope,
    /// Where it is.
    pub frame: Range<usize>,
    /// Where the next one starts.
    pub next: usize,
}

/// A frame that is in its place in a datagram.
#[derive(Debug, Clone, Copy)]
pub struct WrittenFrame<'f> {
    /// The bytes.
    pub bytes: &'f [u8],
    /// What it was cut from just now, if it was.
    pub cut: Option<&'f SuperFrame>,
}

impl WrittenFrame<'_> {
    /// The [`sum`] of all its bytes, or a number that folds alike.
    #[inline]
    pub fn sum(self) -> u64 {
        match self.cut {
            Some(cut) => cut.sum_of(self.bytes),
            None => sum(self.bytes),
        }
    }
}

/// What one kind of tunnel puts around frames. The value knows what names a snapshot's frame heads
/// may say; what lasts as long as a tunnel is in the tunnel.
pub trait Framing: Clone {
    /// What the datagrams of one tunnel share, in both directions and on all threads: keys, numbers
    /// handed out once, replay windows.
    type Tunnel;
    /// What the ends of a tunnel say to each other in frames.
    type Special;

    /// Whether a tunnel's frame heads can say this.
    fn can_address(&self, _tunnel: &Self::Tunnel, _envelope: Envelope) -> bool {
        true
    }

    /// How datagrams of this tunnel are laid out.
    fn layout(tunnel: &Self::Tunnel) -> Layout;

    /// Bytes behind so many bytes of frames and their heads: padding, authenticator.
    fn tail_bytes(tunnel: &Self::Tunnel, body_bytes: usize) -> usize;

    /// Writes what stands in front of a frame that is in its place already.
    fn write_frame_head(
        &self,
        tunnel: &Self::Tunnel,
        envelope: Envelope,
        head: &mut [u8],
        frame: WrittenFrame<'_>,
    );

    /// Completes a datagram whose frames are in place: takes a number, of its own space if there is
    /// one for DF datagrams, writes head and tail, and seals. False: no number is left, or no key.
    fn seal(&self, tunnel: &Self::Tunnel, is_df: bool, datagram: &mut [u8]) -> bool;

    /// What a frame out of a datagram is.
    fn classify(frame: &[u8]) -> FrameKind<Self::Special>;
}
