//! How hosts find each other and stay connected.

pub(crate) mod idle;
pub(crate) mod peer_name;
pub(crate) mod reach;
pub(crate) mod stale_links;
pub(crate) mod targets;
pub(crate) mod topology;
