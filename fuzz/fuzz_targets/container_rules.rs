//! See `fuzzing::container_rules`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzzing::container_rules::run(bytes));
