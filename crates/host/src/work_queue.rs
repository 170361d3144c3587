//! The work queue of one endpoint: runs its operations one at a time, and decides the steps of each. Performs no I/O.
//!
//! ```text
//!  allocation:       Allocate … ─► Configure ─────────────► End
//!                        │ refused     │ failed              ▲
//!                        ▼             ▼                     │
//!  update, barrier:  Run ─────────► Release ─────────────────┘
//! ```
//!
//! An address that an operation obtained and that did not reach the interface is released; one that the endpoint had
//! before stays its own. A barrier, such as a detach, does not wait behind an operation that waits for an address: it
//! cancels that one.

use std::collections::VecDeque;
use std::net::Ipv4Addr;

use wire::Ipv4Cidr;

/// Identifies an operation in a queue. The caller uses each id once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OperationId(pub u64);

/// An address from the allocator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The address.
    pub cidr: Ipv4Cidr,
    /// Whether this request allocated it. Otherwise the endpoint had it already.
    pub is_new: bool,
}

/// The next thing to do for an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Ask the allocator for the requested address at this position. That may take long, so cancel it when
    /// [`WorkQueue::is_unwanted`] says so.
    Allocate(usize),
    /// Put these addresses in place.
    Configure(Vec<Ipv4Cidr>),
    /// Carry out an update or a barrier.
    Run,
    /// Return these addresses to the allocator.
    Release(Vec<Ipv4Cidr>),
    /// Answer the caller. This is the last step of every operation.
    End(End),
}

/// How an operation ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// It succeeded, and added or removed these addresses.
    Done(Vec<Ipv4Cidr>),
    /// One of its steps failed.
    Failed,
    /// Its caller or its endpoint has gone, or a barrier followed it.
    Cancelled,
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The allocator granted an address.
    Granted(Grant),
    /// The request for an address was cancelled before it was granted.
    Cancelled,
    /// All addresses are in place.
    Configured,
    /// Not all addresses are in place, and the interface has these.
    NotConfigured(Vec<Ipv4Addr>),
    /// The operation ran, and these addresses are no longer in use.
    Ran(Vec<Ipv4Cidr>),
    /// The addresses were released.
    Released,
    /// The step failed and changed nothing.
    Failed,
}

/// The operations of one endpoint.
#[derive(Debug, Default)]
pub struct WorkQueue {
    waiting: VecDeque<(OperationId, Phase)>,
    /// The operations that were cancelled before they began.
    dropped: VecDeque<OperationId>,
    current: Option<(OperationId, Phase)>,
    /// Whether a step was handed out and its outcome is not known yet.
    is_busy: bool,
}

#[derive(Debug)]
enum Phase {
    Allocating {
        count: usize,
        granted: Vec<Grant>,
        is_unwanted: bool,
    },
    Configuring(Vec<Grant>),
    Running {
        is_barrier: bool,
    },
    Releasing(Vec<Ipv4Cidr>, End),
    Ended(End),
}

impl WorkQueue {
    /// Queues an operation that allocates `count` addresses and puts them in place.
    pub fn push_allocation(&mut self, id: OperationId, count: usize) {
        let phase = Phase::Allocating {
            count,
            granted: Vec::new(),
            is_unwanted: false,
        };
        self.waiting.push_back((id, phase));
    }

    /// Queues an operation that allocates nothing, and that can be cancelled until it begins.
    pub fn push_update(&mut self, id: OperationId) {
        let phase = Phase::Running { is_barrier: false };
        self.waiting.push_back((id, phase));
    }

    /// Queues an operation that cancels the allocations and updates before it, and cannot be cancelled itself.
    pub fn push_barrier(&mut self, id: OperationId) {
        self.cancel_all();
        let phase = Phase::Running { is_barrier: true };
        self.waiting.push_back((id, phase));
    }

    /// Cancels an operation whose caller has gone, unless it is a barrier or has all its addresses already.
    pub fn handle_hang_up(&mut self, id: OperationId) {
        if let Some((current, Phase::Allocating { is_unwanted, .. })) = &mut self.current
            && *current == id
        {
            *is_unwanted = true;
        }
        let is_cancellable = |(waiting, phase): &(_, Phase)| *waiting == id && !phase.is_barrier();
        if let Some(at) = self.waiting.iter().position(is_cancellable) {
            self.waiting.remove(at);
            self.dropped.push_back(id);
        }
    }

    /// Cancels all operations that can be cancelled, as when the endpoint's owner has ended.
    pub fn cancel_all(&mut self) {
        if let Some((_, Phase::Allocating { is_unwanted, .. })) = &mut self.current {
            *is_unwanted = true;
        }
        let dropped = &mut self.dropped;
        self.waiting.retain(|(id, phase)| {
            if !phase.is_barrier() {
                dropped.push_back(*id);
            }
            phase.is_barrier()
        });
    }

