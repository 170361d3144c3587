//! The composed state machine, with hostile peers and with a second kind of tunnel.

mod hostile;
mod second_kind;
