//! Connects the name registry to the mesh: gossip in both directions, and the registry's view of the topology.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mesh::{ExtendedChannel, GossipContent, Mesh, MeshOutput};
use names::{
    AddError, AddName, CAPABILITY, CHANNEL, MeshView, NamesConfig, NamesOutput, Registry,
    RemoveNames, RetainNames, SetIpv6Addresses, SuspendNames, WEFT_CHANNEL, ZoneChange,
    encode_for_weft,
};
use tracing::debug;
use wire::PeerName;
use wire::handover::Reader;
use wire::message::Delivery;

use crate::channels::NamesChannel;
use crate::output::{Output, Record};
use crate::turn::Turn;

/// The registry, and what it was last told about the mesh.
pub(crate) struct Names {
    registry: Registry,
    known: MeshView,
    /// Whether `known` may be outdated.
    is_stale: bool,
}

impl Names {
    /// Registers the gossip channels of names with the mesh.
    pub(crate) fn new(config: NamesConfig, mesh: &mut Mesh, now: Instant) -> Self {
        mesh.register_extended_channel(ExtendedChannel {
            weave_name: CHANNEL,
            weft_name: WEFT_CHANNEL,
            capability: CAPABILITY,
        });
        Self {
            registry: Registry::new(mesh.name(), config, now),
            known: MeshView::default(),
            is_stale: true,
        }
    }

    pub(crate) fn registry(&self) -> &Registry {
        &self.registry
    }

