//! Five thousand histories of addresses that nobody has tried before: their seeds follow from the date.
//!
//! In four parts, so that the test threads share them. What fails is printed with what repeats it.

use sim::addresses;
use sim::addresses::plan::Setting;

use crate::seeds;

const PART: u64 = 1250;

fn part_is_right(part: u64) {
    let first = seeds::first_of_today() + part * PART;
    let failures = seeds::sample(first..first + PART).filter_map(|seed| {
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
