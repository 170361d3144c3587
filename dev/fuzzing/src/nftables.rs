//! Other programs' nftables rules, as the kernel lists them.

use linux::firewall::interpret_rule;

/// An attribute that Weft does not know changes nothing, and a rule has no more targets than fit into it.
pub fn run(bytes: &[u8]) {
    let rule = interpret_rule(bytes);
    let unknown = [4_u16, 0x3fff].map(u16::to_ne_bytes);
    assert_eq!(
        interpret_rule(&[unknown.as_flattened(), bytes].concat()),
        rule
    );
    assert!(rule.is_none_or(|rule| rule.targets.len() <= bytes.len() / 16));
}
