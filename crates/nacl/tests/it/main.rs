//! Test vectors and guarantees of the ciphers.
#![expect(clippy::unwrap_used, reason = "a test may stop at the first surprise")]

mod promises;
mod vectors;