    /// Returns whether the running request for an address is to be cancelled.
    pub fn is_unwanted(&self) -> bool {
        let phase = self.current.as_ref().map(|(_, phase)| phase);
        matches!(phase, Some(Phase::Allocating { is_unwanted, .. }) if *is_unwanted)
    }

    /// Returns whether no operation is running or queued.
    pub fn is_idle(&self) -> bool {
        self.current.is_none() && self.waiting.is_empty() && self.dropped.is_empty()
    }

    /// Returns the next step with its operation. Returns `None` while a step is running, and if the queue is empty.
    pub fn poll_step(&mut self) -> Option<(OperationId, Step)> {
        if self.is_busy {
            return None;
        }
        if let Some(id) = self.dropped.pop_front() {
            return Some((id, Step::End(End::Cancelled)));
        }

        let (id, phase) = self.current.take().or_else(|| self.waiting.pop_front())?;
        let phase = phase.checked();
        let step = phase.step();
        self.is_busy = !matches!(step, Step::End(_));
        self.current = self.is_busy.then_some((id, phase));
        Some((id, step))
    }

    /// Returns the next operation that was cancelled before it began, also while a step is running.
    pub fn poll_dropped(&mut self) -> Option<OperationId> {
        self.dropped.pop_front()
    }

    /// Takes the result of the running step.
    pub fn handle_outcome(&mut self, outcome: Outcome) {
        assert!(self.is_busy, "an outcome belongs to a step");
        self.is_busy = false;
        if let Some((id, phase)) = self.current.take() {
            self.current = Some((id, phase.after(outcome)));
        }
    }
}

impl Phase {
    const fn is_barrier(&self) -> bool {
        matches!(self, Self::Running { is_barrier: true })
    }

    /// Ends the allocating if it was cancelled or is complete.
    fn checked(self) -> Self {
        match self {
            Self::Allocating {
                granted,
                is_unwanted: true,
                ..
            } => Self::undo(&granted, &[], End::Cancelled),
            Self::Allocating { count, granted, .. } if granted.len() >= count => {
                Self::Configuring(granted)
            }
            Self::Allocating { .. }
            | Self::Configuring(_)
            | Self::Running { .. }
            | Self::Releasing(..)
            | Self::Ended(_) => self,
        }
    }

    fn step(&self) -> Step {
        match self {
            Self::Allocating { granted, .. } => Step::Allocate(granted.len()),
            Self::Configuring(granted) => Step::Configure(cidrs(granted)),
            Self::Running { .. } => Step::Run,
            Self::Releasing(cidrs, _) => Step::Release(cidrs.clone()),
            Self::Ended(end) => Step::End(end.clone()),
        }
    }

    fn after(mut self, outcome: Outcome) -> Self {
        if let (Self::Allocating { granted, .. }, Outcome::Granted(grant)) = (&mut self, &outcome) {
            granted.push(*grant);
            return self;
        }

        match (self, outcome) {
            (Self::Allocating { granted, .. }, Outcome::Cancelled) => {
                Self::undo(&granted, &[], End::Cancelled)
            }
            (Self::Configuring(granted), Outcome::Configured) => {
                Self::Ended(End::Done(cidrs(&granted)))
            }
            (Self::Configuring(granted), Outcome::NotConfigured(present)) => {
                Self::undo(&granted, &present, End::Failed)
            }
            (Self::Allocating { granted, .. } | Self::Configuring(granted), _) => {
                Self::undo(&granted, &[], End::Failed)
            }
            (Self::Running { .. }, Outcome::Ran(cidrs)) => {
                Self::release(cidrs.clone(), End::Done(cidrs))
            }
            (Self::Running { .. }, _) => Self::Ended(End::Failed),
            (Self::Releasing(_, end) | Self::Ended(end), _) => Self::Ended(end),
        }
    }

    /// Releases the newly granted addresses that are not `present` on the interface.
    fn undo(granted: &[Grant], present: &[Ipv4Addr], end: End) -> Self {
        let is_unused = |grant: &&Grant| grant.is_new && !present.contains(&grant.cidr.address());
        let unused = granted.iter().filter(is_unused).map(|grant| grant.cidr);
        Self::release(unused.collect(), end)
    }

    fn release(cidrs: Vec<Ipv4Cidr>, end: End) -> Self {
        if cidrs.is_empty() {
            Self::Ended(end)
        } else {
            Self::Releasing(cidrs, end)
        }
    }
}

fn cidrs(granted: &[Grant]) -> Vec<Ipv4Cidr> {
    granted.iter().map(|grant| grant.cidr).collect()
}

#[cfg(test)]
mod tests;
