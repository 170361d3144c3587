//! Produces the data plane's inputs: the forwarding table, which consists of routes and neighbours, probes, and flushes of
//! learned MAC addresses.

use std::collections::BTreeSet;
use std::sync::Arc;

use mesh::Mesh;
use overlay::Overlay;
use overlay::kind::ProbeRequest;
use overlay::mac::{MacFlush, MacSighting};
use overlay::table::{ForwardingTable, Routes};
use wire::PeerName;

use crate::output::Output;
use crate::turn::Turn;

/// What was published and what of it may be outdated.
pub(crate) struct Forwarding {
    us: PeerName,
    /// Shared with the tables and snapshots published; replaced when it changes.
    routes: Arc<Routes>,
    routes_stale: bool,
    short_ids_stale: bool,
    table_stale: bool,
    /// To be sent once the table that knows their tunnels is published.
    probes: Vec<ProbeRequest>,
    /// Departed peers for which the data plane may still have learned MAC addresses.
    gone: BTreeSet<PeerName>,
}

impl Forwarding {
    /// Nothing is published yet.
    pub(crate) fn new(us: PeerName) -> Self {
        Self {
            us,
            routes: Arc::default(),
            routes_stale: true,
            short_ids_stale: false,
            table_stale: true,
            probes: Vec::new(),
            gone: BTreeSet::new(),
        }
    }

    /// The routes published last.
    pub(crate) fn routes(&self) -> &Arc<Routes> {
        &self.routes
    }

    /// Records that the mesh's routes or peers have changed.
    pub(crate) fn routes_changed(&mut self) {
        self.routes_stale = true;
    }

    /// Records that short ids have changed owners. While a mesh forms, that happens much more often than route changes, and it
    /// needs no route computation.
    pub(crate) fn short_ids_changed(&mut self) {
        self.short_ids_stale = true;
    }

    /// Records that the tunnels have changed.
    pub(crate) fn neighbours_changed(&mut self) {
        self.table_stale = true;
    }

    /// Queues a probe frame for a tunnel.
    pub(crate) fn probe(&mut self, probe: ProbeRequest) {
        self.probes.push(probe);
    }

    /// Checks newly learned MAC addresses for departed peers. The data plane may have learned them with an outdated table.
    pub(crate) fn check_sightings(&mut self, sightings: &[MacSighting]) {
        let peers = sightings.iter().map(|sighting| sighting.peer);
        self.gone
            .extend(peers.filter(|peer| !self.routes.knows(*peer)));
    }

    /// Publishes what changed.
    pub(crate) fn publish(&mut self, mesh: &Mesh, overlay: &mut Overlay, turn: &mut Turn) {
        if std::mem::take(&mut self.routes_stale) {
            self.follow_routes(mesh);
        } else if self.short_ids_stale {
            self.follow_short_ids(mesh);
        }
        self.short_ids_stale = false;

        if std::mem::take(&mut self.table_stale) {
            turn.push(Output::Program(self.table(overlay)));
        }

        // The flush follows the new table, with which nothing more is learned for these peers.
        if !self.gone.is_empty() {
            let gone = std::mem::take(&mut self.gone);
            turn.push(Output::Correct(MacFlush {
                departed_peers: gone,
            }));
        }

        // A later part of the same input may have ended a tunnel.
        let probes = self.probes.drain(..);
        for probe in probes.filter(|probe| overlay.is_registered(probe.link)) {
            turn.push(Output::Probe(probe));
        }
    }

    /// Returns the current forwarding table.
    pub(crate) fn table(&self, overlay: &mut Overlay) -> Arc<ForwardingTable> {
        Arc::new(ForwardingTable {
            us: self.us,
            routes: Arc::clone(&self.routes),
            neighbours: overlay.neighbours(),
        })
    }

    /// Recomputes the routes. If they are unchanged, the same `Arc` is kept.
    fn follow_routes(&mut self, mesh: &Mesh) {
        let routes = routes(mesh, self.us);
        if routes == *self.routes {
            return;
        }

        let old = std::mem::replace(&mut self.routes, Arc::new(routes));
        let gone = old.peers.iter().filter(|peer| !self.routes.knows(**peer));
        self.gone.extend(gone);
        self.table_stale = true;
    }

    /// Updates only the owners of short ids.
    fn follow_short_ids(&mut self, mesh: &Mesh) {
        let short_ids = mesh.short_ids();
        if short_ids != self.routes.short_ids {
            Arc::make_mut(&mut self.routes).short_ids = short_ids;
            self.table_stale = true;
        }
    }
}

fn routes(mesh: &Mesh, us: PeerName) -> Routes {
    let peers: Vec<_> = mesh.peers().collect();
    let mut unicast = mesh.unicast_routes().clone();
    unicast.remove(&us);

    let broadcast = peers.iter().filter_map(|&origin| {
        let next_hops = mesh.broadcast_next_hops(origin);
        (!next_hops.is_empty()).then_some((origin, next_hops))
    });
    let parents = peers
        .iter()
        .filter_map(|&origin| Some((origin, mesh.reverse_path_neighbour(origin)?)));

    Routes {
        broadcast: broadcast.collect(),
        parents: parents.collect(),
        unicast,
        peers,
        short_ids: mesh.short_ids(),
    }
}
