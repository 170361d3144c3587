//! Lets a test read what the meshes of its own thread log.
//!
//! There is one subscriber for the whole process. A subscriber for each test would lose events: `tracing` decides once
//! whether anybody wants a log statement, and may ask only the thread that reaches the statement first.

use std::cell::RefCell;
use std::sync::Once;

use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};

type Listener = Box<dyn Fn(&Event<'_>)>;

thread_local! {
    static LISTENER: RefCell<Option<Listener>> = const { RefCell::new(None) };
}

/// Passes this thread's events to `listener` from now on.
pub(crate) fn listen(listener: impl Fn(&Event<'_>) + 'static) {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| tracing::subscriber::set_global_default(ByThread).unwrap());

    // Another thread may have reached a statement while the subscriber was being installed.
    tracing::callsite::rebuild_interest_cache();
    LISTENER.set(Some(Box::new(listener)));
}

/// Hands each event to the listener of the thread that logged it.
struct ByThread;

impl Subscriber for ByThread {
    fn register_callsite(&self, _: &Metadata<'_>) -> Interest {
        Interest::sometimes()
    }

    fn enabled(&self, _: &Metadata<'_>) -> bool {
        LISTENER.with_borrow(Option::is_some)
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        LISTENER.with_borrow(|listener| {
            if let Some(listener) = listener {
                listener(event);
            }
        });
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
