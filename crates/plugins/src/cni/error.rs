//! The errors of a CNI plugin.

use serde::Deserialize;

/// The error codes of the specification, and Weft's one for everything else.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    /// The version is not supported, or lacks the operation.
    IncompatibleVersion = 1,
    /// The configuration has a field that is not supported.
    UnsupportedField = 2,
    /// An environment variable is missing or invalid.
    InvalidEnvironment = 4,
    /// Reading or writing failed.
    Io = 5,
    /// The input cannot be decoded.
    Undecodable = 6,
    /// The configuration is invalid.
    InvalidConfig = 7,
    /// The condition may clear up.
    TryAgainLater = 11,
    /// The plugin cannot serve ADD.
    NotAvailable = 50,
    /// Any other failure, with the code that Weave Net used for all.
    Other = 100,
}

/// An error object.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Error {
    /// A [`Code`], or the code of a delegated plugin.
    pub code: u32,
    /// The cause and the fix.
    #[serde(rename = "msg", default)]
    pub message: String,
    /// Further text, which runtimes append to the message.
    #[serde(default)]
    pub details: String,
}

impl Error {
    /// Returns an error without details.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            code: code as u32,
            message: message.into(),
            details: String::new(),
        }
    }

    /// Returns the error that a delegated plugin printed.
    pub fn of_delegate(name: &str, output: &[u8]) -> Self {
        match serde_json::from_slice::<Self>(output) {
            Ok(error) => Self {
                message: format!("{name}: {}", error.message),
                ..error
            },
            Err(_) => Self::new(
                Code::Other,
                format!("{name} failed without an error object"),
            ),
        }
    }

    pub(super) fn undecodable(error: &serde_json::Error) -> Self {
        let error = String::from_iter(error.to_string().chars().take(300));
        Self::new(
            Code::Undecodable,
            format!("cannot decode the network configuration: {error}"),
        )
    }
}
