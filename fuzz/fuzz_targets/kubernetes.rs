//! See `fuzzing::kubernetes`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzzing::kubernetes::run(bytes));
