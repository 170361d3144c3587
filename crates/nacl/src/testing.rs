//! The vectors of links of version 3, for tests.

use serde_json::Value as Json;

pub(crate) fn vectors() -> Json {
    serde_json::from_str(include_str!("../testdata/link3.json")).unwrap()
}

pub(crate) fn bytes(hex: &Json) -> Vec<u8> {
    let pairs = hex.as_str().unwrap().as_bytes().chunks(2);
    let byte = |pair| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap();
    pairs.map(byte).collect()
}

pub(crate) fn array<const N: usize>(hex: &Json) -> [u8; N] {
    bytes(hex).try_into().unwrap()
}
