//! The check that a command which changes this host runs as root.

use anyhow::Context;

use crate::base::argv0::CalledAs;
use crate::base::error::{Failure, Outcome};
use crate::base::hints;

/// Fails unless we are root.
pub(crate) fn need_root(program: CalledAs) -> Outcome {
    let process = std::fs::metadata("/proc/self").context("reading /proc/self")?;
    if std::os::unix::fs::MetadataExt::uid(&process) == 0 {
        Ok(())
    } else {
        Err(Failure::exit(1, hints::needs_root(program)))
    }
}
