//! See `fuzzing::nftables`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzzing::nftables::run(bytes));
