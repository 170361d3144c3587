//! Test vectors and guarantees of the ciphers.

mod promises;
mod vectors;
