//! Why a verb did not do what was asked.

mod usage_error;

pub(crate) use usage_error::UsageError;

/// Why a verb did not do what was asked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// Wrong words.
    #[error("invalid arguments")]
    Wrong(UsageError),
    /// A message for standard error and an exit status.
    #[error("{message}")]
    Exit {
        /// What happened; may be empty.
        message: String,
        /// Exit status.
        code: u8,
    },
    /// Nobody listens. Some verbs do without a daemon.
    #[error("{message}")]
    Absent {
        /// Why not, as far as that is known.
        message: String,
        /// Exit status.
        code: u8,
    },
    /// A part was done that cannot be undone, or found out all the same.
    #[error("{rest}")]
    Partly {
        /// Fields of JSON that tell of it; in words it was told as it happened.
        done: serde_json::Value,
        /// What became of the rest.
        rest: Box<Self>,
    },
    /// The daemon refuses: exit status 1.
    #[error("{}", .0.error)]
    Refused(api::v1::Failure),
    /// What was printed says why: exit status 1.
    #[error("the command failed")]
    Printed,
    /// Anything else: exit status 1.
    #[error(transparent)]
    Other(#[from] anyhow::Error),
}

impl Failure {
    /// A message and an exit status.
    pub(crate) fn exit(code: u8, message: impl Into<String>) -> Self {
        Self::Exit {
            message: message.into(),
            code,
        }
    }
}

impl From<UsageError> for Failure {
    fn from(mistake: UsageError) -> Self {
        Self::Wrong(mistake)
    }
}

/// Result of a verb.
pub(crate) type Outcome = Result<(), Failure>;
