//! How an address is exposed, and the stored form of that.

use serde::{Deserialize, Serialize};

/// The store key of the exposed addresses.
pub(crate) const EXPOSED: &str = "exposed";
/// The store key of the record that a takeover from Weave Net leaves (`state::weave`).
pub(crate) const IMPORTED: &str = "imported";

/// How an address is exposed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Exposure {
    /// Whether traffic between its subnet and other networks is masqueraded.
    pub(crate) masquerade: bool,
    /// Whether every machine may route into its subnet, as with Weave Net. `None` keeps that as it is, and means no for a new address.
    pub(crate) is_open: Option<bool>,
}

/// The stored form of an exposed address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExposedRecord {
    pub(crate) address: String,
    pub(crate) masquerade: bool,
    /// Absent if release 0.5.0 or a takeover wrote the record. The address is then open only on a host that was taken over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) is_open: Option<bool>,
}
