//! Names in a simulated cluster: who registered which, and who knows them.

use std::net::Ipv4Addr;

use names::answer::{QueryAction, Responder};
use names::{Hostname, Lookup, LookupError, Transport, ZoneChange};
use node::Command;

use super::{Component, World};
use crate::host::Power;
use crate::registries::check::live;
use crate::registries::expected_names::Book;
use crate::registries::plan::Named;
use crate::registries::world::{add, remove};
use crate::violation::Violation;

impl World {
    pub(super) fn follow_names(
        &mut self,
        site: usize,
        changes: Vec<ZoneChange>,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[site];
        for change in &changes {
            host.zone.apply(change.clone());
        }
        host.names.follow(changes)
    }

    /// Asks a site's DNS server for a name. Returns `None` if that does not run, or lets the query wait.
    pub fn look_up(
        &self,
        site: usize,
        name: &Hostname,
    ) -> Option<Result<Vec<Ipv4Addr>, LookupError>> {
        let host = Some(&self.hosts[site]).filter(|host| host.power == Power::Running)?;
        let lookup = Lookup::new(name, 1);
        let mut responder = Responder::new(1, [0; 32]);
        match responder.answer(&host.zone, lookup.message(), Transport::Datagram) {
            QueryAction::Reply(response) => Some(lookup.addresses(response)),
            QueryAction::Wait | QueryAction::Forward { .. } | QueryAction::Ignore => None,
        }
    }

    /// A container is given a name.
    pub(super) fn add_name(&mut self, site: usize, named: &Named) -> Result<(), Violation> {
        let host = &mut self.hosts[site];
        let is_known = host.alive.iter().any(|alive| alive.means(named));
        if host.site.names.is_none() || is_known || host.power == Power::Suspended {
            return Ok(());
        }
        host.alive.insert(named.clone());
        self.command(site, Command::AddName(add(site, named)))
    }

    /// It is taken away.
    pub(super) fn remove_name(&mut self, site: usize, named: &Named) -> Result<(), Violation> {
        if self.hosts[site].power == Power::Suspended {
            return Ok(());
        }
        self.hosts[site].alive.retain(|alive| !alive.means(named));
        self.command(site, Command::RemoveNames(remove(site, named)))
    }

    /// A router that starts is told what lives at its host.
    pub(super) fn add_names_again(&mut self, site: usize) -> Result<(), Violation> {
        for named in self.hosts[site].alive.clone() {
            self.command(site, Command::AddName(add(site, &named)))?;
        }
        Ok(())
    }

    /// In a quiet cluster everybody who takes part in names knows those that live in its component, and no
    /// other.
    ///
    /// # Errors
    ///
    /// What is not (yet) so.
    pub fn check_names(&self, components: &[Component]) -> Result<(), Violation> {
        for component in components {
            let alive = component.iter().flat_map(|site| {
                let alive = self.hosts[*site].alive.iter();
                alive.map(|named| live(*site, named))
            });
            let expected: Book = alive.collect();
            let takes_part = |site: &&usize| self.hosts[**site].site.names.is_some();
            let mut sites = component.iter().filter(takes_part);
            if let Some(site) = sites.find(|site| self.hosts[**site].names != expected) {
                let known = &self.hosts[*site].names;
                return Err(format!("site {site} knows {known:?}, not {expected:?}"));
            }
        }
        Ok(())
    }
}
