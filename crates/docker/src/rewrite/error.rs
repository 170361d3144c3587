//! The errors of rewriting.

use crate::membership::Exclusion;
use crate::object::WrongType;

/// Why a request is refused or left unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RewriteError {
    /// The container does not join the network.
    #[error("{0}")]
    Alone(Exclusion),
    /// The container has no command. Docker Engine reports that itself.
    #[error("No command specified")]
    NoCommand,
    /// The container uses this path, which the wait program's mount would hide.
    #[error(
        "Weft's proxy mounts its wait program at /w, so the container cannot use {0:?}: choose another path, \
         use --net weave, or keep the container off the network with -e WEAVE_CIDR=none"
    )]
    Reserved(String),
    /// A field has the wrong type.
    #[error(transparent)]
    Type(#[from] WrongType),
}
