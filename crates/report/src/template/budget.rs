//! What one rendering may use, and texts in the making, which are counted piece by piece.

use std::cell::Cell;

/// Largest text a template may print or keep, bytes.
const TEXT_BYTES_MAX: usize = 1 << 20;
/// Bytes one rendering may make and copy, whatever becomes of them. Without it a few words could double
/// a text until memory is gone, or go round for ever without saying anything.
const WORK_BYTES_MAX: usize = 16 << 20;
/// What each step and each small value counts as, bytes.
pub(super) const STEP_BYTES: usize = 16;
/// Work between two looks at the time, bytes.
const LOOK_BYTES: usize = 64 << 10;
/// Longest text of an error, characters: it may quote the template or the value.
const ERROR_CHARS_MAX: usize = 200;

/// The template does not fit the value, or does too much.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ExecError(String);

impl ExecError {
    /// With a text that is cut if it is long.
    pub(super) fn new(text: impl Into<String>) -> Self {
        Self(cut(text.into()))
    }
}

/// The beginning of a text for people.
pub(super) fn cut(mut text: String) -> String {
    if let Some((end, _)) = text.char_indices().nth(ERROR_CHARS_MAX) {
        text.truncate(end);
        text.push('…');
    }
    text
}

/// What is left of the work and the time of one rendering.
pub(super) struct Budget<'a> {
    left: Cell<usize>,
    in_time: &'a dyn Fn() -> bool,
}

impl<'a> Budget<'a> {
    pub(super) fn new(in_time: &'a dyn Fn() -> bool) -> Self {
        Self {
            left: Cell::new(WORK_BYTES_MAX),
            in_time,
        }
    }

    /// Counts work.
    pub(super) fn spend(&self, bytes: usize) -> Result<(), ExecError> {
        let before = self.left.get();
        let left = before.checked_sub(bytes);
        let left = left.ok_or_else(|| ExecError::new("template exceeds the execution limit"))?;
        if left / LOOK_BYTES != before / LOOK_BYTES && !(self.in_time)() {
            return Err(ExecError::new("template takes too long"));
        }
        self.left.set(left);
        Ok(())
    }
}

/// A text in the making.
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

    /// The text as it is now.
    pub(super) fn finish(self) -> String {
        self.text
    }
}
