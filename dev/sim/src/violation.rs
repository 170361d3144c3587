//! How a broken rule is told.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Something the checkers do not accept.
pub type Violation = String;

/// Lets something happen. A panic is a broken rule too.
pub(crate) fn caught<T>(act: impl FnOnce() -> Result<T, Violation>) -> Result<T, Violation> {
    let outcome = catch_unwind(AssertUnwindSafe(act));
    outcome.unwrap_or_else(|panic| Err(format!("panic: {}", panic_text(&*panic))))
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    text.unwrap_or_else(|| "of unknown kind".to_owned())
}
