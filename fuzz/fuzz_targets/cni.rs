//! See `fuzzing::cni`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzzing::cni::run(bytes));
