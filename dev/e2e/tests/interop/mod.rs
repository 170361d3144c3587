//! Networks of Weft and a live Weave Net router.

pub(crate) mod addresses;
pub(crate) mod docker;
pub(crate) mod faults;
pub(crate) mod life;
pub(crate) mod mixes;
pub(crate) mod mtu;
pub(crate) mod names;
pub(crate) mod options;
pub(crate) mod takeover;
