//! See `fuzzing::database`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzzing::database::run(bytes));