    pub(crate) fn resume(&mut self, from: Reader<'_>, now: Instant) -> Option<Vec<ZoneChange>> {
        self.registry.resume(from, now)
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if self.registry.poll_timeout().is_some_and(|at| at <= now) {
            self.registry.handle_timeout(now);
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        self.registry.poll_timeout().map(|at| (at, "names"))
    }

    pub(crate) fn handle_clock(&mut self, unix_time: Duration, now: Instant) {
        self.registry.handle_clock(unix_time, now);
    }

    /// Records that there are other peers, whose names will arrive.
    pub(crate) fn expect_peers(&mut self, now: Instant) {
        self.registry.expect_peers(now);
    }

    /// Records that a peer has accepted our connection.
    pub(crate) fn expect_neighbour(&mut self, now: Instant) {
        self.registry.expect_neighbour(now);
    }

    /// A container stopped or is gone.
    pub(crate) fn handle_container_gone(&mut self, ident: &str, now: Instant) {
        self.registry.handle_container_gone(ident, now);
    }

    pub(crate) fn add(&mut self, add: AddName, now: Instant) -> Result<usize, AddError> {
        self.registry.add(add, now).map(|()| 1)
    }

    pub(crate) fn remove(&mut self, which: &RemoveNames, now: Instant) -> usize {
        self.registry.remove(which, now)
    }

    pub(crate) fn retain(&mut self, which: &RetainNames, now: Instant) {
        self.registry.retain(which, now);
    }

    pub(crate) fn suspend(&mut self, which: &SuspendNames, now: Instant) {
        self.registry.suspend(which, now);
    }

    pub(crate) fn set_ipv6_addresses(&mut self, which: SetIpv6Addresses, now: Instant) {
        self.registry.set_ipv6_addresses(which, now);
    }

    pub(crate) fn set_networks(&mut self, which: &names::networks::SetNetworks, now: Instant) {
        self.registry.set_networks(which, now);
    }

    pub(crate) fn set_macs(&mut self, which: &names::SetMacs, now: Instant) {
        self.registry.set_macs(which, now);
    }

    /// Marks the registry's view as outdated if this output of the mesh may affect it.
    pub(crate) fn watch(&mut self, output: &MeshOutput) {
        self.is_stale |= match output {
            MeshOutput::RoutesChanged
            | MeshOutput::PeersRemoved(_)
            | MeshOutput::ConnectionAdded(_)
            | MeshOutput::ConnectionRemoved { .. } => true,
            MeshOutput::DirectPeersChanged(_)
            | MeshOutput::Dial { .. }
            | MeshOutput::DialDirect { .. }
            | MeshOutput::Close { .. }
            | MeshOutput::ConnectionReset { .. }
            | MeshOutput::Send { .. }
            | MeshOutput::OverlayControl { .. }
            | MeshOutput::Gossip { .. }
            | MeshOutput::ChannelStateWanted { .. }
            | MeshOutput::ShortIdsChanged => false,
        };
    }

    /// Updates the registry's view of the mesh. Returns whether it changed.
    pub(crate) fn tell(&mut self, mesh: &mut Mesh, now: Instant) -> bool {
        if !std::mem::take(&mut self.is_stale) {
            return false;
        }

        let peers = BTreeMap::from_iter(mesh.reachable_peers().map(|(peer, uid, _)| (peer, uid)));
        let is_cut_off = |peer: &PeerName| *peer != mesh.name() && !mesh.frames_reach(*peer);
        let known = MeshView {
            unreachable_by_frames: peers.keys().copied().filter(is_cut_off).collect(),
            peers,
            weft_neighbours: mesh.recipient_count(WEFT_CHANNEL),
            weave_neighbours: mesh.recipient_count(CHANNEL),
            is_sparse: mesh.is_sparse(),
            bucket_neighbours: mesh.bucket_neighbours(),
            direct_peers: mesh.neighbours_with(CAPABILITY),
            has_duplicate_peer: mesh.duplicate_peer().is_some(),
        };

        let has_changed = known != self.known;
        if has_changed {
            self.known.clone_from(&known);
            self.registry.handle_mesh(known, now);
        }
        has_changed
    }

    /// Handles gossip on one of the registry's channels.
    pub(crate) fn receive(
        &mut self,
        channel: NamesChannel,
        delivery: Delivery,
        payload: &[u8],
        now: Instant,
    ) {
        match channel {
            NamesChannel::Common => self.registry.handle_gossip(delivery, payload, now),
            NamesChannel::Weft => self.registry.handle_weft_gossip(delivery, payload, now),
        }
    }

    /// Gives the mesh the state of a channel, for its neighbours. The state for Weave Net peers comes as an output of the
    /// registry, possibly a moment later.
    pub(crate) fn provide_state(&mut self, mesh: &mut Mesh, channel: NamesChannel, now: Instant) {
        match channel {
            NamesChannel::Common => self.registry.handle_state_wanted(now),
            NamesChannel::Weft => {
                let state = self.registry.weft_state(now);
                mesh.provide_channel_state(WEFT_CHANNEL, Some(state), now);
            }
        }
    }

    /// Handles one output of the registry. Returns whether there was one.
    pub(crate) fn follow(&mut self, mesh: &mut Mesh, turn: &mut Turn, now: Instant) -> bool {
        let Some(output) = self.registry.poll_output() else {
            return false;
        };
        match output {
            NamesOutput::Changed(changes) => turn.push(Output::Names(changes)),
            NamesOutput::Broadcast { origin, entries } => {
                if self.known.weave_neighbours > 0
                    && let Some(payload) = self.registry.encode_for_weave(entries.clone(), now)
                {
                    let content = GossipContent::Payload(payload);
                    mesh.gossip_broadcast(CHANNEL, origin, content, now);
                }
                if self.known.weft_neighbours > 0 {
                    let content = GossipContent::Payload(encode_for_weft(entries));
                    mesh.gossip_broadcast(WEFT_CHANNEL, origin, content, now);
                }
            }
            NamesOutput::Persist { name, is_live } => turn.keep(Record::Name { name, is_live }),
            NamesOutput::GossipToWeave { except, entries } => {
                if let Some(payload) = self.registry.encode_for_weave(entries, now) {
                    let content = GossipContent::Payload(payload);
                    mesh.gossip_neighbour_subset(CHANNEL, except, content, now);
                }
            }
            NamesOutput::GossipDigest => {
                mesh.gossip_neighbour_subset(WEFT_CHANNEL, None, GossipContent::State, now);
            }
            NamesOutput::Unicast { to, payload } => {
                if let Err(error) = mesh.gossip_unicast(WEFT_CHANNEL, to, payload, now) {
                    debug!(%to, %error, "message about names not sent");
                }
            }
            NamesOutput::WeaveState(state) => mesh.provide_channel_state(CHANNEL, Some(state), now),
        }
        true
    }
}
