//! The state of the service and its sinks.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::problem::{Level, Problem};
use crate::reload::Broken;
use crate::store::LastError;
use crate::store::report::LimitedBy;

/// The state of the service. A series has 60 counts, one per minute, and ends with the current one.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Status {
    /// The store's clock.
    pub(crate) at: i64,
    /// The highest level among the problems.
    pub(crate) level: Level,
    /// The most urgent first, regardless of `search` and `limit`.
    pub(crate) problems: Vec<Problem>,
    /// The `status` of `/ready`: `ready`, `unavailable` or `draining`.
    pub(crate) ready: String,
    /// Why the store rejects hooks.
    pub(crate) reason: Option<String>,
    /// The series of accepted hooks. Empty for a tenant.
    pub(crate) accepted: Vec<u32>,
    /// The series of successful deliveries.
    pub(crate) delivered: Vec<u32>,
    /// The series of new dead letters. Empty for a tenant.
    pub(crate) dead: Vec<u32>,
    /// The number of pending deliveries.
    pub(crate) waiting: i64,
    /// More than 10,000 hooks from `dispatch.enqueue` are in the inbox, and `waiting` omits the rest.
    #[serde(default)]
    pub(crate) waiting_is_lower_bound: bool,
    pub(crate) dead_letters: i64,
    /// The number of quarantined requests, or null if the store did not respond in time.
    pub(crate) quarantined: Option<i64>,
    pub(crate) sinks: Vec<SinkStatus>,
    /// The number of sinks that match `search`, regardless of `limit`.
    pub(crate) sinks_total: usize,
    /// All sinks by condition, regardless of `search` and `limit`.
    pub(crate) summary: Vec<SinkGroup>,
    /// The API-managed tenants and sources that this node cannot load.
    pub(crate) broken: Vec<Broken>,
    pub(crate) broken_total: usize,
    pub(crate) paused_tenants: Vec<String>,
    pub(crate) paused_tenants_total: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct SinkStatus {
    pub(crate) name: String,
    /// The plugin, or null if the sink is not in the running configuration.
    pub(crate) kind: Option<String>,
    /// The destination, without secrets.
    pub(crate) to: Option<String>,
    /// Whether a delivered hook is stored at the destination. Null if the sink is not running.
    #[serde(default)]
    pub(crate) durable: Option<bool>,
    pub(crate) state: SinkHealth,
    /// The state is `healthy` or `degraded`, but a delivery has been due for more than a minute.
    #[serde(default)]
    pub(crate) lagging: bool,
    /// The number of pending deliveries.
    pub(crate) waiting: i64,
    /// The number of tenants with pending deliveries.
    pub(crate) tenants_waiting: usize,
    /// The number of pending deliveries that have failed before.
    #[serde(default)]
    pub(crate) retrying: i64,
    /// The number of ordering keys that a failing hook blocks, counted up to 1,000.
    #[serde(default)]
    pub(crate) blocked_keys: i64,
    /// How long the oldest delivery has been due or failing.
    pub(crate) oldest_due_ms: i64,
    /// The tenant of that delivery.
    pub(crate) oldest_tenant: Option<String>,
    pub(crate) dead_letters: i64,
    /// When an open circuit breaker allows the next probe.
    pub(crate) next_try_at: Option<i64>,
    /// Null unless the sink itself is paused. It is also `paused` if every node has `dispatch.paused`,
    /// or if its only tenant is paused.
    pub(crate) paused_at: Option<i64>,
    /// Up to 10 tenants that are down. Empty if the whole sink is down.
    pub(crate) down_tenants: Vec<String>,
    /// The number of tenants that are down or failing. `/v1/lanes` lists them.
    #[serde(default)]
    pub(crate) tenants_failing: usize,
    #[serde(default)]
    pub(crate) tenants_throttled: usize,
    /// The ids of the nodes on which it fails while other nodes deliver.
    #[serde(default)]
    pub(crate) failing_nodes: Vec<String>,
    /// This node's current limit on requests in flight; for a template, the highest. Null if the
    /// sink is idle, or limits itself and does not report it.
    #[serde(default)]
    pub(crate) concurrency: Option<usize>,
    /// The option that the pending deliveries are waiting for.
    #[serde(default)]
    pub(crate) limited_by: Option<LimitedBy>,
    /// The series of successful deliveries.
    pub(crate) delivered: Vec<u32>,
    /// The last failure within an hour, until a delivery succeeds and no other is failing.
    pub(crate) last_error: Option<LastError>,
}

impl SinkStatus {
    pub(crate) fn condition(&self) -> &'static str {
        self.state.condition(self.lagging)
    }

    /// Whether only `dispatch.paused` or its tenant's pause holds it, which is a problem of its own.
    pub(super) fn is_held(&self) -> bool {
        self.state == SinkHealth::Paused && self.paused_at.is_none()
    }
}

/// `down`: nothing is delivered, and a circuit breaker is open or every attempt has failed for
/// three minutes. `blocked`: a failing hook blocks an
/// ordering key. `failing`: deliveries are still being retried after 3 seconds, or only some
/// tenants or nodes are down. `broken`: its tenant or source cannot be loaded completely.
/// `throttled`: the destination requested a delay. `degraded`: it has dead letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SinkHealth {
    // In order of urgency.
    Broken,
    Down,
    Blocked,
    Failing,
    Throttled,
    Paused,
    Degraded,
    Healthy,
}

impl SinkHealth {
    /// The name of the state, or `lagging`.
    pub(crate) fn condition(self, is_lagging: bool) -> &'static str {
        match self {
            _ if is_lagging => "lagging",
            Self::Broken => "broken",
            Self::Down => "down",
            Self::Blocked => "blocked",
            Self::Failing => "failing",
            Self::Throttled => "throttled",
            Self::Paused => "paused",
            Self::Degraded => "degraded",
            Self::Healthy => "healthy",
        }
    }

    /// Whether nothing holds back new deliveries.
    pub(crate) fn is_delivering(self) -> bool {
        matches!(self, Self::Degraded | Self::Healthy)
    }
}

/// The totals of the sinks with the same `state` and `lagging`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct SinkGroup {
    pub(crate) state: SinkHealth,
    pub(crate) lagging: bool,
    pub(crate) count: usize,
    pub(crate) waiting: i64,
    pub(crate) blocked_keys: i64,
    pub(crate) oldest_due_ms: i64,
    /// Successful deliveries in the last complete minute.
    pub(crate) delivered_last_minute: u32,
    /// The first three sinks by name.
    pub(crate) examples: Vec<SinkStatus>,
}

/// The pending deliveries of one tenant at one sink.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Lane {
    pub(crate) sink: String,
    /// `default` includes hooks without a tenant.
    pub(crate) tenant_id: String,
    /// `broken`, `down`, `failing`, `throttled`, `paused` or `healthy`.
    pub(crate) state: SinkHealth,
    /// The state is `healthy`, but a delivery has been due for more than a minute.
    pub(crate) lagging: bool,
    /// How long its oldest delivery has been due, or it has been failing.
    pub(crate) oldest_due_ms: i64,
    /// When its next probe or retry is due. Null if that is now.
    pub(crate) next_try_at: Option<i64>,
    /// Its own last failure, while it is down, failing or throttled.
    pub(crate) last_error: Option<LastError>,
    /// The ids of the nodes that have seen it fail. Empty on SQLite.
    pub(crate) nodes: Vec<String>,
}
