//! What queries return. The admin API serializes these types, so their field names are public.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use dispatch_api::message::EnvelopeId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::delivery::{DeliveryState, Origin};
use super::failure::ResponseText;
use super::sink_id::SinkId;

/// The fields of a hook that every list shows.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct HookSummary {
    /// Absent if the row is corrupt.
    #[schema(value_type = Option<String>)]
    pub(crate) id: Option<EnvelopeId>,
    pub(crate) source_id: String,
    pub(crate) tenant_id: Option<String>,
    pub(crate) received_at: i64,
    /// The size of the body, in bytes.
    pub(crate) size: i64,
    pub(crate) content_type: Option<String>,
    /// Absent unless the source defines an event type and the hook has one.
    pub(crate) event_type: Option<String>,
    /// The sender's id of the event.
    pub(crate) dedupe_key: Option<String>,
}

/// A hook with its deliveries.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct HookRecord {
    #[serde(flatten)]
    pub(crate) summary: HookSummary,
    /// The size of the body in the store.
    #[serde(skip)]
    pub(crate) stored_size: i64,
    pub(crate) verification: Option<String>,
    pub(crate) deliveries: Vec<DeliveryRecord>,
    /// The sinks whose filters rejected the hook when it was accepted, and that have not received
    /// it since.
    #[serde(default)]
    pub(crate) skipped_sinks: Vec<String>,
    /// The failed attempts at sinks that have since been replaced, oldest first. Absent in lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) earlier_failures: Vec<FailureRecord>,
    /// The deliveries that a route change ended, oldest first.
    #[serde(default)]
    pub(crate) reroutes: Vec<RerouteRecord>,
    /// No sink's filter selected the hook, so it has no deliveries.
    #[serde(default)]
    pub(crate) filtered: bool,
    /// Where the body matches. Present in the results of a search with `text`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) excerpt: Option<Excerpt>,
    /// Absent in lists.
    #[serde(flatten)]
    #[schema(value_type = RequestRecord)]
    pub(crate) request: Option<RequestRecord>,
}

/// A match in a body, with each run of white space as one space. It is untrusted text.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct Excerpt {
    /// Up to 40 characters, after `…` if the body has more.
    pub(crate) before: String,
    /// The match as the body spells it, up to 200 characters.
    pub(crate) text: String,
    /// Up to 40 characters, before `…` if the body has more.
    pub(crate) after: String,
    /// The match is not part of a longer word, number or id. If false, the body has no such match.
    pub(crate) whole: bool,
}

impl fmt::Debug for Excerpt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Excerpt").finish_non_exhaustive()
    }
}

/// A delivery that a route change ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct RerouteRecord {
    /// The sink for which it was pending.
    pub(crate) sink: String,
    pub(crate) state: RerouteState,
    pub(crate) at: i64,
    /// When it had succeeded at this sink, if it was pending again for a replay or resend.
    #[serde(default)]
    pub(crate) delivered_at: Option<i64>,
    /// The sinks that took it over. Empty if it was filtered.
    pub(crate) successors: Vec<String>,
}

/// How a route change ended a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RerouteState {
    /// It continues at its successors.
    Moved,
    /// No filter of the new sinks selected its hook.
    Filtered,
}

/// Part of the result of a search.
#[derive(Clone, Debug)]
pub(crate) struct HookPage {
    pub(crate) entries: Vec<HookRecord>,
    /// Where the search continues. A page may be empty and still have a successor.
    pub(crate) next: Option<i64>,
    pub(crate) scan: ScanProgress,
}

/// The progress of one page of a search.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct ScanProgress {
    /// The number of hooks examined, excluding those of other tenants and those that the index
    /// ruled out.
    pub(crate) examined: i64,
    /// The time of the last of them.
    pub(crate) reached_at: Option<i64>,
    /// No further hook can match.
    pub(crate) complete: bool,
}

/// The request that carried a hook. The fields are absent if the row is corrupt.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RequestRecord {
    pub(crate) method: Option<String>,
    /// Includes the query, without the values of parameters that are named like credentials.
    pub(crate) path: Option<String>,
    /// Names and values.
    pub(crate) headers: Option<Vec<[String; 2]>>,
    pub(crate) traceparent: Option<String>,
}

