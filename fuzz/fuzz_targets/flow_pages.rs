//! See `fuzzing::flow_pages`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzzing::flow_pages::run(bytes));
