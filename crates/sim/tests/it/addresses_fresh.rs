//! Five thousand histories of addresses that nobody has tried before: `cargo xtask test` draws their seed from the date.
//!
//! In four parts, so that the test threads share them. What fails is printed with what repeats it.

use std::io::Write as _;

use sim::addresses;
use sim::addresses::plan::Setting;

/// The seed of the first one; those after it count on.
const SEED: &str = "WEFT_FRESH_SEED";
const PART: u64 = 1250;

fn part_is_right(part: u64) {
    let say = |line: String| {
        // Past the test harness, which keeps what is printed.
        let _ = writeln!(std::io::stderr(), "{line}");
    };
    let Some(seed) = std::env::var_os(SEED) else {
        return say(format!("skipped: {SEED} names no seed"));
    };
    let seed = seed.to_str().and_then(|seed| seed.parse::<u64>().ok());
    let first = seed.expect("a seed is a number") + part * PART;
    say(format!("{PART} histories of addresses from seed {first}"));
    let failures = (first..first + PART).filter_map(|seed| {
        let setting = Setting {
            seed,
            ..Setting::default()
        };
        addresses::run(&setting, None).err()
    });
    let failures: Vec<String> = failures.map(|failure| failure.to_string()).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn the_first_quarter_of_todays_histories_is_right() {
    part_is_right(0);
}

#[test]
fn the_second_quarter_of_todays_histories_is_right() {
    part_is_right(1);
}

#[test]
fn the_third_quarter_of_todays_histories_is_right() {
    part_is_right(2);
}

#[test]
fn the_last_quarter_of_todays_histories_is_right() {
    part_is_right(3);
}
