//! Network policy on a node where a newer `nft` has created a set.

use lab::Lab;
use serde_json::json;

use super::{Node, Switch, at, pair};
use crate::host::firewall::add_set_of_newer_nft;

#[test]
#[ignore = "needs root"]
fn policies_are_loaded_and_updated_beside_a_set_of_a_newer_nft() {
    let Some(_lab) = Lab::plain() else { return };
    let (mut switch, mut node) = (Switch::new(), Node::new());
    switch.host.run("nft", &["add table inet wall"]);
    add_set_of_newer_nft(&switch.host);
    let from = |peer| json!({"ingress": [{"from": [peer]}]});
    let mut handles = Vec::new();
    for (spec, is_admitted) in [
        (json!({}), false),
        (from(json!({"podSelector": {}})), true),
        (from(json!({"ipBlock": {"cidr": "192.168.2.0/24"}})), false),
        (from(json!({"ipBlock": {"cidr": "192.168.1.0/24"}})), true),
        (json!({"policyTypes": ["Egress"]}), true),
        (json!({}), false),
    ] {
        switch.load(&node.compile(&pair(&spec)));
        let port = 2000 + handles.len() as u16;
        switch.send([0, 1], "UDP", at(1, port), at(2, 80));
        assert_eq!(switch.arrived().contains(&port), is_admitted, "{spec}");
        let list = ["--handle", "list", "table", "inet", "weft_policy"];
        handles.extend(
            switch
                .host
                .run("nft", &list)
                .lines()
                .next()
                .map(str::to_owned),
        );
    }
    handles.dedup();
    assert_eq!(handles.len(), 1, "the table was replaced: {handles:?}");
    assert!(switch.tables.is_intact());
    let tables = switch.host.run("nft", &["list chains"]);
    assert_eq!(tables.matches("table ").count(), 3, "{tables}");
}
