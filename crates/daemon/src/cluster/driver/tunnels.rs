//! The driver's interface to the data plane, which lets tests substitute a fake.

use std::net::TcpStream;
use std::sync::Arc;
use std::task::{Context, Poll};

use overlay::kind::ProbeRequest;
use overlay::mac::MacFlush;
use overlay::path::activity::FrameCounts;
use overlay::table::{ForwardingTable, PlaneEvent};
use plane::{Events, Plane, StopReason};
use wire::LinkId;

use crate::base::restart::WeaveNeighbours;

/// A data plane, as the driver sees it.
pub trait DataPlane: Send {
    /// Publishes a snapshot of the forwarding table.
    fn program(&mut self, table: Arc<ForwardingTable>);

    /// Corrects the learned MAC addresses.
    fn correct(&mut self, correction: &MacFlush);

    /// Sends a probe frame using the latest forwarding table.
    fn probe(&mut self, probe: ProbeRequest);

    /// Returns the counters of a link's frames.
    fn frame_counts(&self, link: LinkId) -> Option<FrameCounts>;

    /// Sets the connection of a link's TCP tunnel. `None` closes the current connection.
    fn set_stream(&mut self, link: LinkId, stream: Option<TcpStream>);

    /// Returns the next pending event, if any. Fails once the data plane has stopped and all events are drained.
    fn try_event(&mut self) -> Result<Option<PlaneEvent>, StopReason>;

    /// Polls for the next event, and registers the waker if there is none.
    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Result<PlaneEvent, StopReason>>;
}

/// This host's data plane and its event stream.
pub struct HostPlane {
    /// The data plane, shared with the readers of its counters.
    pub plane: Arc<Plane>,
    /// The data plane's events.
    pub events: Events,
    /// The Weave Net neighbours in the forwarding table, recorded for the next daemon.
    pub weave_neighbours: WeaveNeighbours,
}

impl DataPlane for HostPlane {
    fn program(&mut self, table: Arc<ForwardingTable>) {
        self.weave_neighbours.follow(&table);
        self.plane.program(table);
    }

    fn correct(&mut self, correction: &MacFlush) {
        self.plane.flush_macs(correction);
    }

    fn probe(&mut self, probe: ProbeRequest) {
        self.plane.probe(probe);
    }

    fn frame_counts(&self, link: LinkId) -> Option<FrameCounts> {
        self.plane.frame_counts(link)
    }

    fn set_stream(&mut self, link: LinkId, stream: Option<TcpStream>) {
        self.plane.set_stream(link, stream);
    }

    fn try_event(&mut self) -> Result<Option<PlaneEvent>, StopReason> {
        self.events.try_next()
    }

    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Result<PlaneEvent, StopReason>> {
        self.events.poll_next(context)
    }
}
