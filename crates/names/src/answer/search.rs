//! Finds the network that answers for a name, in the order of Docker's resolver (docs/internals/dns.md#networks).

use crate::Network;
use crate::choice::Choice;
use crate::key::{Labels, NameKey};
use crate::zone::{Zone, ZoneLookup};

/// Who has the addresses of a name.
#[expect(clippy::large_enum_variant, reason = "a query costs no allocation")]
pub(super) enum Owner<'a> {
    /// The zone has them in this network, under this key.
    Zone(&'a Network, NameKey),
    /// They are on a local network, so the client's runtime has them.
    Runtime,
}

/// The result of looking a name up in a client's networks.
#[derive(Default)]
pub(super) struct Search<'a> {
    pub(super) owner: Option<Owner<'a>>,
    /// Whether the name is that of one of the client's links.
    pub(super) is_link: bool,
    /// Whether a network before the owner's is likely to turn out to have the name too.
    pub(super) may_be_overtaken: bool,
    /// Whether it may exist on a host whose names have not arrived yet.
    pub(super) may_arrive: bool,
    /// Whether it is one of our names behind `one`, `near` or `all`, such as `one.app`, and so must not be forwarded.
    pub(super) is_choice: bool,
}

/// Looks a name up as `NAME` and then as `NAME.NETWORK`. Each form is tried among the links of all networks, and then
/// among their containers. The first network that has it decides.
pub(super) fn search<'a>(networks: &'a [Network], zone: &Zone, key: &[u8]) -> Search<'a> {
    let mut search = Search::default();
    for (is_qualified, is_link) in [(false, true), (false, false), (true, true), (true, false)] {
        for network in networks {
            let suffix = if is_qualified { network.key() } else { &[] };
            let Some(short) = key.strip_prefix(suffix).filter(|short| !short.is_empty()) else {
                continue;
            };
            // A link hides the containers of its name in its network, even if its target is absent.
            let name = match network.links().get(short) {
                Some(target) if is_link => target,
                None if !is_link => short,
                Some(_) | None => continue,
            };

            search.owner = search.try_network(network, zone, name);
            if search.owner.is_some() {
                search.is_link = is_link;
                return search;
            }
        }
    }
    search
}

impl Search<'_> {
    /// Looks for a container's name in one network.
    fn try_network<'a>(
        &mut self,
        network: &'a Network,
        zone: &Zone,
        short: &[u8],
    ) -> Option<Owner<'a>> {
        if let Some(id) = network.local_id() {
            let names = zone.local_names(id)?;
            self.may_be_overtaken |= names.is_growing();
            return names.contains(short).then_some(Owner::Runtime);
        }

        let key = NameKey::joined(network.key(), short)?;
        let below = key.as_bytes();
        if let (ZoneLookup::Addresses(replicas), choice) = zone.resolve(below)
            && replicas
                .iter()
                .any(|replica| network.counts(zone, replica.address))
        {
            self.is_choice = choice != Choice::default();
            return Some(Owner::Zone(network, key));
        }

        // An alias with a dot may shadow a public name on purpose. That name is forwarded again once the container is gone.
        let is_choice = is_choice_of_ours(zone, short, below);
        let is_ours = is_choice || Labels(short).count() == 1 || zone.knows(below);
        self.may_arrive |= is_ours && zone.may_arrive(below);
        self.may_be_overtaken |= network.is_named() && zone.knows(below) && zone.may_arrive(below);
        self.is_choice |= is_choice;
        None
    }
}

/// Returns whether a name without our domain is one of our names behind `one`, `near` or `all`, such as `one.app`, and so
/// must not be forwarded. `one.com` is a public domain, unless a container is or was called `com`. `below` is the name's
/// key in the zone.
pub(super) fn is_choice_of_ours(zone: &Zone, key: &[u8], below: &[u8]) -> bool {
    zone.knows_choice(below)
        || Choice::precedes_single_label(key) && (zone.knows(below) || zone.may_arrive(below))
}
