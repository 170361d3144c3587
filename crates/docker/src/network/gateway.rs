//! How `docker_gwbridge` is to be. The Engine creates it without its own `default-network-opts` and without IPv6, so
//! Weft creates it through the API first.

use serde_json::{Value, json};

use super::options::{
    BRIDGE_NAME, FAMILIES, GATEWAY_MODES, HOST_BINDING, ICC, MASQUERADE, MTU, Options,
};
use super::{GATEWAY_NETWORK, Network};

/// The options with which the Engine creates it.
const ENGINE_OPTIONS: [(&str, &str); 3] = [
    (BRIDGE_NAME, GATEWAY_NETWORK),
    (ICC, "false"),
    (MASQUERADE, "true"),
];
/// The label, and its value, of one that Weft has created.
const LABEL: (&str, &str) = ("works.weave.role", "gateway");

/// What the gateway network needs on one host.
#[derive(Debug)]
pub struct Wanted<'a> {
    /// The options that the Engine gives to a new bridge.
    pub defaults: &'a Options,
    /// Whether both Weft and the Engine use IPv6, and the Engine chooses an IPv6 subnet by itself.
    pub has_ipv6: bool,
}

impl Wanted<'_> {
    /// Returns whether a gateway network with these properties has all that is needed.
    pub fn is_met_by(&self, options: &Options, has_ipv6: bool) -> bool {
        let is_default = |name: &&str| options.get(*name) == self.defaults.get(*name);
        [HOST_BINDING, MTU].iter().all(is_default) && (has_ipv6 || !self.has_ipv6)
    }

    /// Returns the request that creates the network. It keeps the IPv4 subnet of the one that it `replaces`, which
    /// firewall rules may name.
    pub fn request(&self, replaces: Option<&Network>) -> Value {
        let modes = GATEWAY_MODES.map(|name| (name, "nat"));
        let options = Value::from_iter(ENGINE_OPTIONS.into_iter().chain(modes));
        let pools = replaces
            .into_iter()
            .flat_map(|former| former.ipam.config.iter().flatten());
        let pools = pools.filter(|pool| !pool.subnet.contains(':'));
        let pools = pools.map(|pool| json!({ "Subnet": pool.subnet, "Gateway": pool.gateway(), "IPRange": pool.ip_range }));
        json!({
            "Name": GATEWAY_NETWORK,
            "CheckDuplicate": true,
            "Driver": "bridge",
            "EnableIPv6": self.has_ipv6.then_some(true),
            "IPAM": { "Driver": "default", "Config": Vec::from_iter(pools) },
            "Options": options,
            "Labels": { LABEL.0: LABEL.1 },
        })
    }
}

/// Returns whether a gateway network is unused, and has nothing that an operator has chosen.
pub fn may_be_replaced(network: &Network) -> bool {
    let mut options = network.options.clone().unwrap_or_default();
    options.retain(|name, _| !FAMILIES.contains(&name.as_str()));
    let of_engine =
        Options::from(ENGINE_OPTIONS.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let labels = network.labels.clone().unwrap_or_default();

    let is_of_engine = options == of_engine && labels.is_empty() && !network.enable_ipv6;
    let is_unused = network
        .containers
        .as_ref()
        .is_none_or(|members| members.is_empty());
    is_unused && (is_of_engine || labels.contains_key(LABEL.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unused_network_of_the_engine_or_of_weft_is_replaced() {
        let of_engine = json!({"Options": Value::from_iter(ENGINE_OPTIONS), "IPAM": {"Config": [{"Subnet": "172.18.0.0/16", "Gateway": "172.18.0.1"}]}});
        let parse = |json: &Value| serde_json::from_value::<Network>(json.clone()).unwrap();
        let wanted = Wanted {
            defaults: &Options::new(),
            has_ipv6: true,
        };
        let of_weft = parse(&wanted.request(Some(&parse(&of_engine))));
        assert_eq!(
            of_weft.ipam.config.as_ref().unwrap()[0].subnet,
            "172.18.0.0/16"
        );
        assert!(may_be_replaced(&parse(&of_engine)) && may_be_replaced(&of_weft));

        for (pointer, name, value) in [
            ("/Options", MTU, json!("1300")),
            ("", "Containers", json!({"a": {}})),
        ] {
            let mut other = of_engine.clone();
            other.pointer_mut(pointer).unwrap()[name] = value;
            assert!(!may_be_replaced(&parse(&other)), "{name}");
        }
    }
}
