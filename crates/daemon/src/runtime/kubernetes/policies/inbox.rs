//! The changes that the watches have received and the enforcer has not taken yet.

use std::time::{Duration, Instant};

use kube::watch::{Changes, Resource, Watch};
use policy::object::{NamespaceObject, PodObject, PolicyObject};

/// How long a watch that was interrupted is given to deliver what it missed.
const CATCH_UP: Duration = Duration::from_millis(250);
/// The server ends every watch from time to time. One that is back within this time counts as uninterrupted.
const RENEWAL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Inbox {
    pub(super) pods: Feed<PodObject>,
    pub(super) namespaces: Feed<NamespaceObject>,
    pub(super) policies: Feed<PolicyObject>,
}

/// What one watch has delivered. A later change of an object replaces the earlier one, which bounds the size.
pub(super) struct Feed<R: Resource> {
    changes: Changes<R>,
    is_listed: bool,
    /// The period in which the watch has been up to date. It has no end while the watch lasts.
    live: Option<(Instant, Option<Instant>)>,
}

/// The changes of all three kinds.
pub(super) struct Mail {
    pub(super) pods: Changes<PodObject>,
    pub(super) namespaces: Changes<NamespaceObject>,
    pub(super) policies: Changes<PolicyObject>,
    /// Whether every kind has been listed, so that the objects so far are the whole cluster.
    pub(super) is_listed: bool,
}

impl<R: Resource> Default for Feed<R> {
    fn default() -> Self {
        Self {
            changes: Changes::<R>::new(),
            is_listed: false,
            live: None,
        }
    }
}

impl<R: Resource> Feed<R> {
    /// Takes a watch's changes, and returns whether the enforcer has something to do.
    pub(super) fn update(&mut self, watch: &mut Watch<R>, is_live: bool, now: Instant) -> bool {
        self.live = match (self.live, is_live) {
            (Some((since, _)), true) if self.has_not_ended(now) => Some((since, None)),
            (_, true) => Some((now + CATCH_UP, None)),
            (live, false) => live.map(|(since, until)| (since, until.or(Some(now + RENEWAL)))),
        };
        let (changes, was_listed) = (watch.take_changes(), self.is_listed);
        self.is_listed = watch.items().is_some();
        let has_news = !changes.is_empty() || self.is_listed != was_listed;
        self.changes.extend(changes);
        has_news
    }

    fn has_not_ended(&self, now: Instant) -> bool {
        self.live
            .is_some_and(|(_, until)| until.is_none_or(|until| now < until))
    }

    fn is_live(&self, now: Instant) -> bool {
        self.has_not_ended(now) && self.live.is_some_and(|(since, _)| since <= now)
    }
}

impl Inbox {
    pub(super) fn take(&mut self) -> Mail {
        Mail {
            pods: std::mem::take(&mut self.pods.changes),
            namespaces: std::mem::take(&mut self.namespaces.changes),
            policies: std::mem::take(&mut self.policies.changes),
            is_listed: self.pods.is_listed && self.namespaces.is_listed && self.policies.is_listed,
        }
    }

    /// Returns whether all watches are up to date.
    pub(super) fn is_live(&self, now: Instant) -> bool {
        self.pods.is_live(now) && self.namespaces.is_live(now) && self.policies.is_live(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewed_watch_stays_live_and_an_interrupted_one_must_catch_up() {
        let (mut feed, mut watch) = (Feed::<PodObject>::default(), Watch::default());
        let start = crate::base::clock::now();
        for (millis, event, expected) in [
            (0, Some(true), false),
            (300, None, true),
            (1000, Some(false), true),
            (1010, Some(true), true),
            (2000, Some(false), true),
            (2200, Some(false), true),
            (2300, None, false),
            (9000, Some(true), false),
            (9300, Some(true), true),
        ] {
            let now = start + Duration::from_millis(millis);
            if let Some(is_live) = event {
                feed.update(&mut watch, is_live, now);
            }
            assert_eq!(feed.is_live(now), expected, "{millis}");
        }
    }
}
