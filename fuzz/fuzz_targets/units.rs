//! See `fuzzing::units`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzzing::units::run(bytes));
