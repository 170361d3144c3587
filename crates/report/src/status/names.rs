//! `status dns` (docs/protocol/dns.md 9).

use std::fmt::Write;

use api::report::{Dns, DnsEntry, Report};

/// Characters of a container's id that are shown.
pub(super) const ID_CHARS: usize = 12;

/// Returns one line for each live entry: name without the domain, address, container, peer.
pub fn dns(report: &Report) -> String {
    let mut text = String::new();
    let Some(dns) = &report.dns else {
        return text;
    };

    let domain = format!(".{}", dns.domain);
    for entry in live(dns) {
        let DnsEntry {
            hostname,
            address,
            container_id,
            origin,
            ..
        } = entry;
        let name = without_domain(hostname, &domain);
        let id: String = container_id.chars().take(ID_CHARS).collect();
        for address in [address].into_iter().chain(&entry.ipv6_address) {
            let _ = writeln!(text, "{name:<12} {address:<15} {id:>12} {origin}");
        }
    }
    text
}

/// Returns the entries that were not deleted.
pub(super) fn live(dns: &Dns) -> impl Iterator<Item = &DnsEntry> {
    dns.entries.iter().filter(|entry| entry.tombstone == 0)
}

/// Returns a name without the domain at its end, which is matched in either case.
pub(super) fn without_domain<'a>(hostname: &'a str, domain: &str) -> &'a str {
    let at = hostname.len().saturating_sub(domain.len());
    match hostname.split_at_checked(at) {
        Some((name, end)) if end.eq_ignore_ascii_case(domain) => name,
        Some(_) | None => hostname,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::summary;
    use crate::testing::sample;

    #[test]
    fn names_are_the_documented_lines() {
        let entry = |hostname: &str, address: &str, id: &str, tombstone| DnsEntry {
            ipv6_address: None,
            hostname: hostname.to_owned(),
            origin: "00:00:00:00:00:01".to_owned(),
            container_id: id.to_owned(),
            address: address.to_owned(),
            version: 0,
            tombstone,
        };
        let mut report = sample(false);
        assert_eq!(dns(&report), "");
        report.dns = Some(Dns {
            domain: "weave.local.".to_owned(),
            upstream: vec!["10.0.0.1".to_owned(), "10.0.0.2".to_owned()],
            address: "172.17.0.1:53".to_owned(),
            ttl: 1,
            entries: vec![
                entry("bar.sub.WEAVE.local.", "10.32.0.11", "c2id", 0),
                entry("ext.weave.local.", "10.1.1.1", "weave:extern", 0),
                entry("gone.weave.local.", "10.1.1.2", "c3", 1_795_291_197),
                entry("web.weave.local.", "10.32.0.12", "0123456789abcdef", 0),
            ],
        });
        let lines = "\
bar.sub      10.32.0.11              c2id 00:00:00:00:00:01
ext          10.1.1.1        weave:extern 00:00:00:00:00:01
web          10.32.0.12      0123456789ab 00:00:00:00:00:01
";
        assert_eq!(dns(&report), lines);
        let section = "
        Service: dns
         Domain: weave.local.
       Upstream: 10.0.0.1, 10.0.0.2
            TTL: 1
        Entries: 3
";
        assert!(summary(&report).ends_with(section), "{}", summary(&report));
    }
}
