//! Selections and pagination.

use std::fmt;
use std::sync::Arc;

use dispatch_api::message::EnvelopeId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::delivery::DeliveryState;
use super::sink_id::SinkId;

/// Selects deliveries. An absent field matches all. Replays store it as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Filter {
    /// The source of the hook.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) source_id: Option<String>,
    /// The id of the hook.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub(crate) id: Option<EnvelopeId>,
    /// The tenant; `default` for hooks without one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tenant: Option<String>,
    /// The event type of the hook. It applies only to hooks and their replays.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) event_type: Option<String>,
    /// The name of the sink.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sink: Option<String>,
    /// The code of the last failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) code: Option<String>,
    /// The class of the last failure: `permanent`, `throttled` or `transient`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error_class: Option<String>,
    /// The earliest time in unix milliseconds: of dead-lettering for dead letters, of acceptance for
    /// pending deliveries, and otherwise `received_at`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) since: Option<i64>,
    /// The latest time, likewise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) until: Option<i64>,
    /// Only hooks with a higher sequence number, which excludes those of a deleted tenant.
    #[serde(skip)]
    pub(crate) after_hook: Option<i64>,
    /// Likewise, only quarantined requests that were received later.
    #[serde(skip)]
    pub(crate) quarantined_after: Option<i64>,
    /// Only the hooks and quarantined requests up to the end of a deleted tenant.
    #[serde(skip)]
    pub(crate) cutoff: Option<Cutoff>,
}

/// The last data of a deleted tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cutoff {
    pub(crate) last_hook: i64,
    pub(crate) at: i64,
}

#[cfg(test)]
impl Cutoff {
    pub(crate) const NONE: Self = Self {
        last_hook: i64::MAX,
        at: i64::MAX,
    };
}

impl Filter {
    pub(crate) fn is_all(&self) -> bool {
        *self == Self::default()
    }
}

/// Requests a page of hooks.
#[derive(Clone, Debug, Default)]
pub(crate) struct HookQuery {
    /// Its `error_class` does not apply.
    pub(crate) filter: Filter,
    /// Only hooks with a delivery in this state.
    pub(crate) state: Option<DeliveryState>,
    /// Only hooks without a delivery, those with one that a route change filtered out, and those
    /// that the filter of `filter.sink` rejected.
    pub(crate) filtered: bool,
    /// Omits the hooks that were stored without a route, and have not got one since.
    pub(crate) routed: bool,
    /// The dedupe key, in any source and tenant.
    pub(crate) key: Option<String>,
    /// A text in the body. ASCII case is ignored.
    pub(crate) text: Option<String>,
    /// Only hooks in which `text` is a whole value.
    pub(crate) whole: bool,
    /// `next` of the previous page.
    pub(crate) cursor: Option<i64>,
    pub(crate) limit: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    OldestFirst,
    NewestFirst,
}

/// Part of a list.
#[derive(Clone, Debug)]
pub(crate) struct Page<T, Cursor> {
    pub(crate) entries: Vec<T>,
    /// Where the list continues. A page may be short and still have a successor.
    pub(crate) next: Option<Cursor>,
}

/// A position among dead letters, ordered by the time of dead-lettering.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeadLetterCursor {
    pub(crate) at: i64,
    pub(crate) hook: i64,
    pub(crate) sink: SinkId,
}

impl DeadLetterCursor {
    /// The inverse of `to_string`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(3, '.');
        Some(Self {
            at: parts.next()?.parse().ok()?,
            hook: parts.next()?.parse().ok()?,
            sink: SinkId::from_text(parts.next()?),
        })
    }
}

impl fmt::Display for DeadLetterCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.at, self.hook, self.sink)
    }
}

/// A dead letter without its details, for bulk operations.
#[derive(Clone, Debug)]
pub(crate) struct DeadLetterRef {
    pub(crate) cursor: DeadLetterCursor,
    /// Empty if the hook has no tenant.
    pub(crate) tenant: Arc<str>,
}
