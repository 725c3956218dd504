//! The requests that start and change replays.

use dispatch_api::message::EnvelopeId;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::openapi::{ObjectBuilder, RefOr, Schema};
use utoipa::{IntoParams, PartialSchema, ToSchema};

use super::requests::resolve_range;
use super::scalars::{self, Time};
use super::{DeliveryFilter, Selection};
use crate::http::error::ApiError;
use crate::model::{Filter, ReplayKind, ReplayState};

/// Selects the hooks of a replay of kind `delivered` or `filtered`, or of one with `to`.
#[derive(Debug, Serialize, Deserialize, IntoParams, ToSchema)]
pub(crate) struct RangeFilter {
    /// The source of the hook.
    pub(crate) source_id: Option<String>,
    /// The id of the hook.
    #[param(value_type = Option<String>, format = "uuid")]
    #[schema(value_type = Option<String>, format = "uuid")]
    pub(crate) id: Option<EnvelopeId>,
    /// The tenant; `default` includes hooks without one.
    pub(crate) tenant: Option<String>,
    /// Selects the hooks of the deleted tenants that had this name, instead of the current tenant's.
    #[serde(default, deserialize_with = "scalars::flag")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) deleted: bool,
    /// The only sink to deliver to.
    pub(crate) sink: Option<String>,
    /// The event type.
    pub(crate) event_type: Option<String>,
    /// The earliest `received_at`, inclusive. Required.
    #[schema(required)]
    pub(crate) since: Option<Time>,
    /// The latest `received_at`, inclusive.
    pub(crate) until: Option<Time>,
}

impl RangeFilter {
    /// Makes `since` optional if another field selects the hooks.
    pub(crate) fn default_to_all_time(&mut self) {
        let names = [&self.tenant, &self.source_id, &self.event_type];
        if self.since.is_none() && (self.id.is_some() || names.iter().any(|name| name.is_some())) {
            self.since = Some(Time::UnixMs(0));
        }
    }

    pub(crate) fn resolve(self, now: i64) -> Result<Selection, ApiError> {
        if self.since.is_none() {
            return Err(ApiError::field("since", "required for this kind of replay"));
        }

        let filter = Filter {
            source_id: self.source_id,
            id: self.id,
            tenant: self.tenant,
            sink: self.sink,
            event_type: self.event_type,
            ..resolve_range(self.since, self.until, now)?
        };
        Ok(Selection {
            filter,
            deleted: self.deleted,
        })
    }
}

/// The filter of a replay. Its `kind` determines which one applies.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum ReplayFilter {
    DeadLetters(DeliveryFilter),
    Hooks(RangeFilter),
}

#[derive(Debug, Serialize)]
pub(crate) struct ReplayRequest {
    #[serde(flatten)]
    pub(crate) filter: ReplayFilter,
    #[serde(flatten)]
    pub(crate) options: ReplayMode,
}

impl ToSchema for ReplayRequest {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        DeliveryFilter::schemas(schemas);
        ReplayOptions::schemas(schemas);
    }
}

/// One object with the fields of all variants: client generators fail on `allOf` of alternatives.
impl PartialSchema for ReplayRequest {
    fn schema() -> RefOr<Schema> {
        let mut request = ObjectBuilder::new().description(Some(
            "Requires either `kind` or `to`. `code` and `error_class` apply only to the kind `dlq`, \
             and `event_type` only to `delivered`, `filtered` and `to`. Those three require \
             `since`; with `to`, an id, tenant, source or event type may replace it. \
             `deleted` requires `to`.",
        ));
        // A later description of a field replaces an earlier one.
        for variant in [
            RangeFilter::schema(),
            DeliveryFilter::schema(),
            ReplayToOptions::schema(),
            ReplayOptions::schema(),
        ] {
            if let RefOr::T(Schema::Object(object)) = variant {
                for (name, property) in object.properties {
                    request = request.property(name, property);
                }
            }
        }
        request.examples([json!({"kind": "dlq"})]).into()
    }
}

/// A replay has either a `kind` or a sink in `to`.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum ReplayMode {
    Kind(ReplayOptions),
    To(ReplayToOptions),
}

/// The options of a replay that sends hooks to one sink, regardless of their earlier deliveries.
#[derive(Debug, Serialize, Deserialize, IntoParams, ToSchema)]
pub(crate) struct ReplayToOptions {
    /// The sink. Its filter applies, and a tenant's own sink takes only that tenant's hooks.
    pub(crate) to: String,
    /// Hooks per second. The default is 1,000.
    #[serde(default, deserialize_with = "scalars::rate")]
    #[schema(minimum = 1, maximum = 100000)]
    pub(crate) rate: Option<i64>,
    /// About the longest that the replay delays a live hook. The default is 2,000.
    #[serde(default, deserialize_with = "scalars::max_lag_ms")]
    #[schema(minimum = 100, maximum = 600000)]
    pub(crate) max_lag_ms: Option<i64>,
}

#[derive(Debug, Serialize, Deserialize, IntoParams, ToSchema)]
pub(crate) struct ReplayOptions {
    pub(crate) kind: ReplayKind,
    /// Hooks per second. The default is 1,000.
    #[serde(default, deserialize_with = "scalars::rate")]
    #[schema(minimum = 1, maximum = 100000)]
    pub(crate) rate: Option<i64>,
    /// About the longest that the replay delays a live hook. The default is 2,000.
    #[serde(default, deserialize_with = "scalars::max_lag_ms")]
    #[schema(minimum = 100, maximum = 600000)]
    pub(crate) max_lag_ms: Option<i64>,
}

/// A change to a replay. Absent fields keep their values.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReplayPatch {
    pub(crate) state: Option<RequestedState>,
    /// Hooks per second.
    #[serde(default, deserialize_with = "scalars::rate")]
    #[schema(minimum = 1, maximum = 100000)]
    pub(crate) rate: Option<i64>,
    /// About the longest that the replay delays a live hook.
    #[serde(default, deserialize_with = "scalars::max_lag_ms")]
    #[schema(minimum = 100, maximum = 600000)]
    pub(crate) max_lag_ms: Option<i64>,
}

/// The states of a replay that an operator can set.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RequestedState {
    Running,
    Paused,
    Cancelled,
}

impl From<RequestedState> for ReplayState {
    fn from(state: RequestedState) -> Self {
        match state {
            RequestedState::Running => Self::Running,
            RequestedState::Paused => Self::Paused,
            RequestedState::Cancelled => Self::Cancelled,
        }
    }
}
