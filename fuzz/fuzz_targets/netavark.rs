//! See `fuzzing::netavark`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzzing::netavark::run(bytes));
