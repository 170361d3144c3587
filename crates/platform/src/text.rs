//! Turns the bytes of a file that people edit into text. It is UTF-8, unless a byte order mark says that it is UTF-16.
//!
//! A passphrase must not be decoded, because its bytes are the key.

use std::borrow::Cow;

use anyhow::bail;
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// Returns the text without its byte order mark. The error names the first invalid line but does not show it, since it
/// may be a secret.
pub fn decode(bytes: &[u8]) -> anyhow::Result<String> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    if is_malformed {
        let valid = text.split(char::REPLACEMENT_CHARACTER).next();
        let line = valid.unwrap_or_default().split('\n').count();
        bail!(
            "line {line} is not {}; save the file as UTF-8",
            encoding.name()
        );
    }
    Ok(text.into_owned())
}

/// Like [`decode`], but replaces what is invalid. This is for the files of other programs, which Weft never writes.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// Returns a text in the encoding of the `former` bytes of its file, with their byte order mark.
pub fn encode_like(former: &[u8], text: &str) -> Vec<u8> {
    let (encoding, mark_bytes) = Encoding::for_bom(former).unwrap_or((UTF_8, 0));
    let mut bytes = former[..mark_bytes].to_vec();
    // The library writes no UTF-16.
    if encoding == UTF_16LE {
        bytes.extend(text.encode_utf16().flat_map(u16::to_le_bytes));
    } else if encoding == UTF_16BE {
        bytes.extend(text.encode_utf16().flat_map(u16::to_be_bytes));
    } else {
        bytes.extend(text.as_bytes());
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_chooses_the_encoding_and_is_dropped() {
        for bytes in [
            &b"Z\xc3\xbc"[..],
            b"\xef\xbb\xbfZ\xc3\xbc",
            b"\xff\xfeZ\0\xfc\0",
            b"\xfe\xff\0Z\0\xfc",
        ] {
            assert_eq!(decode(bytes).unwrap(), "Zü");
            assert_eq!(decode_lossy(bytes), "Zü");
            assert_eq!(encode_like(bytes, "Zü"), bytes);
        }
    }

    #[test]
    fn invalid_bytes_are_reported_by_line() {
        for (bytes, expected) in [
            (&b"\xfcber"[..], "line 1 is not UTF-8;"),
            (b"a = 1\n\n# Z\xfcrich\n", "line 3 is not UTF-8;"),
            (b"\xff\xfea\0\n\0b", "line 2 is not UTF-16LE;"),
        ] {
            let message = decode(bytes).unwrap_err().to_string();
            assert!(message.starts_with(expected), "{message}");
        }
    }
}
