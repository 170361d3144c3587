//! Tells by the kernel's version whether GRO keeps datagrams with different TTLs apart. Lanes (receive queues that the
//! TTL selects) depend on that.
//!
//! Before commit 5babae777c61, GRO merged UDP datagrams with different TTLs. The batch then took the lane of its first datagram,
//! which reordered flows. No local test shows that, because it needs a network card.

use std::fs;

/// The first series that has the fix in all its versions.
const FIXED_SERIES: [u32; 2] = [6, 9];
/// The first version with the fix in each earlier series that got it.
const FIXED_PATCHES: [[u32; 3]; 5] = [
    [5, 10, 217],
    [5, 15, 159],
    [6, 1, 91],
    [6, 6, 31],
    [6, 8, 10],
];

/// Returns whether the running kernel is known to have the fix.
pub fn gro_keeps_lanes_apart() -> bool {
    // Debian and Ubuntu give all kernels of a series the patch level 0, and name the real one in the other two files.
    let files = [
        "sys/kernel/osrelease",
        "sys/kernel/version",
        "version_signature",
    ];
    let texts = files.map(|file| fs::read_to_string(format!("/proc/{file}")).unwrap_or_default());
    has_fix(&texts.join(" "))
}

/// Returns whether a kernel has the GRO fix. `description` begins with the kernel's release, and may name further
/// versions.
fn has_fix(description: &str) -> bool {
    let words = description.split(|letter: char| !letter.is_ascii_digit() && letter != '.');
    let versions = Vec::from_iter(words.filter_map(parse_version));
    let Some(&[major, minor, _]) = versions.first() else {
        return false;
    };

    let is_of_series = |version: &&[u32; 3]| version.starts_with(&[major, minor]);
    let running = versions.iter().filter(is_of_series).max();
    let first_fixed = FIXED_PATCHES.iter().find(is_of_series);
    [major, minor] >= FIXED_SERIES || first_fixed.is_some() && running >= first_fixed
}

fn parse_version(word: &str) -> Option<[u32; 3]> {
    let mut numbers = word.split('.').map(|number| number.parse().ok());
    Some([numbers.next()??, numbers.next()??, numbers.next()??])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_upstream_version_is_found_where_distributions_name_it() {
        for (description, expected) in [
            ("6.12.0-124.8.1.el10_1.x86_64 #1 SMP", true),
            ("6.6.31 #1", true),
            ("6.6.30-0-lts #1-Alpine", false),
            ("5.15.167.4-microsoft-standard-WSL2", true),
            ("6.1.0-21-amd64 #1 SMP Debian 6.1.90-1 (2024-05-03)", false),
            ("6.1.0-22-amd64 #1 SMP Debian 6.1.94-1 (2024-06-21)", true),
            (
                "6.8.0-31-generic #31-Ubuntu Ubuntu 6.8.0-31.31-generic 6.8.1",
                false,
            ),
            (
                "6.8.0-45-generic #45~22.04.1-Ubuntu 6.8.0-45.45-generic 6.8.12",
                true,
            ),
            ("6.5.0-44-generic #44~22.04.1-Ubuntu 6.5.13", false),
            ("5.14.0-503.11.1.el9_5.x86_64", false),
            ("", false),
        ] {
            assert_eq!(has_fix(description), expected, "{description}");
        }
    }
}
