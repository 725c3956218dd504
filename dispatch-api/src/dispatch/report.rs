//! The reports in which a dispatcher describes the state of its sinks to its host.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Arc;

use tokio::time::Instant;

use crate::contract::envelope::EnvelopeId;
use crate::contract::error::SinkError;

/// An open circuit breaker: a sink, or one tenant at a sink, that fails or is throttled.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct OpenBreaker {
    /// The name of the sink.
    pub sink: Arc<str>,
    /// The affected tenant, or `None` for the whole sink. Hooks without a tenant appear as `""` at
    /// a template and as `"(none)"` at a shared sink.
    pub tenant: Option<String>,
    /// When the next probe is allowed.
    pub until: Instant,
}

/// The state of a sink on one dispatcher. For a template it covers all instances.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SinkReport {
    /// The name of the sink.
    pub name: Arc<str>,
    /// The next probe, if the circuit breaker of the whole sink is open.
    pub open_until: Option<Instant>,
    /// The latest success.
    pub succeeded_at: Option<Instant>,
    /// The latest success of a tenant that is not failing now.
    pub worked_at: Option<Instant>,
    /// The tenants whose last attempt failed or was throttled.
    pub lanes: Vec<LaneReport>,
    /// The limit on requests in flight, if it is known. For a template, the highest.
    pub concurrency: Option<usize>,
    /// Whether that limit adapts.
    pub is_adaptive: bool,
    /// The limit that deliveries have waited for during most of the last seconds.
    pub limited_by: Option<Limit>,
    /// The uses of a cluster-wide rate limit.
    pub shared_rates: Vec<RateUse>,
}

impl SinkReport {
    pub(super) fn new(name: Arc<str>) -> Self {
        Self {
            name,
            open_until: None,
            succeeded_at: None,
            worked_at: None,
            lanes: Vec::new(),
            concurrency: None,
            is_adaptive: false,
            limited_by: None,
            shared_rates: Vec::new(),
        }
    }
}

/// A tenant whose last attempt at a sink failed or was throttled.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LaneReport {
    /// The tenant's id, which is empty if the hooks have no tenant.
    pub tenant: Arc<str>,
    /// The effect of the failures on its deliveries.
    pub state: LaneState,
    /// The first failure since the last success.
    pub since: Instant,
    /// The next probe, if a circuit breaker is open.
    pub open_until: Option<Instant>,
    /// When the last attempt ended.
    pub failed_at: Instant,
    /// The hook of that attempt.
    pub hook: EnvelopeId,
    /// Its error.
    pub error: SinkError,
}

/// The state of a tenant at a sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LaneState {
    /// Its hooks are retried by the retry policy.
    Failing,
    /// The destination has requested a delay.
    Throttled,
    /// Its circuit breaker or that of the whole sink is open, or every attempt for a minute has
    /// failed with a connection error, a configuration error or a status from 502 to 504.
    Down,
}

/// An option of a sink that holds deliveries back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Limit {
    /// The number of requests in flight.
    Concurrency,
    /// The rate of attempts.
    Rate,
}

/// A dispatcher's use of a cluster-wide rate limit.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RateUse {
    /// The tenant, if the sink is a template.
    pub tenant: Option<Arc<str>>,
    /// The time at which the dispatcher's attempts so far stop counting against the limit.
    pub until: Instant,
}

/// How many dispatchers, including this one, divide each cluster-wide rate limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RateShares {
    default: NonZeroU32,
    nodes: HashMap<(Arc<str>, Option<Arc<str>>), NonZeroU32>,
}

impl Default for RateShares {
    fn default() -> Self {
        Self::new(NonZeroU32::MIN)
    }
}

impl RateShares {
    /// Creates shares in which every rate limit is divided among `nodes` dispatchers.
    #[must_use]
    pub fn new(nodes: NonZeroU32) -> Self {
        Self {
            default: nodes,
            nodes: HashMap::new(),
        }
    }

    /// Sets another number for a sink, or for one tenant's instance of a template.
    pub fn set(&mut self, sink: Arc<str>, tenant: Option<Arc<str>>, nodes: NonZeroU32) {
        self.nodes.insert((sink, tenant), nodes);
    }

    pub(super) fn nodes(&self, sink: &Arc<str>, tenant: Option<&Arc<str>>) -> NonZeroU32 {
        let nodes = self.nodes.get(&(Arc::clone(sink), tenant.cloned()));
        nodes.copied().unwrap_or(self.default)
    }
}
