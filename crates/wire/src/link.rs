//! The id of a link. It is never sent. It is defined here because every crate that deals with connections depends on
//! this one.

/// Identifies one TCP connection with its handshake, tunnels, counters and status. The core numbers the links that it
/// dials, and the I/O shell those that it accepts.
///
/// Invariant: never used again within a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(u64);

impl LinkId {
    /// The n-th link we dialled.
    pub const fn outbound(n: u64) -> Self {
        Self(n << 1)
    }

    /// The n-th link we accepted.
    pub const fn inbound(n: u64) -> Self {
        Self(n << 1 | 1)
    }

    /// The one with this [number](Self::number).
    pub const fn numbered(number: u64) -> Self {
        Self(number)
    }

    /// The n that the next link of its direction may have.
    pub const fn next(self) -> u64 {
        (self.0 >> 1) + 1
    }

    /// Whether we dialled it.
    pub const fn is_outbound(self) -> bool {
        self.0 & 1 == 0
    }

    /// A number unique among all links of this process.
    pub const fn number(self) -> u64 {
        self.0
    }
}
