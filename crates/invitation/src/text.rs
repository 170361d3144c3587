//! The text of an invitation: `SECRET@ADDRESS[,ADDRESS…]`.

use zeroize::Zeroizing;

/// The size of the secret.
pub const SECRET_BYTES: usize = 16;
/// The most addresses in an invitation.
pub const ADDRESSES_MAX: usize = 3;
/// The longest DNS name, and a port.
const ADDRESS_BYTES_MAX: usize = 253 + ":65535".len();

/// A secret, and the addresses of the host that accepts it. It has no `Debug`, so that it is never logged.
pub struct Invitation {
    secret: Zeroizing<[u8; SECRET_BYTES]>,
    addresses: Vec<String>,
}

/// Why a text is not an invitation. No message repeats the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// There is no `@`.
    #[error("an invitation has the form SECRET@ADDRESS")]
    Form,
    /// The secret is cut off or mistyped.
    #[error("the part before @ must be 32 hexadecimal digits")]
    Secret,
    /// An address is empty, or has a character that no address has.
    #[error("an invitation has one to three addresses, each HOST or HOST:PORT")]
    Addresses,
}

impl Invitation {
    /// Creates an invitation. The secret must come from a cryptographic generator.
    pub fn new(secret: [u8; SECRET_BYTES], addresses: Vec<String>) -> Result<Self, ParseError> {
        let has_count = (1..=ADDRESSES_MAX).contains(&addresses.len());
        if !has_count || !addresses.iter().all(|address| is_address(address)) {
            return Err(ParseError::Addresses);
        }
        Ok(Self {
            secret: Zeroizing::new(secret),
            addresses,
        })
    }

    /// Reads an invitation. The command that `weft invite` prints before it may be there too.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let word = text.split_whitespace().next_back().unwrap_or_default();
        let (digits, addresses) = word
            .trim_matches(['\'', '"'])
            .split_once('@')
            .ok_or(ParseError::Form)?;

        let is_hex = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        if digits.len() != 2 * SECRET_BYTES || !is_hex {
            return Err(ParseError::Secret);
        }

        let secret = u128::from_str_radix(digits, 16).map_err(|_| ParseError::Secret)?;

        let addresses = addresses.split(',').take(ADDRESSES_MAX + 1);
        Self::new(secret.to_be_bytes(), addresses.map(str::to_owned).collect())
    }

    /// Returns the text, which has the secret.
    pub fn expose(&self) -> String {
        let secret = u128::from_be_bytes(*self.secret);
        format!("{secret:032x}@{}", self.addresses.join(","))
    }

    /// Returns the inviter's addresses, in the order in which to try them.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    pub(crate) fn secret(&self) -> &[u8; SECRET_BYTES] {
        &self.secret
    }
}

fn is_address(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    (1..=ADDRESS_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECRET: &str = "000102030405060708090a0b0c0d0e0f";

    #[test]
    fn the_whole_printed_line_is_accepted() {
        let text = format!("{SECRET}@192.0.2.1,[fd00::1]:7000");
        let parsed = Invitation::parse(&format!("    sudo weft join '{text}'\r\n")).unwrap();
        assert_eq!(parsed.expose(), text);
    }

    #[test]
    fn each_mistake_is_named() {
        for (text, error) in [
            ("192.0.2.1".to_owned(), ParseError::Form),
            (format!("{}@a", &SECRET[1..]), ParseError::Secret),
            (format!("+{}@a", &SECRET[1..]), ParseError::Secret),
            (format!("{SECRET}@"), ParseError::Addresses),
            (format!("{SECRET}@a,b,c,d"), ParseError::Addresses),
            (format!("{SECRET}@$(reboot)"), ParseError::Addresses),
        ] {
            assert_eq!(Invitation::parse(&text).err(), Some(error), "{text}");
        }
    }

    proptest! {
        #[test]
        fn an_invitation_survives_its_text(
            secret: [u8; SECRET_BYTES],
            addresses in prop::collection::vec("[a-z0-9.:-]{1,40}", 1..=ADDRESSES_MAX),
        ) {
            let text = Invitation::new(secret, addresses.clone()).unwrap().expose();
            let parsed = Invitation::parse(&text).unwrap();
            prop_assert_eq!((parsed.secret(), parsed.addresses()), (&secret, &addresses[..]));
        }
    }
}
