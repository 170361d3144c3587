//! What the host's end of a container's interface says about whose it is.
//!
//! It is kept as the interface's alias, so it is there exactly as long as the interface is, whatever
//! that is called, and whoever looks at the links of a host can read it.

use std::fmt;

use crate::EndpointId;

/// Every label begins with it; aliases of others do not.
const MARK: &str = "weft ";
/// Longest alias the kernel takes, bytes (`IFALIASZ` less two).
const ALIAS_BYTES_MAX: usize = 254;

/// Whose interface it is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IfaliasTag {
    ident: String,
    called: String,
}

impl IfaliasTag {
    /// Of the holder of addresses that the allocator knows as `ident` and its user by another word: a
    /// container's name, a namespace's name or path, or `pid:N`.
    pub fn new(ident: &EndpointId, called: &str) -> Self {
        let ident = ident.to_string();
        // The text form is one line of words the first of which is the identifier.
        let visible = |c: char| if c.is_control() { '?' } else { c };
        let called: String = called.chars().map(visible).collect();
        let room = ALIAS_BYTES_MAX.saturating_sub(MARK.len() + ident.len() + 1);
        let end = (0..=called.len().min(room))
            .rev()
            .find(|&end| called.is_char_boundary(end));
        let called = called[..end.unwrap_or(0)].to_owned();
        Self { ident, called }
    }

    /// Reads an alias; `None` if it is no label.
    pub fn parse(alias: &str) -> Option<Self> {
        let (ident, called) = alias.strip_prefix(MARK)?.split_once(' ')?;
        (!ident.is_empty()).then(|| Self {
            ident: ident.to_owned(),
            called: called.to_owned(),
        })
    }

    /// Under which the allocator keeps its addresses.
    pub fn ident(&self) -> &str {
        &self.ident
    }

    /// How its user calls it.
    pub fn called(&self) -> &str {
        &self.called
    }

    /// Whether it is of the interface that is made with that name.
    pub fn is_on(&self, interface: &str) -> bool {
        EndpointId::parse(&self.ident).interface() == Some(interface)
    }

    /// Whether it is a container that an engine knows, rather than a namespace.
    pub fn is_container(&self) -> bool {
        !EndpointId::parse(&self.ident).ends_with_its_interface()
    }
}

impl fmt::Display for IfaliasTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{MARK}{} {}", self.ident, self.called)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_is_read_as_it_was_written() {
        for (ident, called) in [
            ("0123abcd", "web"),
            ("netns:0000000000000123-1f", "/run/netns/my ns"),
            ("netns:0000000000000123-1f", ""),
        ] {
            let label = IfaliasTag::new(&EndpointId::parse(ident), called);
            assert_eq!((label.ident(), label.called()), (ident, called));
            assert_eq!(IfaliasTag::parse(&label.to_string()), Some(label));
        }
        for alias in ["", "uplink", "weft ", "weft x", "weft  x"] {
            assert_eq!(IfaliasTag::parse(alias), None, "{alias:?}");
        }
    }

    #[test]
    fn a_name_of_any_length_and_kind_makes_one_line_the_kernel_keeps() {
        let ident = EndpointId::Container("f".repeat(64));
        for called in ["ä".repeat(200), "a\nweft b c".to_owned()] {
            let text = IfaliasTag::new(&ident, &called).to_string();
            assert!(text.len() <= 254 && !text.contains('\n'), "{text}");
            let read = IfaliasTag::parse(&text).expect("a label");
            assert_eq!(read.ident(), "f".repeat(64));
        }
    }
}
