//! Which seeds the simulations try.

use std::ops::Range;
use std::time::SystemTime;

/// Set by `cargo xtask test --quick`.
const QUICK: &str = "WEFT_TEST_QUICK";

/// Names the first seed of the day, to repeat the run of another day.
const FRESH: &str = "WEFT_FRESH_SEED";

/// How far the first seeds of two days are apart.
const SEEDS_A_DAY: u64 = 10_000_000;

/// All of these seeds; in a quick run every tenth, beginning with the first.
pub(crate) fn sample(seeds: Range<u64>) -> impl Iterator<Item = u64> {
    let is_quick = std::env::var_os(QUICK).is_some();
    seeds.step_by(if is_quick { 10 } else { 1 })
}

/// The first of the seeds that no earlier day has tried. It is the same all day, so that a failure can be repeated.
#[expect(clippy::disallowed_methods, reason = "the date chooses the seeds")]
pub(crate) fn first_of_today() -> u64 {
    if let Ok(seed) = std::env::var(FRESH) {
        return seed.parse().expect("WEFT_FRESH_SEED is a number");
    }
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.expect("it is after 1970").as_secs() / 86_400 * SEEDS_A_DAY
}
