//! When a dispatcher's run ends, releases the deliveries that the run has claimed from an in-memory
//! outbox.

use std::fmt;
use std::sync::Weak;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RunId(u64);

/// An outbox whose claimed deliveries must be released explicitly, because no lease expiry or
/// restart would release them.
pub(super) trait Release: Send + Sync {
    /// Makes the deliveries that the run has not settled pending again.
    fn release(&self, run: RunId);
}

/// One call of [`Dispatcher::run`](super::Dispatcher::run), until it returns or is dropped.
pub(super) struct Run {
    id: RunId,
    outboxes: Vec<Weak<dyn Release>>,
}

impl Run {
    pub(super) fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self {
            id: RunId(NEXT.fetch_add(1, Ordering::Relaxed)),
            outboxes: Vec::new(),
        }
    }

    pub(super) fn release_on_drop(&mut self, outbox: Weak<dyn Release>) -> RunId {
        if !self.outboxes.iter().any(|known| known.ptr_eq(&outbox)) {
            self.outboxes.push(outbox);
        }
        self.id
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        for outbox in self.outboxes.iter().filter_map(Weak::upgrade) {
            outbox.release(self.id);
        }
    }
}

impl fmt::Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.fmt(f)
    }
}
