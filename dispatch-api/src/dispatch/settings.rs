//! Settings of a dispatcher.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use crate::contract::message::Origin;
use crate::contract::retry::RetryPolicy;
use crate::plugin::services::process_file_limit;

const DEFAULT_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// The dispatcher adds this margin to a sink's timeout, so that the sink has time to report its own
/// timeout error, which is more specific than the dispatcher's.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(1);

/// The settings of a [`Dispatcher`](super::Dispatcher).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DispatchSettings {
    /// The maximum number of deliveries claimed at once. The default is 4,096, or half of the
    /// process's limit of open files if that is less, because each delivery may need a connection.
    ///
    /// A sink holds at most half, and a tenant at most 1,024 at each sink. The last quarter of a
    /// sink's capacity, and of the total, is reserved for tenants that hold few deliveries.
    pub max_inflight: NonZeroUsize,
    /// The maximum total size in bytes of the claimed hooks. Default 128 MiB.
    ///
    /// It is shared in the same way as `max_inflight`, and a tenant gets at most a quarter at each
    /// sink. A hook that exceeds the limit is claimed alone.
    pub max_inflight_bytes: NonZeroUsize,
    /// The retry policy for failed deliveries, unless their
    /// [source](crate::routes::RouteTable::with_retry) has its own.
    pub retry: RetryPolicy,
    /// How long an attempt may take once its request has been sent. Default 30 s. If a sink has a
    /// longer [timeout](crate::plugin::Guarantees::timeout), the sink's timeout applies instead,
    /// unless `attempt_timeout` is set below its default.
    pub attempt_timeout: Duration,
    /// Whether failures open circuit breakers and throttles pause a sink. Default `true`.
    ///
    /// With `false`, only the retry policy schedules attempts, which suits a run whose caller waits
    /// for it to finish. A configuration error then dead-letters its hook even under strict order.
    pub breaker: bool,
    /// How long a delivery waits for a sink, tenant or source that the routes lack, from when the
    /// dispatcher first misses it. Default 5 minutes.
    ///
    /// The program may still be loading its tenants, or another one that shares the outbox may have
    /// newer routes. Afterwards the delivery is dead-lettered, unless it cannot have been meant for a
    /// tenant's own sink and can move to another sink of its source. A delivery does not wait if these
    /// routes have seen its sink replaced or its tenant removed, or if its tenant has other sinks of
    /// its own.
    pub route_patience: Duration,
    /// The origin that is included in every message.
    pub origin: Option<Arc<Origin>>,
    /// Whether the dispatcher starts [paused](super::Dispatcher::set_paused). Default `false`.
    pub paused: bool,
    /// The headers to treat as [proxy credentials](crate::message::HeaderForwarding), in addition
    /// to the known ones. Names are case-insensitive and may end in `*`. Default: none.
    ///
    /// They are removed at each attempt, so the list also applies to hooks that are already stored.
    /// A host that delivers without a dispatcher omits such headers from its envelopes instead.
    pub private_headers: Vec<String>,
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

fn default_max_inflight(file_limit: usize) -> NonZeroUsize {
    NonZeroUsize::new((file_limit / 2).min(4_096)).unwrap_or(NonZeroUsize::MIN)
}

impl Default for DispatchSettings {
    fn default() -> Self {
        Self {
            max_inflight: default_max_inflight(process_file_limit()),
            max_inflight_bytes: NonZeroUsize::new(128 << 20).expect("128 MiB are not zero"),
            retry: RetryPolicy::default(),
            attempt_timeout: DEFAULT_ATTEMPT_TIMEOUT,
            breaker: true,
            route_patience: Duration::from_secs(300),
            origin: None,
            paused: false,
            private_headers: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deliveries_in_flight_leave_half_of_the_files() {
        let limits = [0, 1_024, 8_192, usize::MAX].map(|files| default_max_inflight(files).get());
        assert_eq!(limits, [1, 512, 4_096, 4_096]);
    }
}
