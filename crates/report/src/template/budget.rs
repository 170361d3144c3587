//! What one rendering may use, and a string builder that charges each piece to that budget.

use std::cell::Cell;

/// The largest text that a template may print or keep.
const TEXT_BYTES_MAX: usize = 1 << 20;
/// The most bytes that one rendering may create and copy. Without this limit, a short template could double
/// a text until memory is exhausted, or loop for a very long time without any output.
const WORK_BYTES_MAX: usize = 16 << 20;
/// The cost of each step and of each small value.
pub(super) const STEP_BYTES: usize = 16;
/// The work between two checks of the deadline.
const DEADLINE_CHECK_BYTES: usize = 64 << 10;
/// The longest error message. It needs a limit because it may quote the template or the value.
const ERROR_CHARS_MAX: usize = 200;

/// The template does not fit the value, or does too much.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ExecError(String);

impl ExecError {
    /// Creates an error, and truncates a long message.
    pub(super) fn new(text: impl Into<String>) -> Self {
        Self(cut(text.into()))
    }
}

/// Truncates an error message.
pub(super) fn cut(mut text: String) -> String {
    if let Some((end, _)) = text.char_indices().nth(ERROR_CHARS_MAX) {
        text.truncate(end);
        text.push('…');
    }
    text
}

/// What is left of the work and the time of one rendering.
pub(super) struct Budget<'a> {
    /// The remaining work, in bytes.
    left: Cell<usize>,
    /// Returns false once the deadline has passed.
    in_time: &'a dyn Fn() -> bool,
}

impl<'a> Budget<'a> {
    pub(super) fn new(in_time: &'a dyn Fn() -> bool) -> Self {
        Self {
            left: Cell::new(WORK_BYTES_MAX),
            in_time,
        }
    }

    /// Charges work, and fails if the budget or the time is used up.
    pub(super) fn spend(&self, bytes: usize) -> Result<(), ExecError> {
        let before = self.left.get();
        let left = before.checked_sub(bytes);
        let left = left.ok_or_else(|| ExecError::new("template exceeds the execution limit"))?;

        if left / DEADLINE_CHECK_BYTES != before / DEADLINE_CHECK_BYTES && !(self.in_time)() {
            return Err(ExecError::new("template takes too long"));
        }
        self.left.set(left);
        Ok(())
    }
}

/// A string builder of bounded length.
pub(super) struct Text<'a> {
    budget: &'a Budget<'a>,
    text: String,
}

impl<'a> Text<'a> {
    pub(super) fn new(budget: &'a Budget<'a>) -> Self {
        let text = String::new();
        Self { budget, text }
    }

    /// Adds a piece.
    pub(super) fn push(&mut self, piece: &str) -> Result<(), ExecError> {
        if self.text.len() + piece.len() > TEXT_BYTES_MAX {
            return Err(ExecError::new("template output exceeds 1 MiB"));
        }
        self.budget.spend(piece.len())?;
        self.text.push_str(piece);
        Ok(())
    }

    /// Returns the text.
    pub(super) fn finish(self) -> String {
        self.text
    }
}
