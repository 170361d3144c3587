//! The versions of the specification.

use serde_json::{Value, json};

use super::{Code, Error};
use crate::input::quoted;

/// A supported version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Version {
    V0_1_0,
    V0_2_0,
    V0_3_0,
    V0_3_1,
    V0_4_0,
    V1_0_0,
    V1_1_0,
}

impl Version {
    pub(super) const ALL: [Self; 7] = [
        Self::V0_1_0,
        Self::V0_2_0,
        Self::V0_3_0,
        Self::V0_3_1,
        Self::V0_4_0,
        Self::V1_0_0,
        Self::V1_1_0,
    ];

    /// Parses `cniVersion`. A configuration without one has the first version.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut all = Self::ALL.into_iter();
        all.find(|version| text.is_empty() || version.as_str() == text)
    }

    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::V0_1_0 => "0.1.0",
            Self::V0_2_0 => "0.2.0",
            Self::V0_3_0 => "0.3.0",
            Self::V0_3_1 => "0.3.1",
            Self::V0_4_0 => "0.4.0",
            Self::V1_0_0 => "1.0.0",
            Self::V1_1_0 => "1.1.0",
        }
    }
}

/// Returns the version of an input, or the newest if it has no usable one.
pub(super) fn of_input(input: &[u8]) -> Version {
    let input: Option<Value> = serde_json::from_slice(input).ok();
    let version =
        input.and_then(|config| Version::parse(config["cniVersion"].as_str().unwrap_or_default()));
    version.unwrap_or(Version::V1_1_0)
}

/// Returns the result of VERSION.
pub(super) fn report(input: &[u8]) -> Value {
    json!({
        "cniVersion": of_input(input).as_str(),
        "supportedVersions": Version::ALL.map(Version::as_str),
    })
}

/// Returns the error for a version that is not supported.
pub(super) fn incompatible(version: &str) -> Error {
    let supported = Version::ALL.map(Version::as_str).join(", ");
    Error {
        details: format!("cniVersion is {}; use one of {supported}", quoted(version)),
        ..Error::new(Code::IncompatibleVersion, "incompatible CNI versions")
    }
}
