//! Which seeds the simulations try.

use std::ops::Range;

/// Set by `cargo xtask test --quick`.
const QUICK: &str = "WEFT_TEST_QUICK";

/// All of these seeds; in a quick run every tenth, beginning with the first.
pub(crate) fn sample(seeds: Range<u64>) -> impl Iterator<Item = u64> {
    let is_quick = std::env::var_os(QUICK).is_some();
    seeds.step_by(if is_quick { 10 } else { 1 })
}
