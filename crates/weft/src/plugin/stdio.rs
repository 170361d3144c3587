//! The input and output of a plugin.

use std::io::Read;
use std::process::ExitCode;

use plugins::INPUT_BYTES_MAX;
use serde_json::Value;

use crate::base::output::print;

/// Reads an input, up to one byte more than the parsers accept.
pub(super) fn read_bounded(from: impl Read) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(INPUT_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Prints a result, if there is one, or an error object.
pub(super) fn finish(outcome: Result<Option<Value>, Value>) -> ExitCode {
    let (Ok(Some(value)) | Err(value)) = &outcome else {
        return ExitCode::SUCCESS;
    };
    if print(&format!("{value:#}\n")).is_ok() && outcome.is_ok() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
