//! Queries for names that may not have arrived yet. They wait, because a program gives up on NXDOMAIN.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// How long a query waits. Docker's resolver gives up after 4 s, and the C library's after 5 s.
const WAIT_MAX: Duration = Duration::from_millis(3500);
/// How often the waiting queries are tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The most queries that wait. Further ones fail at once.
const QUERIES_MAX: usize = 1024;

/// A query, and the destination of its response.
#[derive(Debug)]
pub(super) struct DeferredQuery<R> {
    pub(super) reply_to: R,
    pub(super) message: Vec<u8>,
    deadline: Instant,
}

impl<R> DeferredQuery<R> {
    pub(super) fn new(reply_to: R, message: &[u8], now: Instant) -> Self {
        Self {
            reply_to,
            message: message.to_vec(),
            deadline: now + WAIT_MAX,
        }
    }
}

/// The waiting queries.
#[derive(Debug)]
pub(super) struct Deferred<R> {
    queries: VecDeque<DeferredQuery<R>>,
    retry_at: Option<Instant>,
}

impl<R> Deferred<R> {
    pub(super) const fn new() -> Self {
        Self {
            queries: VecDeque::new(),
            retry_at: None,
        }
    }

    /// Lets a query wait. Returns it if it has waited long enough, or there is no room.
    pub(super) fn push(
        &mut self,
        query: DeferredQuery<R>,
        now: Instant,
    ) -> Option<DeferredQuery<R>> {
        if query.deadline <= now || self.queries.len() >= QUERIES_MAX {
            return Some(query);
        }

        self.queries.push_back(query);
        self.retry_at.get_or_insert(now + RETRY_INTERVAL);
        None
    }

    /// Makes the queries due, because something that they may wait for has changed.
    pub(super) fn retry_now(&mut self, now: Instant) {
        self.retry_at = self.retry_at.map(|_| now);
    }

    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Takes all queries now.
    pub(super) fn take_all(&mut self) -> VecDeque<DeferredQuery<R>> {
        self.retry_at = None;
        std::mem::take(&mut self.queries)
    }

    /// Takes all queries, if it is time to try them again.
    pub(super) fn take_due(&mut self, now: Instant) -> VecDeque<DeferredQuery<R>> {
        match self.retry_at.take_if(|at| *at <= now) {
            Some(_) => std::mem::take(&mut self.queries),
            None => VecDeque::new(),
        }
    }
}
