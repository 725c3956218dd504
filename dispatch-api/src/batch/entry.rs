//! The entries of a batcher, and the sender that turns them into requests.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::reply::Answer;
use super::settings::FlushReason;
use crate::contract::departure::Departure;

/// Sends the requests of a [`Batcher`](super::Batcher).
pub trait BatchSender: Send + Sync + 'static {
    /// The data that is sent for one delivery.
    type Entry: Send + 'static;

    /// Sends one request, and returns one result per entry, in the order of `entries`.
    ///
    /// [`BatchReply`](super::BatchReply) helps to produce a complete list. An entry without a
    /// result fails with `Transient`, outcome `Unknown` and code `BatchEntryMissing`. If this
    /// method panics, all its entries fail in the same way, with code `SinkPanicked`.
    ///
    /// The future is cancelled only if its runtime shuts down or stops running. It must apply its
    /// own timeout.
    fn send(
        &self,
        entries: Vec<Self::Entry>,
        flush: Flush,
    ) -> impl Future<Output = Vec<Answer>> + Send;

    /// Whether the sink that submitted this entry is closed, for a batcher that several sinks
    /// share. If so, an entry that is still queued fails with `SinkClosed`.
    ///
    /// This method is called at admission and by [`Batcher::withdraw`](super::Batcher::withdraw),
    /// under the batcher's lock. It must return quickly and must not use the batcher.
    fn is_withdrawn(&self, _entry: &Self::Entry) -> bool {
        false
    }

    /// Reports the number of unfinished entries and of requests in flight, for gauges.
    ///
    /// It is called when a request is sent or finishes, when entries start to queue or are
    /// cancelled, and at every sixteenth admission.
    fn load_changed(&self, _entries: usize, _requests: usize) {}
}

/// Why and when a batch was sent, for telemetry.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Flush {
    /// The event that triggered the request.
    pub reason: FlushReason,
    /// The total size of the entries in bytes.
    pub bytes: usize,
    /// How long the oldest entry was queued.
    ///
    /// For a [direct](BatchEntry::direct) entry, the time restarts whenever a request of its
    /// ordering key succeeds. A sender should subtract this time from the request's timeout. A
    /// burst of entries is then delivered in full as long as requests succeed, but during an outage
    /// the callers do not wait for one timeout after another.
    pub waited: Duration,
}

/// One delivery for a [`Batcher`](super::Batcher).
#[derive(Debug)]
#[non_exhaustive]
pub struct BatchEntry<E> {
    /// The tenant. Tenants are served round-robin.
    pub tenant: Arc<str>,
    /// The ordering key. Entries with the same key are sent in order of admission, with at most one
    /// request in flight.
    pub ordering_key: Option<Arc<str>>,
    /// The size of the entry in bytes.
    pub bytes: usize,
    /// The time by which the caller gets a result.
    pub deadline: Option<Instant>,
    /// The data to send.
    pub entry: E,
    pub(super) departure: Option<Departure>,
    /// The timeout that was passed to `direct`, or `None` if the entry is not direct.
    pub(super) direct_timeout: Option<Duration>,
}

impl<E> BatchEntry<E> {
    /// Creates an entry without an ordering key or a deadline.
    pub fn new(tenant: impl Into<Arc<str>>, bytes: usize, entry: E) -> Self {
        Self {
            tenant: tenant.into(),
            ordering_key: None,
            bytes,
            deadline: None,
            departure: None,
            direct_timeout: None,
            entry,
        }
    }

    /// Sets the ordering key.
    #[must_use]
    pub fn with_ordering_key(mut self, key: impl Into<Arc<str>>) -> Self {
        self.ordering_key = Some(key.into());
        self
    }

    /// Sends the entry in its own request, as a [direct](crate::DeliveryContext::direct) delivery
    /// requires.
    ///
    /// The entry waits only for the earlier entries of its ordering key. The linger time, the
    /// limits of the queue and the limit on requests in flight do not apply to the entry. It fails
    /// unsent, with code `Timeout`, once it has [waited](Flush::waited) for `timeout`.
    #[must_use]
    pub fn direct(mut self, timeout: Duration) -> Self {
        self.direct_timeout = Some(timeout);
        self
    }

    /// Makes the batcher notify the dispatcher when the entry is sent. Until then, the dispatcher
    /// can recall the entry. Such an entry needs no deadline.
    #[must_use]
    pub fn with_departure(mut self, departure: Departure) -> Self {
        self.deadline = self.deadline.or(departure.deadline);
        self.departure = Some(departure);
        self
    }

    /// Sets the time by which the caller must get a result.
    #[must_use]
    pub fn with_deadline(mut self, deadline: Instant) -> Self {
        self.deadline = Some(deadline);
        self
    }
}
