//! Why a verb did not do what was asked.

use crate::mistake::Mistake;

/// Why a verb did not do what was asked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// Wrong words.
    #[error("wrong words")]
    Wrong(Mistake),
    /// A message for standard error and an exit status.
    #[error("{message}")]
    Exit {
        /// What happened; may be empty.
        message: String,
        /// Exit status.
        code: u8,
    },
    /// The daemon says nothing. Verbs that do without one that is away do not pass over this.
    #[error("{message}")]
    Hangs {
        /// What hangs, and what to do.
        message: String,
        /// Exit status.
        code: u8,
    },
    /// The daemon refuses: exit status 1.
    #[error("{}", .0.error)]
    Refused(api::v1::Failure),
    /// What was printed says why: exit status 1.
    #[error("it failed")]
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

    /// Passes over every failure but that the daemon hangs.
    pub(crate) fn unless_hanging<T>(result: Result<T, Self>) -> Result<Option<T>, Self> {
        match result {
            Err(hangs @ Self::Hangs { .. }) => Err(hangs),
            other => Ok(other.ok()),
        }
    }
}

impl From<Mistake> for Failure {
    fn from(mistake: Mistake) -> Self {
        Self::Wrong(mistake)
    }
}

/// Result of a verb.
pub(crate) type Outcome = Result<(), Failure>;
