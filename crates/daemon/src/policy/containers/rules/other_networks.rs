//! Finds the other interfaces by which a container could bypass its rules, and decides which of them are blocked.

use std::collections::BTreeMap;

use host::{Link, LinkKind};
use linux::netlink::{Netlink, cached_links};
use policy::Direction;
use policy::containers::{Options, second_network_refusal};
use wire::quote::printable;

use super::ContainerRules;
use crate::policy::containers::interfaces::{Interface, OtherLink};

impl ContainerRules {
    /// Lists the other links in the network namespace of each container with rules. Unless `rescans_all` is set, a
    /// container is skipped if the host's veths into its namespace are unchanged.
    pub(in crate::policy::containers) fn find_other_links(&mut self, rescans_all: bool) {
        if !self.members().any(|member| member.options.has_rules()) {
            return;
        }
        let (Ok(mut netlink), Ok(host_links)) = (Netlink::open(), cached_links()) else {
            return;
        };
        let mut by_namespace = BTreeMap::<i32, Vec<&Link>>::new();
        for link in host_links.iter().filter(|link| link.kind == LinkKind::Veth) {
            if let Some(netns_id) = link.peer_netns_id {
                by_namespace.entry(netns_id).or_default().push(link);
            }
        }

        for interface in self.interfaces.values_mut() {
            let member = &interface.member;
            let netns_id = member.netns_id.filter(|_| member.options.has_rules());
            let host_ends = netns_id
                .and_then(|id| by_namespace.get(&id))
                .map_or(&[][..], Vec::as_slice);
            let indexes = Vec::from_iter(host_ends.iter().map(|link| link.index));
            if rescans_all || interface.host_ends != indexes {
                let inside = netns_id.and_then(|id| netlink.links_in(id).ok());
                interface.other_links =
                    other_links(&member.port, inside.unwrap_or_default(), host_ends);
                interface.host_ends = indexes;
            }
        }
    }

    /// Decides for each of a container's other links whether it is blocked (`cut_off`), only reported (`bypasses`),
    /// or harmless.
    pub(super) fn classify_other_links(&mut self) {
        let mut classified = Vec::new();
        for interface in self.interfaces.values() {
            let options = &interface.member.options;
            let mut bypasses = Vec::new();
            let mut cut_off = Vec::new();
            let mut cut_off_links = Vec::new();
            for link in &interface.other_links {
                let link_options = self.options_of(link);
                let is_tolerated = options.tolerates(link_options);
                let evades_ingress = !options.allows_other_networks()
                    && !link_options.is_some_and(Options::has_rules);
                if let Some((index, _)) = &link.host_end
                    && !is_tolerated
                    && options.enforces(Direction::Egress)
                {
                    cut_off_links.push(*index);
                    cut_off.extend(link.is_up.then(|| link.name.clone()));
                } else if link.is_up && (!is_tolerated || evades_ingress) {
                    bypasses.push(link.name.clone());
                }
            }
            classified.push((bypasses, cut_off, cut_off_links));
        }

        for (interface, (bypasses, cut_off, cut_off_links)) in
            self.interfaces.values_mut().zip(classified)
        {
            interface.bypasses = bypasses;
            interface.cut_off = cut_off;
            interface.member.cut_off_links = cut_off_links;
        }
    }

    /// Fails if another link in the container would bypass this interface's enforced egress rules, or if this interface would
    /// bypass those of another. See [`Options::tolerates`].
    pub(super) fn check_other_networks(&self, port: &str) -> Result<(), String> {
        let Some(interface) = self.interfaces.get(port) else {
            return Ok(());
        };
        let options = &interface.member.options.without_audited_rules();
        for link in interface
            .other_links
            .iter()
            .filter(|link| link.leaves_container)
        {
            if !options.tolerates(self.options_of(link)) {
                return Err(second_network_refusal(&format!(
                    "its interface {}",
                    printable(&link.name)
                )));
            }
        }

        let siblings = self
            .interfaces
            .values()
            .filter(|other| are_siblings(interface, other));
        for sibling in siblings.map(|sibling| sibling.member.options.without_audited_rules()) {
            if !options.tolerates(Some(&sibling)) || !sibling.tolerates(Some(options)) {
                return Err(second_network_refusal("another of its Weft networks"));
            }
        }
        Ok(())
    }

    /// Returns the options of a link, if it is one of Weft's.
    fn options_of(&self, link: &OtherLink) -> Option<&Options> {
        let (_, port) = link.host_end.as_ref()?;
        Some(&self.interfaces.get(port)?.member.options)
    }
}

/// Returns whether two different interfaces belong to the same container.
pub(super) fn are_siblings(one: &Interface, other: &Interface) -> bool {
    let shares_namespace =
        one.member.netns_id.is_some() && one.member.netns_id == other.member.netns_id;
    let shares_sandbox = one.sandbox.is_some() && one.sandbox == other.sandbox;
    one.member.port != other.member.port && (shares_namespace || shares_sandbox)
}

/// Returns the links `inside` a container that lead into another namespace, except the one whose host end is `port`.
fn other_links(port: &str, inside: Vec<Link>, host_ends: &[&Link]) -> Vec<OtherLink> {
    let leaving = inside
        .into_iter()
        .filter(|link| link.peer_netns_id.is_some());
    let mut links = Vec::from_iter(leaving.map(|link| {
        let is_other_end =
            |end: &&&Link| end.peer_index == Some(link.index) && link.peer_index == Some(end.index);
        let host_end = host_ends.iter().find(is_other_end);
        OtherLink {
            host_end: host_end.map(|end| (end.index, end.name.clone())),
            leaves_container: host_end.is_some() || link.kind != LinkKind::Veth,
            is_up: link.up,
            name: link.name,
        }
    }));

    // The kernel reuses the id of a deleted namespace, so the links may be those of another container. They count
    // only if this interface's own veth is among them.
    let is_own = |link: &OtherLink| link.host_end.as_ref().is_some_and(|(_, name)| name == port);
    let is_right_namespace = links.iter().any(is_own);
    links.retain(|link| is_right_namespace && !is_own(link));
    links
}
