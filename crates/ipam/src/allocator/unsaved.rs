//! What the allocator does while its rows cannot be written.
//!
//! It keeps its state in memory and still takes in gossip, releases and container events. It donates and sends nothing, so
//! no peer learns what a restart would forget. To its peers it looks like a host whose messages are lost. It assigns addresses
//! only to callers that [find them again](crate::WaitPolicy::ShortEvenUnsaved) after a restart.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Instant;

use wire::Ipv4Cidr;

use super::Ipam;
use crate::rows::RowWrite;
use crate::{Answer, IpamOutput, Outcome, Refusal, Ticket};

/// What is needed to take back the answers that the shell has not polled yet.
#[derive(Debug, Clone, Default)]
pub(super) struct Unpolled {
    /// Requests whose answer holds even if their rows are lost.
    pub(super) independent: BTreeSet<Ticket>,
    /// Requests that got a new address, with its holder.
    pub(super) assigned: Vec<(Ticket, String, Ipv4Addr)>,
}

impl Ipam {
    /// Takes the rows of all pending [`IpamOutput::Persist`] outputs. The shell writes them before it polls again.
    pub fn take_rows(&mut self) -> Vec<RowWrite> {
        let mut rows = Vec::new();
        self.event.outputs.retain_mut(|output| {
            let IpamOutput::Persist(writes) = output else {
                return true;
            };
            rows.append(writes);
            false
        });
        rows
    }

    /// Handles a failed write of rows. The shell has not yet taken the outputs that were queued after those rows, so
    /// they can be withdrawn: messages to peers are dropped, and answers that depend on the write become refusals.
    ///
    /// The shell keeps these rows and all later ones, and calls [`Self::handle_rows_saved`] once it has written them.
    pub fn handle_write_failure(&mut self, reason: &str, now: Instant) {
        if self.is_unsaved() {
            return;
        }

        self.event.write_failure = Some(reason.to_owned());
        // `independent` has the requests whose answer holds without the write, such as lookups. `assigned` has those
        // that got a new address, which is freed again if the request is refused.
        let Unpolled {
            independent,
            assigned,
        } = std::mem::take(&mut self.event.unpolled);

        let mut refused = BTreeSet::new();
        self.event.outputs.retain(is_local);
        for output in &mut self.event.outputs {
            if let IpamOutput::Answer {
                ticket,
                outcome: outcome @ Ok(_),
            } = output
                && !independent.contains(ticket)
            {
                *outcome = Err(Refusal::NotSaved(reason.to_owned()));
                refused.insert(*ticket);
            }
        }

        let mut revoked = BTreeSet::new();
        for (ticket, ident, address) in assigned {
            if refused.contains(&ticket) && self.holdings.remove(&ident, address).is_some() {
                self.space_free(address);
                revoked.insert(address);
            }
        }
        for output in &mut self.event.outputs {
            leave_out(&revoked, output);
        }

        self.event.should_retry = true;
        self.finish(now);
    }

    /// All rows are durable again.
    pub fn handle_rows_saved(&mut self, now: Instant) {
        if self.event.write_failure.take().is_none() {
            return;
        }
        self.donors.reset_backoffs();
        if !self.ring.is_empty() {
            self.effect(IpamOutput::Broadcast);
        }
        self.event.should_retry = true;
        self.finish(now);
    }

    /// Whether the state in memory is ahead of the disk. The shell must then not send [`Self::weft_state`].
    pub const fn is_unsaved(&self) -> bool {
        self.event.write_failure.is_some()
    }

    /// Keeps the outcome of a request valid if the write fails, unless it `needs_write`. Such a request does not wait while
    /// writes fail, because no peer can be asked.
    pub(super) fn despite_write_failure(
        &mut self,
        outcome: Option<Outcome>,
        ticket: Option<Ticket>,
        needs_write: bool,
    ) -> Option<Outcome> {
        if needs_write {
            return outcome;
        }
        let outcome = outcome.or_else(|| self.write_refusal().map(Err))?;
        self.event.unpolled.independent.extend(ticket);
        Some(outcome)
    }

    /// The refusal for a request that needs a write, while writes fail.
    pub(super) fn write_refusal(&self) -> Option<Refusal> {
        self.event.write_failure.clone().map(Refusal::NotSaved)
    }
}

/// Removes addresses from the answer to a query.
fn leave_out(addresses: &BTreeSet<Ipv4Addr>, output: &mut IpamOutput) {
    let IpamOutput::Answer {
        outcome: Ok(answer),
        ..
    } = output
    else {
        return;
    };

    let is_kept = |cidr: &Ipv4Cidr| !addresses.contains(&cidr.address());
    match answer {
        Answer::Addresses(cidrs) => cidrs.retain(is_kept),
        Answer::List(holdings) => holdings.retain_mut(|holding| {
            holding.cidrs.retain(is_kept);
            !holding.cidrs.is_empty()
        }),
        Answer::Done | Answer::Address(_) | Answer::TakenOver(_) | Answer::Tenancies(_) => {}
    }
}

/// Whether an output stays on this host.
pub(super) const fn is_local(output: &IpamOutput) -> bool {
    match output {
        IpamOutput::Persist(_) | IpamOutput::Answer { .. } | IpamOutput::RangesChanged(_) => true,
        IpamOutput::Unicast { .. }
        | IpamOutput::Broadcast
        | IpamOutput::WeftUnicast { .. }
        | IpamOutput::WeftBroadcast(_) => false,
    }
}
