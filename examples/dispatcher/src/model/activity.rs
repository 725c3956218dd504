//! What the service has been doing: time series, outages, rejections and maintenance failures.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The time that a chart covers, up to now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) enum Period {
    #[serde(rename = "1h")]
    Hour,
    #[serde(rename = "24h")]
    Day,
    #[serde(rename = "3d")]
    ThreeDays,
}

/// Counts in consecutive intervals, oldest first. The last interval is still in progress.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Series {
    /// The start of the first interval.
    pub(crate) start: i64,
    pub(crate) step_ms: i64,
    /// New hooks. Zero in the series of a sink.
    pub(crate) accepted: Vec<i64>,
    /// Rejected and quarantined requests. Zero in the series of a sink.
    pub(crate) rejected: Vec<i64>,
    pub(crate) delivered: Vec<i64>,
    /// Failed attempts.
    pub(crate) failed: Vec<i64>,
    /// New dead letters.
    pub(crate) dead: Vec<i64>,
}

/// Identifies a circuit breaker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BreakerId {
    pub(crate) sink: Arc<str>,
    /// Absent for the breaker of the whole sink.
    pub(crate) tenant: Option<String>,
}

/// The last error behind an open circuit breaker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OutageCause {
    pub(crate) code: String,
    pub(crate) status: Option<u16>,
    pub(crate) is_throttle: bool,
}

/// A time during which a circuit breaker was open.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Outage {
    pub(crate) sink: String,
    /// Absent if the whole sink was affected.
    pub(crate) tenant_id: Option<String>,
    pub(crate) started_at: i64,
    /// Absent while the outage is ongoing.
    pub(crate) ended_at: Option<i64>,
    /// The destination requested a delay.
    pub(crate) throttled: bool,
    /// The error code with which the outage began.
    pub(crate) code: Option<String>,
    /// The HTTP status of that error, if it had one.
    pub(crate) status: Option<u16>,
}

/// A request that did not become a hook.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rejection {
    /// Empty if the request named no source.
    pub(crate) source: String,
    /// Empty if the source was not resolved.
    pub(crate) tenant: String,
    pub(crate) reason: &'static str,
    pub(crate) status: u16,
    pub(crate) is_quarantined: bool,
}

/// The rejected requests with one source, tenant and reason.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Rejections {
    /// For `unknown_source`, the requested name, or the whole path if it is not below `http.prefix`.
    /// Absent if there was none, or there were too many.
    pub(crate) source_id: Option<String>,
    pub(crate) tenant_id: Option<String>,
    /// Why verification failed, or else the error code of the response.
    pub(crate) reason: String,
    /// The HTTP status of the response.
    pub(crate) status: i64,
    /// The requests were stored in the quarantine.
    pub(crate) quarantined: bool,
    pub(crate) count: i64,
    pub(crate) first_at: i64,
    pub(crate) last_at: i64,
    /// When this source last accepted a hook of this tenant.
    pub(crate) last_hook_at: Option<i64>,
    /// The cause and the remedy. The wording may change.
    #[serde(default)]
    pub(crate) advice: String,
    /// The last of these requests that a running node has seen.
    #[serde(default)]
    pub(crate) sample: Option<RejectionSample>,
}

/// A rejected request, without its body, its query or any header value but the user agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct RejectionSample {
    pub(crate) at: i64,
    /// The first 200 characters. It is untrusted text.
    pub(crate) user_agent: Option<String>,
    /// Up to 40 of its header names, each cut after 64 characters.
    pub(crate) headers: Vec<String>,
    /// The source's provider or mechanism. This and the remaining fields describe a failed verification.
    pub(crate) verification: Option<String>,
    /// Where the source reads the signature or token: `header:NAME`, `query:NAME` or `json:PATH`.
    pub(crate) expected: Option<String>,
    /// The headers that verification requires and the request lacks.
    pub(crate) missing_headers: Vec<String>,
    /// The other providers whose signature header it has instead.
    pub(crate) resembles: Vec<String>,
    /// The time that it claims to be signed at, minus the time of receipt. Negative for the past.
    pub(crate) clock_offset_ms: Option<i64>,
    /// The largest offset that the source accepts.
    pub(crate) tolerance_ms: Option<i64>,
}

impl RejectionSample {
    pub(crate) fn lacks_signature_header(&self) -> bool {
        let expected = self.expected.as_deref().unwrap_or_default();
        let header = expected.strip_prefix("header:");
        self.missing_headers.iter().any(|it| header == Some(it))
    }
}

/// A background task of the store that has failed recently.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct MaintenanceFailure {
    pub(crate) step: String,
    /// The last error.
    pub(crate) error: String,
    pub(crate) count: i64,
    pub(crate) first_at: i64,
    pub(crate) last_at: i64,
}

/// A tenant whose new hooks are rejected because of its backlog.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct OverQuota {
    pub(crate) tenant_id: String,
    pub(crate) backlog_bytes: u64,
    pub(crate) max_backlog_bytes: u64,
}

/// The last time that hooks were deleted before `store.keep` had passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Eviction {
    /// No sink had received them.
    pub(crate) is_undelivered: bool,
    pub(crate) at: i64,
    /// How long the youngest had been stored.
    pub(crate) age_ms: i64,
}
