//! Places an endpoint of `POST /v1/endpoints/add` in a named network.

use std::net::IpAddr;

use api::v1::endpoint::AddRequest;
use names::Hostname;
use policy::containers::{as_written, has_rule_list, is_network_key, qualify_rules};
use wire::{Cidr, Ipv4Cidr, embedded_ipv4};

use crate::endpoint::{Joined, NetworkError, WantedNetwork};
use crate::http::error::Refusal;
use crate::http::state::Api;

/// Joins the request's named network, if it has one, and puts its addresses, names and rules in terms of that network.
pub(super) async fn join<'a>(
    app: &'a Api,
    body: &mut AddRequest,
) -> Result<Option<Joined<'a>>, Refusal> {
    let Some(network) = &body.named_network else {
        return Ok(None);
    };
    if body.netns.is_none() || body.addresses_only || !body.addresses.is_empty() {
        return Err(Refusal::bad(
            "an endpoint in a named network needs an interface of Weft's, and takes no addresses but static_addresses",
        ));
    }
    let subnet = network.subnet.as_deref().map(parse_subnet).transpose()?;

    let rules = body.policy.iter().filter(|(key, _)| is_network_key(key));
    let rules = rules.map(|(key, value)| (as_written(key), value.clone()));
    let settings = WantedNetwork::hash_settings(&rules.collect(), network.is_internal);
    let joined = app
        .endpoints
        .join_network(&body.id.network, subnet, settings)
        .await;
    let joined = joined.map_err(refusal)?;

    body.addresses = addresses(&network.static_addresses, joined.subnet)?;
    if let Some(dns) = &app.dns {
        qualify(body, dns.domain());
    }
    Ok(Some(joined))
}

fn parse_subnet(text: &str) -> Result<Ipv4Cidr, Refusal> {
    let subnet = text
        .parse::<Cidr>()
        .ok()
        .and_then(|cidr| cidr.network().ipv4());
    subnet.ok_or_else(|| Refusal::bad("invalid subnet: use an IPv4 subnet, such as 10.32.1.0/24"))
}

fn refusal(error: NetworkError) -> Refusal {
    if let NetworkError::Address(error) = error {
        error.into()
    } else if matches!(
        error,
        NetworkError::Disabled
            | NetworkError::Unfit(_)
            | NetworkError::Overlap(..)
            | NetworkError::Routed(..)
            | NetworkError::Occupied(..)
    ) {
        Refusal::bad(format!(
            "{error}; a Podman network with -o isolate=false does not need that"
        ))
    } else {
        Refusal::bad(error.to_string())
    }
}

/// Returns the addresses of a request. An IPv6 address stands for the IPv4 address at its end.
fn addresses(fixed: &[IpAddr], subnet: Ipv4Cidr) -> Result<Vec<String>, Refusal> {
    let mut addresses = Vec::new();
    for &address in fixed {
        let ipv4 = embedded_ipv4(address);
        if !Cidr::from(subnet).contains(ipv4.into()) {
            return Err(Refusal::bad(format!(
                "address {address} is outside the network's subnet {subnet}: use another, or create the network with --subnet, or with -o isolate=false"
            )));
        }
        let leading_bits = if address.is_ipv6() { 96 } else { 0 };
        addresses.push(format!(
            "ip:{address}/{}",
            leading_bits + subnet.prefix_len()
        ));
    }

    if addresses.is_empty() {
        addresses.push(format!("net:{subnet}"));
    }
    Ok(addresses)
}

/// Moves the endpoint's names, and the short names in its rules, into its network.
fn qualify(body: &mut AddRequest, domain: &Hostname) {
    let suffix = names::Network::suffix(&body.id.network);
    for name in &mut body.names {
        if !Hostname::parse(name).is_ok_and(|name| name.is_within(domain)) {
            *name = format!("{}.{suffix}", name.trim_end_matches('.'));
        }
    }

    let domain = domain.folded();
    for (key, rules) in &mut body.policy {
        if has_rule_list(key) {
            *rules = qualify_rules(rules, &suffix, domain.trim_end_matches('.'), false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_rules_are_those_of_the_network() {
        let mut body = AddRequest {
            names: ["db", "api.example.com", "old.weave.local"]
                .map(str::to_owned)
                .into(),
            policy: [
                (
                    "weft.network.egress".to_owned(),
                    "cache:6379 internet".to_owned(),
                ),
                ("weft.audit".to_owned(), "true".to_owned()),
            ]
            .into(),
            ..AddRequest::default()
        };
        body.id.network = "Shop".to_owned();

        qualify(&mut body, &Hostname::parse("weave.local").unwrap());
        assert_eq!(
            body.names,
            ["db.shop", "api.example.com.shop", "old.weave.local"]
        );
        assert_eq!(
            Vec::from_iter(body.policy.values()),
            ["true", "cache.shop.weave.local:6379 internet"]
        );
    }

    #[test]
    fn a_static_address_must_be_in_the_subnet() {
        let subnet = "10.32.4.0/22".parse().unwrap();
        let of = |texts: &[&str]| {
            let fixed = Vec::from_iter(texts.iter().map(|text| text.parse().unwrap()));
            addresses(&fixed, subnet).ok().map(|all| all.join(" "))
        };

        assert_eq!(of(&[]).unwrap(), "net:10.32.4.0/22");
        assert_eq!(
            of(&["10.32.5.1", "fd32::a20:501"]).unwrap(),
            "ip:10.32.5.1/22 ip:fd32::a20:501/118"
        );
        assert_eq!(of(&["10.32.9.9"]), None);
    }
}
