//! Settings of a dispatcher.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use crate::message::Origin;
use crate::retry::RetryPolicy;

const DEFAULT_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// Lets a sink report its own timeout, which says more than the dispatcher's.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(1);

/// The bounds of a [`Dispatcher`](super::Dispatcher).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DispatchSettings {
    /// The most deliveries claimed at once. A sink gets no more of them than are left for all
    /// others, and a tenant at most 1,024 at each sink. Default 4,096.
    pub max_inflight: NonZeroUsize,
    /// The most bytes of their hooks, shared likewise; a tenant gets a quarter at most at each sink.
    /// A larger hook goes alone. Default 128 MiB.
    pub max_inflight_bytes: NonZeroUsize,
    /// When a failed delivery is tried again, unless its [source](crate::routes::RouteTable::with_retry)
    /// says so.
    pub retry: RetryPolicy,
    /// How long an attempt may take once its request has left. Default 30 s. A sink's longer
    /// [timeout](crate::plugin::Guarantees::timeout) extends it, unless it is set below the default.
    pub attempt_timeout: Duration,
    /// Whether failures open circuit breakers and throttles pause a sink. Off, each delivery
    /// is tried by the retry policy alone: for a run that somebody waits for. Default on.
    pub breaker: bool,
    /// For so long after its receipt a hook waits for a route that it lacks: where dispatchers share an
    /// outbox, another may have the new routes already. Default: not at all.
    pub route_patience: Duration,
    /// What every message says of its origin.
    pub origin: Option<Arc<Origin>>,
    /// Whether the dispatcher starts [paused](super::Dispatcher::set_paused). Default `false`.
    pub paused: bool,
}

impl DispatchSettings {
    pub(super) fn timeout_for(&self, sink_timeout: Option<Duration>) -> Duration {
        match sink_timeout {
            Some(timeout) if self.attempt_timeout >= DEFAULT_ATTEMPT_TIMEOUT => {
                self.attempt_timeout.max(timeout + TIMEOUT_MARGIN)
            }
            _ => self.attempt_timeout,
        }
    }
}

impl Default for DispatchSettings {
    fn default() -> Self {
        Self {
            max_inflight: NonZeroUsize::new(4_096).expect("4,096 is not zero"),
            max_inflight_bytes: NonZeroUsize::new(128 << 20).expect("128 MiB are not zero"),
            retry: RetryPolicy::default(),
            attempt_timeout: DEFAULT_ATTEMPT_TIMEOUT,
            breaker: true,
            route_patience: Duration::ZERO,
            origin: None,
            paused: false,
        }
    }
}
