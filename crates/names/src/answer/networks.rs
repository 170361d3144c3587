//! Answers the clients of named networks, as Docker's resolver does for the networks of one host.

use std::net::Ipv4Addr;

use super::{Form, QueryAction, Responder, Scope, Subject, is_choice_of_ours};
use crate::key::{Labels, NameKey};
use crate::message::{Query, QueryType, Reply};
use crate::zone::{Replica, Zone, ZoneLookup};
use crate::{Hostname, Network};

/// The result of looking a name up in a client's networks.
#[derive(Default)]
struct NetworkLookup<'a> {
    /// The network in which it has addresses, and its key in the zone.
    found: Option<(&'a Network, NameKey)>,
    /// Whether it may exist on a host whose names have not arrived yet.
    may_arrive: bool,
    /// Whether it is one of our names behind `one`, `near` or `all`, such as `one.app`, and so must not be forwarded.
    is_choice: bool,
}

impl Responder {
    /// Answers a client whose scope has these networks.
    pub(super) fn answer_in_networks(
        &mut self,
        scope: &Scope,
        networks: &[Network],
        zone: &Zone,
        (query, message): (&Query<'_>, &[u8]),
        limit: usize,
    ) -> QueryAction<'_> {
        let key = query.key();
        let lookup = find(networks, zone, &key);
        if let Some((network, key)) = &lookup.found {
            let name = (key.as_bytes(), Form::InNetwork);
            let network = std::slice::from_ref(*network);
            return self.answer_name(zone, (query, message), name, network, limit);
        }

        match self.subject(zone, key.as_bytes()) {
            Subject::Name { below, form } if form == Form::WithDomain => {
                self.answer_name(zone, (query, message), (below, form), networks, limit)
            }
            subject @ (Subject::Address(address) | Subject::Ipv6Address(address))
                if zone.name_of(address).is_some() =>
            {
                let name = name_in_network(networks, zone, address);
                let Some(name) = name.filter(|_| query.query_type() == QueryType::Ptr) else {
                    return self.answer_reverse(zone, query, &subject, limit);
                };
                Reply::begin(query, self.ttl_secs, limit, &mut self.reply).finish_with_ptr(&name);
                QueryAction::Reply(&self.reply)
            }
            Subject::Address(address) | Subject::Ipv6Address(address)
                if is_in_any(networks, zone, address) && zone.may_arrive(&[]) =>
            {
                QueryAction::Wait
            }
            _ if lookup.may_arrive => QueryAction::Wait,
            _ if lookup.is_choice => self.deny(message),
            Subject::Name { .. }
            | Subject::Address(_)
            | Subject::Ipv6Address(_)
            | Subject::NoAddress
            | Subject::Elsewhere => self.forward(scope, message, limit),
        }
    }
}

/// Returns the replicas in the networks, or all if none is there.
pub(super) fn reachable<'a>(
    replicas: &'a [Replica],
    networks: &'a [Network],
    zone: &'a Zone,
) -> impl Iterator<Item = &'a Replica> {
    let is_member = |replica: &Replica| is_in_any(networks, zone, replica.address);
    let has_member = !networks.is_empty() && replicas.iter().any(is_member);
    replicas
        .iter()
        .filter(move |replica| !has_member || is_member(replica))
}

fn is_in_any(networks: &[Network], zone: &Zone, address: Ipv4Addr) -> bool {
    networks
        .iter()
        .any(|network| network.contains(zone, address))
}

/// Looks a name up as `NAME` and as `NAME.NETWORK` in each network. The first network that has it decides.
fn find<'a>(networks: &'a [Network], zone: &Zone, key: &NameKey) -> NetworkLookup<'a> {
    let mut lookup = NetworkLookup::default();
    for network in networks {
        let is_qualified = key.as_bytes().starts_with(network.key());
        let forms = [key.under(network.key()), is_qualified.then(|| key.clone())];

        for in_network in forms.into_iter().flatten() {
            let below = in_network.as_bytes();
            let short = &below[network.key().len()..];
            if short.is_empty() {
                continue;
            }
            if let (ZoneLookup::Addresses(replicas), _) = zone.resolve(below)
                && replicas
                    .iter()
                    .any(|replica| network.counts(zone, replica.address))
            {
                lookup.found = Some((network, in_network));
                return lookup;
            }

            // An alias with a dot may shadow a public name on purpose. That name is forwarded again once the container is gone.
            let is_choice = is_choice_of_ours(zone, short, below);
            let is_ours = is_choice || Labels(short).count() == 1 || zone.knows(below);
            lookup.may_arrive |= is_ours && zone.may_arrive(below);
            lookup.is_choice |= is_choice;
        }
    }
    lookup
}

/// Returns the reverse name of an address in one of the networks, without the domain: `CONTAINER.NETWORK`.
fn name_in_network(networks: &[Network], zone: &Zone, address: Ipv4Addr) -> Option<Hostname> {
    let name = zone.name_of(address)?;
    if !is_in_any(networks, zone, address) || !name.is_within(zone.domain()) {
        return None;
    }
    let length = name.as_str().len() - zone.domain().as_str().len();
    Hostname::parse(name.as_str().get(..length)?).ok()
}
