//! Tracks a delivery through a sink's own queue, so that the time in that queue does not count as
//! part of an attempt.
//!
//! A delivery *departs* when the sink sends its request. Until then, the dispatcher can *recall*
//! the delivery by closing the delivery's gate.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

/// A flag that the deliveries of one sink and tenant share. Once it is closed, none of them
/// departs.
///
/// A gate never reopens, so a delivery cannot overtake an earlier one that was recalled.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gate(Arc<AtomicBool>);

impl Gate {
    pub(crate) fn close(&self) {
        self.0.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The sink has not queued the delivery, so its request departs when the sink is called.
    Direct,
    Queued,
    Departed(Instant, Option<BatchLimit>),
}

/// The limit on a batcher's requests in flight, at the time when a request was sent.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchLimit {
    /// The maximum number of requests in flight.
    pub limit: usize,
    /// Whether the limit is adaptive.
    pub is_adaptive: bool,
    /// Whether batches have recently had to wait because of the limit.
    pub is_reached: bool,
}

/// Notifies the dispatcher when a queued delivery is sent.
///
/// A sink gets one from [`DeliveryContext::queued`](crate::DeliveryContext::queued). With a
/// [`Batcher`](crate::batch::Batcher) it only has to pass it to
/// [`BatchEntry::with_departure`](crate::batch::BatchEntry::with_departure).
#[derive(Clone, Debug)]
pub struct Departure(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    gate: Gate,
    stage: Mutex<Stage>,
}

impl Departure {
    pub(crate) fn new(gate: Gate) -> Self {
        let stage = Mutex::new(Stage::Direct);
        Self(Arc::new(Shared { gate, stage }))
    }

    /// Starts the attempt's clock. Pass the same instant for all deliveries of one request.
    ///
    /// Returns `false` if the delivery was recalled. The sink must then return a transient error
    /// without sending it, which uses no attempt.
    #[must_use]
    pub fn depart(&self, now: Instant) -> bool {
        self.depart_under(None, now)
    }

    /// Like [`Departure::depart`], for the batcher.
    #[doc(hidden)]
    #[must_use]
    pub fn depart_under(&self, limit: Option<BatchLimit>, now: Instant) -> bool {
        // The gate is read under the lock, so a delivery that is seen as `Queued` after its gate
        // has closed can never depart.
        let mut stage = self.lock();
        let is_open = !self.0.gate.is_closed();
        if is_open {
            *stage = Stage::Departed(now, limit);
        }
        is_open
    }

    /// Recalls the queued deliveries of the same sink and tenant. Call this method when this
    /// delivery is throttled, and before the next request is sent, so that the queued deliveries do
    /// not overtake the throttled one.
    pub fn recall_queued(&self) {
        self.0.gate.close();
    }

    pub(crate) fn mark_queued(&self) {
        *self.lock() = Stage::Queued;
    }

    pub(crate) fn stage(&self) -> Stage {
        *self.lock()
    }

    fn lock(&self) -> MutexGuard<'_, Stage> {
        self.0.stage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
