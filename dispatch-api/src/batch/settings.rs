//! The settings of a batcher, and its reasons for rejecting an entry or sending a batch.

use std::num::NonZeroUsize;
use std::time::Duration;

use crate::contract::capacity::Capacity;
use crate::contract::codes::CodeKind;
use crate::contract::error::{Outcome, SinkError};

/// A sender keeps this many batches of one ordering key at the sink.
const BATCHES_PER_KEY: NonZeroUsize = NonZeroUsize::new(4).expect("4 is not zero");

/// The limits of a batcher.
///
/// An entry counts against the queue's limits from its admission until it has a result. An empty
/// queue admits one entry regardless of the limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BatchSettings {
    /// How long a batch waits to fill, from its first entry's admission. Default 20 ms.
    pub linger: Duration,
    /// The maximum number of entries in a batch. Default 10.
    pub max_entries: NonZeroUsize,
    /// The maximum size of a batch in bytes. A larger entry is sent alone. Default 262,144.
    pub max_bytes: usize,
    /// The maximum number of admitted entries without a result. Default 4,096.
    pub queue_max_entries: usize,
    /// The maximum total size of admitted entries without a result. Default 128 MiB.
    pub queue_max_bytes: usize,
    /// The maximum number of one tenant's admitted entries without a result. Default 1,024.
    pub queue_max_tenant_entries: usize,
    /// The maximum number of requests in flight. Default 8.
    pub max_inflight: NonZeroUsize,
    /// Whether the number of requests in flight follows the destination's latency instead, as
    /// [`concurrency`](crate::routes::DeliveryOptions::concurrency) describes.
    /// The limit then starts at `max_inflight`, or at 8 if that is more. Default `false`.
    pub adaptive_inflight: bool,
    /// The timeout of a request. The adaptive limit is not raised while the latency is near it.
    /// Default 30 s.
    pub timeout: Duration,
    /// A batch that is not full is sent only while fewer requests than this are in flight. Until
    /// then it keeps filling. Default: no limit other than the one for all requests.
    pub max_inflight_partial: Option<NonZeroUsize>,
    /// While requests are in flight, a batch that is not full keeps filling until this long after
    /// the previous one was sent, unless it is flushed. Use it for a destination whose quota counts
    /// requests. Default zero.
    ///
    /// Each throttle doubles the interval, up to 250 ms, and it halves again every 10 seconds. While
    /// it is raised, it also applies to a flush and without requests in flight.
    pub partial_interval: Duration,
    /// The settings for the entries of a [`Sender`](crate::Sender), whose callers wait. With `None`,
    /// which is the default, they are treated like any other entry.
    pub awaited: Option<AwaitedSettings>,
}

/// The settings that replace those of [`BatchSettings`] for the entries of a
/// [`Sender`](crate::Sender).
///
/// The batcher recognizes such an entry by its [departure](super::BatchEntry::with_departure).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AwaitedSettings {
    /// How long a batch waits to fill while the batcher has such an entry. Default 1 ms.
    pub linger: Duration,
    /// The maximum number of entries without a result. Default: only the bytes are limited.
    pub queue_max_entries: usize,
    /// The same for one tenant. Default: only the bytes are limited.
    pub queue_max_tenant_entries: usize,
    /// The value at which an adaptive limit starts. Default 128.
    pub initial_inflight: NonZeroUsize,
}

impl Default for AwaitedSettings {
    fn default() -> Self {
        Self {
            linger: Duration::from_millis(1),
            queue_max_entries: usize::MAX,
            queue_max_tenant_entries: usize::MAX,
            initial_inflight: NonZeroUsize::new(128).expect("128 is not zero"),
        }
    }
}

impl BatchSettings {
    /// The [capacity](crate::Guarantees::capacity) of a sink whose batcher has these settings.
    #[must_use]
    pub fn capacity(&self) -> Capacity {
        let at_least_one = |count| NonZeroUsize::new(count).unwrap_or(NonZeroUsize::MIN);
        let awaited = self.for_senders();
        let total = at_least_one(awaited.queue_max_entries);
        Capacity::Queue {
            total,
            per_tenant: at_least_one(awaited.queue_max_tenant_entries).min(total),
            per_key: self.max_entries.saturating_mul(BATCHES_PER_KEY),
            is_adaptive: self.adaptive_inflight,
        }
    }

    pub(super) fn for_senders(&self) -> AwaitedSettings {
        self.awaited.unwrap_or(AwaitedSettings {
            linger: self.linger,
            queue_max_entries: self.queue_max_entries,
            queue_max_tenant_entries: self.queue_max_tenant_entries,
            initial_inflight: self.max_inflight,
        })
    }
}

impl Default for BatchSettings {
    fn default() -> Self {
        Self {
            linger: Duration::from_millis(20),
            max_entries: NonZeroUsize::new(10).expect("10 is not zero"),
            max_bytes: 262_144,
            queue_max_entries: 4_096,
            queue_max_bytes: 128 << 20,
            queue_max_tenant_entries: 1_024,
            max_inflight: NonZeroUsize::new(8).expect("8 is not zero"),
            adaptive_inflight: false,
            timeout: Duration::from_secs(30),
            max_inflight_partial: None,
            partial_interval: Duration::ZERO,
            awaited: None,
        }
    }
}

/// The queue limit that an entry would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum QueueFull {
    /// [`BatchSettings::queue_max_bytes`].
    Bytes,
    /// [`BatchSettings::queue_max_entries`].
    Entries,
    /// [`BatchSettings::queue_max_tenant_entries`].
    TenantEntries,
}

impl QueueFull {
    /// The limit as a label: `bytes`, `entries` or `tenant_entries`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Bytes => "bytes",
            Self::Entries => "entries",
            Self::TenantEntries => "tenant_entries",
        }
    }

    /// Converts the rejection to a `RetryAfter` error with the delay `pause` and the code
    /// `BatchQueueFull`.
    #[must_use]
    pub fn into_error(self, pause: Duration) -> SinkError {
        let what = match self {
            Self::Bytes => "its byte limit (batch_queue_max_bytes)",
            Self::Entries => "its message limit (batch_queue_max)",
            Self::TenantEntries => "its limit for this tenant (batch_queue_tenant_max)",
        };
        SinkError::retry_after(
            pause,
            Outcome::NotStored,
            "BatchQueueFull",
            format!("{}: the batch queue has reached {what}", self.as_str()),
        )
    }

    /// Whether [`QueueFull::into_error`] made `error` from this limit.
    pub(crate) fn caused(self, error: &SinkError) -> bool {
        CodeKind::of(error.code()) == CodeKind::QueueFull && error.text().starts_with(self.as_str())
    }
}

/// The event that caused a batch to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FlushReason {
    /// The batch reached its size limit.
    Bytes,
    /// The batch reached its limit of entries.
    Entries,
    /// The linger time of the first entry elapsed.
    Linger,
    /// A flush was requested, for example by a drain.
    Requested,
    /// The only entry is [direct](super::BatchEntry::direct).
    Direct,
}

impl FlushReason {
    /// The reason as a label: `bytes`, `entries`, `linger`, `requested` or `direct`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Bytes => "bytes",
            Self::Entries => "entries",
            Self::Linger => "linger",
            Self::Requested => "requested",
            Self::Direct => "direct",
        }
    }
}
