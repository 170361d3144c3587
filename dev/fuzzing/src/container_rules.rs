//! The rules of a container, and the DNS responses from which domain rules learn.

use std::sync::Arc;

use policy::TABLE;
use policy::containers::{Compiler, EGRESS, INGRESS, Member, Options, Settings, select_keys};
use wire::IpFamilies;
use wire::ethernet::MacAddr;

/// Rules that are accepted compile to commands in which their text has no effect, and a refusal of any message is valid.
pub fn run(bytes: &[u8]) {
    if let Ok(change) = serde_json::from_slice::<api::v1::access::Change>(bytes) {
        let stored = serde_json::to_vec(&change).expect("it is serialisable");
        assert_eq!(serde_json::from_slice(&stored).ok(), Some(change));
    }
    if let Some(resolved) = names::screen::resolved(bytes) {
        assert_eq!(
            names::screen::queried_name(&names::screen::server_failure(bytes)),
            Some(resolved.name)
        );
    }
    let text = String::from_utf8_lossy(bytes).into_owned();
    let _ = select_keys([(text.clone(), String::new())], false);
    for key in [INGRESS, EGRESS] {
        let Ok(options) = Options::parse(
            &[(key.to_owned(), text.clone())].into(),
            Some("weave.local"),
        ) else {
            continue;
        };
        let member = Member {
            port: "port".to_owned(),
            serial: 0,
            mac: MacAddr([2; 6]),
            addresses: "10.32.0.1/12".parse().into_iter().collect(),
            netns_id: None,
            options: Arc::new(options),
            published: Vec::new(),
            has_default_route: true,
            has_gateway_for_rules: true,
            cut_off_links: Vec::new(),
        };
        let mut compiler = Compiler::new(Settings {
            counts_flows: true,
            bridge: "weave".to_owned(),
            range: None,
            families: "fd32::/96"
                .parse()
                .map_or(IpFamilies::Ipv4, IpFamilies::DualStack),
        });
        let script = compiler
            .compile(&[&member], &[], true)
            .ruleset
            .replacement(TABLE);
        for line in script.lines() {
            assert!(
                line.starts_with("add ") || line.starts_with("delete table"),
                "{line}"
            );
            assert!(
                !line.contains('#') && line.matches('"').count() % 2 == 0,
                "{line}"
            );
            assert!(
                !line.starts_with("add rule") || !line.contains(';'),
                "{line}"
            );
        }
    }
}
