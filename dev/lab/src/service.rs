//! Servers that run as threads of a test.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

/// A thread that repeats one step until this value is dropped.
pub struct Service {
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Service {
    /// Starts the thread. `step` must not block for long.
    pub fn start(mut step: impl FnMut() + Send + 'static) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let should_stop = Arc::clone(&is_over);
        let thread = std::thread::spawn(move || {
            while !should_stop.load(Ordering::Relaxed) {
                step();
            }
        });
        let thread = Some(thread);
        Self { is_over, thread }
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        let ended = self.thread.take().map(JoinHandle::join);
        if !std::thread::panicking() {
            assert!(ended.is_none_or(|ended| ended.is_ok()), "it panicked");
        }
    }
}
