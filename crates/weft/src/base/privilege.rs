//! Who may do what changes this host.

use anyhow::Context;

use crate::base::argv0::CalledAs;
use crate::base::error::{Failure, Outcome};
use crate::base::hints;

/// Fails unless we are root.
pub(crate) fn need_root(program: CalledAs) -> Outcome {
    let uid = std::fs::metadata("/proc/self").context("reading /proc/self")?;
    if std::os::unix::fs::MetadataExt::uid(&uid) == 0 {
        Ok(())
    } else {
        Err(Failure::exit(1, hints::needs_root(program)))
    }
}