/// The delivery of a hook to one sink.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct DeliveryRecord {
    pub(crate) sink: String,
    #[serde(skip)]
    pub(crate) sink_id: SinkId,
    #[serde(skip)]
    pub(crate) origin: Origin,
    pub(crate) state: DeliveryState,
    pub(crate) attempts: i64,
    /// Absent unless it is pending and not blocked.
    pub(crate) due_at: Option<i64>,
    pub(crate) ended_at: Option<i64>,
    /// When it last succeeded, even if a later replay or resend is pending or has failed.
    #[serde(default)]
    pub(crate) delivered_at: Option<i64>,
    pub(crate) took_ms: Option<i64>,
    pub(crate) provider_id: Option<String>,
    /// The error code of the last failure.
    pub(crate) code: Option<String>,
    pub(crate) replay_id: Option<String>,
    /// The hook at the head of its ordering key, if it is queued behind one.
    #[schema(value_type = Option<String>)]
    pub(crate) blocked_by: Option<EnvelopeId>,
    /// Oldest first. Absent in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failures: Option<Vec<FailureRecord>>,
}

/// A failed attempt.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct FailureRecord {
    pub(crate) sink: String,
    pub(crate) at: i64,
    /// Zero if the delivery was dead-lettered without an attempt.
    pub(crate) attempt: i64,
    pub(crate) took_ms: i64,
    pub(crate) class: String,
    pub(crate) outcome: String,
    pub(crate) code: String,
    pub(crate) reason: String,
    /// The status of the destination's response.
    pub(crate) status: Option<i64>,
    pub(crate) response: Option<ResponseText>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct DeadLetter {
    #[serde(flatten)]
    pub(crate) hook: HookSummary,
    /// The sequence number of the hook.
    pub(crate) seq: i64,
    /// Its tenant was deleted, so only a replay with `to` sends it.
    #[serde(default)]
    pub(crate) tenant_deleted: bool,
    pub(crate) dead_lettered_at: i64,
    pub(crate) sink_name: String,
    pub(crate) class: Option<String>,
    pub(crate) error_class: String,
    pub(crate) code: Option<String>,
    pub(crate) reason: String,
    pub(crate) attempts: i64,
    /// An attempt had an unknown outcome.
    pub(crate) maybe_stored: bool,
    /// The status of the destination's last response.
    pub(crate) status: Option<i64>,
    pub(crate) response: Option<ResponseText>,
}

/// The dead letters with one sink and error code.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct DeadLetterGroup {
    pub(crate) sink: String,
    pub(crate) code: String,
    pub(crate) class: String,
    pub(crate) error_class: String,
    /// The reason of the most recently accepted dead letter or, if their HTTP statuses differ, the
    /// number with each status.
    pub(crate) reason: String,
    pub(crate) count: i64,
    /// The number of dead letters that had an attempt with an unknown outcome.
    pub(crate) maybe_stored: i64,
    pub(crate) first_at: i64,
    pub(crate) last_at: i64,
}

/// An ordering key whose first pending hook has failed.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct BlockedKey {
    pub(crate) sink: String,
    pub(crate) tenant_id: Option<String>,
    pub(crate) source_id: String,
    pub(crate) key: String,
    /// The hook that blocks the key. The next five fields describe its delivery.
    #[schema(value_type = String)]
    pub(crate) hook: EnvelopeId,
    pub(crate) attempts: i64,
    pub(crate) code: Option<String>,
    pub(crate) reason: String,
    /// When its retry schedule began, which is usually at its first attempt.
    pub(crate) since: Option<i64>,
    pub(crate) next_try_at: i64,
    /// The number of deliveries queued behind the hook, counted up to 10,000.
    pub(crate) waiting: i64,
}

/// The pending deliveries of a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Backlog {
    /// Counted up to 1,000.
    pub(crate) pending: i64,
    /// How many of its hooks this process has in flight.
    pub(crate) in_flight: i64,
}

/// The result of dead-lettering pending deliveries.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct DeadLettered {
    pub(crate) dead_lettered: usize,
    /// Matches that were left unchanged because they stayed in flight.
    pub(crate) in_flight: usize,
    /// The sinks of those matches.
    #[serde(skip)]
    pub(crate) in_flight_at: BTreeSet<Arc<str>>,
    /// The limit of one call was reached, so more may match.
    pub(crate) more: bool,
    /// The time recorded for the dead letters. Pass it to a request that continues this one. That
    /// request then skips hooks accepted since, and a replay finds all the dead letters in
    /// acceptance order.
    pub(crate) as_of: i64,
}

/// The result of erasing a tenant's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Erased {
    pub(crate) hooks: u64,
    pub(crate) quarantined: u64,
}
