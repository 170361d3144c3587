//! Answers the clients of named networks, as Docker's resolver does for the networks of one host.

use std::net::Ipv4Addr;

use super::search::{Owner, search};
use super::{Form, QueryAction, Responder, Scope, Subject};
use crate::key::Labels;
use crate::message::{Query, QueryType, Reply, ResponseCode};
use crate::zone::{Replica, Zone, ZoneLookup};
use crate::{Hostname, Network};

/// The key of `dns.podman`, the search domain of Podman's containers. It stands for whichever networks the client has.
const PODMAN_DOMAIN: &[u8] = b"\x06podman\x03dns";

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
        let in_podman = key.as_bytes().strip_prefix(PODMAN_DOMAIN);
        let lookup = search(networks, zone, in_podman.unwrap_or(key.as_bytes()));
        let is_ours = lookup.is_choice || in_podman.is_some();
        // Docker's resolver forwards the other types, so that an alias hides none of a public name's records.
        let is_for_addresses = matches!(
            query.query_type(),
            QueryType::A | QueryType::Aaaa | QueryType::Mx
        );
        let may_be_link = lookup.owner.is_some() || Labels(key.as_bytes()).count() == 1;
        if matches!(scope, Scope::Unordered(_)) && is_for_addresses && may_be_link {
            return QueryAction::Wait;
        }

        if matches!(scope, Scope::Confined(_)) {
            let subject = self.subject(zone, key.as_bytes());
            let is_member = lookup.owner.is_some();
            if !is_member && is_foreign(&subject, networks, zone) {
                return self.deny(message);
            } else if query.query_type() == QueryType::Aaaa && (is_member || is_full_name(&subject))
            {
                return self.answer_no_record(query, limit);
            }
        }

        match &lookup.owner {
            Some(Owner::Runtime) => return self.forward(scope, message, limit),
            Some(Owner::Zone(network, _))
                if !is_for_addresses && network.is_named() && scope.forwards() && !is_ours =>
            {
                return self.forward(scope, message, limit);
            }
            Some(Owner::Zone(..)) if lookup.may_be_overtaken => return QueryAction::Wait,
            Some(Owner::Zone(network, key)) => {
                let name = (key.as_bytes(), Form::InNetwork);
                let network = std::slice::from_ref(*network);
                return self.answer_name(zone, (query, message), name, network, limit);
            }
            None => {}
        }

        match self.subject(zone, key.as_bytes()) {
            Subject::Name { below, form } if form == Form::WithDomain => {
                self.answer_name(zone, (query, message), (below, form), networks, limit)
            }
            // Reverse names would list the containers of other networks.
            Subject::Address(address) | Subject::Ipv6Address(address)
                if is_in_other_network(networks, zone, address) =>
            {
                self.deny(message)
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
            _ if is_ours => self.deny(message),
            Subject::Name { .. }
            | Subject::Address(_)
            | Subject::Ipv6Address(_)
            | Subject::NoAddress
            | Subject::Elsewhere => self.forward(scope, message, limit),
        }
    }

    fn answer_no_record(&mut self, query: &Query<'_>, limit: usize) -> QueryAction<'_> {
        let reply = Reply::begin(query, self.ttl_secs, limit, &mut self.reply);
        reply.finish_empty(ResponseCode::NoError, &self.root);
        QueryAction::Reply(&self.reply)
    }
}

fn is_full_name(subject: &Subject<'_>) -> bool {
    matches!(subject, Subject::Name { form, .. } if *form == Form::WithDomain)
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

/// Returns whether a query is about containers that are in none of the networks.
fn is_foreign(subject: &Subject<'_>, networks: &[Network], zone: &Zone) -> bool {
    match *subject {
        Subject::Name {
            below,
            form: Form::WithDomain,
        } => match zone.resolve(below).0 {
            ZoneLookup::Addresses(all) => {
                !all.iter().any(|one| is_in_any(networks, zone, one.address))
            }
            ZoneLookup::Empty | ZoneLookup::NxDomain => false,
        },
        Subject::Address(address) | Subject::Ipv6Address(address) => {
            zone.name_of(address).is_some() && !is_in_any(networks, zone, address)
        }
        Subject::Name { .. } | Subject::NoAddress | Subject::Elsewhere => false,
    }
}

fn is_in_any(networks: &[Network], zone: &Zone, address: Ipv4Addr) -> bool {
    networks
        .iter()
        .any(|network| network.contains(zone, address))
}

/// Returns whether a client of named networks asks about an address in another named network.
fn is_in_other_network(networks: &[Network], zone: &Zone, address: Ipv4Addr) -> bool {
    networks.iter().any(Network::is_named)
        && !is_in_any(networks, zone, address)
        && zone.is_in_some_network(address)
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
