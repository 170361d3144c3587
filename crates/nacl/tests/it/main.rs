//! Test vectors and guarantees of the ciphers.
#![expect(clippy::unwrap_used, reason = "a test may stop at the first surprise")]

mod key_properties;
mod vectors;
