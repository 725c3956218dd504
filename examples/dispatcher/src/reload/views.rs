//! Tenants and sources as the admin API reports them. None of these types holds a secret.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::routing::BacklogMove;

/// A page of tenants, in order of name.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct TenantPage {
    pub(crate) entries: Vec<TenantSummary>,
    /// The cursor of the next page, if there is one.
    pub(crate) next: Option<String>,
}

/// Where a tenant is defined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ManagedBy {
    File,
    Api,
}

/// A tenant in a list.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct TenantSummary {
    pub(crate) tenant: String,
    pub(crate) managed_by: ManagedBy,
    /// The full names of its sinks. Empty if it uses the sinks of each source.
    pub(crate) sinks: Vec<String>,
    /// The names of its API-managed sources.
    pub(crate) sources: Vec<String>,
    pub(crate) paused: bool,
    /// Why this node cannot build the tenant or one of its sources.
    pub(crate) error: Option<String>,
}

/// The sinks of a tenant.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct TenantView {
    pub(crate) tenant: String,
    pub(crate) managed_by: ManagedBy,
    /// The sinks as they were set, with secrets redacted. Null if the tenant uses the sinks of each
    /// source, and empty if they cannot be read.
    pub(crate) sinks: Option<Vec<Value>>,
    pub(crate) paused: bool,
    /// Why this node cannot build the sinks, or why the tenant cannot get any.
    pub(crate) error: Option<String>,
    /// Present if the tenant has stored hooks, but no source accepts them any more. Its name stays
    /// taken until it is deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) removed: bool,
}

/// The result of setting a tenant's sinks.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct TenantChange {
    pub(crate) tenant: String,
    /// If true, nothing was changed.
    pub(crate) dry_run: bool,
    /// Whether the tenant is new.
    pub(crate) created: bool,
    /// The new sinks, with secrets redacted.
    pub(crate) sinks: Option<Vec<Value>>,
    /// Values that are accepted but probably unintended.
    pub(crate) warnings: Vec<String>,
    /// The health checks of the destinations. Only a dry run has them.
    pub(crate) checks: Vec<SinkCheck>,
    /// What happens to the pending deliveries.
    pub(crate) moves: Vec<BacklogMove>,
}

/// The result of a sink's health check.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct SinkCheck {
    pub(crate) sink: String,
    pub(crate) status: CheckStatus,
    /// Why the check failed or the destination was not verified, or the limits of a check that
    /// passed.
    pub(crate) detail: Option<String>,
    /// A response lists these among the warnings of the change.
    #[serde(skip)]
    pub(crate) warnings: Vec<String>,
}

impl SinkCheck {
    pub(crate) fn labelled_warnings(&self) -> impl Iterator<Item = String> {
        let warnings = self.warnings.iter();
        warnings.map(|warning| format!("{}: {warning}", self.sink))
    }
}

/// `skipped` means not verified: deliveries may succeed or fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CheckStatus {
    Ok,
    Skipped,
    Failed,
}

impl fmt::Display for SinkCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sink, detail) = (&self.sink, self.detail.as_deref().unwrap_or_default());
        match self.status {
            CheckStatus::Ok if detail.is_empty() => write!(f, "{sink}: ok"),
            CheckStatus::Ok => write!(f, "{sink}: ok ({detail})"),
            CheckStatus::Skipped => write!(f, "{sink}: not verified ({detail})"),
            CheckStatus::Failed => write!(f, "{sink}: {detail}"),
        }
    }
}

/// The result of deleting a tenant, or the preview of deleting a tenant or source.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct Removed {
    pub(crate) tenant: String,
    /// The number of pending deliveries that were dead-lettered.
    pub(crate) dead_lettered: u64,
    /// The number of hooks that were erased.
    pub(crate) erased: u64,
    /// Present in a dry run: nothing was changed, and the numbers are those expected.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) dry_run: bool,
    /// Present if a dry run stopped counting, so that its numbers are lower bounds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) truncated: bool,
    /// In a dry run of an erasure, the number of quarantined requests that would be erased.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) erased_quarantined: Option<u64>,
    /// What the deletion leaves to the operator.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

/// A source after it was created or replaced, or the preview of that.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct SourceChange {
    #[serde(flatten)]
    pub(crate) source: SourceView,
    /// Present in a dry run: nothing was changed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) dry_run: bool,
    /// In a dry run, the health checks of the destinations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) checks: Option<Vec<SinkCheck>>,
    /// In a dry run, what would happen to the pending deliveries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) moves: Option<Vec<BacklogMove>>,
}

impl From<SourceView> for SourceChange {
    fn from(source: SourceView) -> Self {
        Self {
            source,
            dry_run: false,
            checks: None,
            moves: None,
        }
    }
}

/// An API-managed source. Its other fields are the keys of `[sources.NAME]`, with secrets redacted.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct SourceView {
    pub(crate) tenant: String,
    pub(crate) name: String,
    /// The id of the source in messages and queries.
    pub(crate) source_id: String,
    /// The path at which it accepts hooks. Null if its `verify.type` is `internal`.
    pub(crate) ingest_path: Option<String>,
    /// Why this node cannot build the source or one of its sinks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    /// Values that are accepted but probably unintended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
    #[serde(flatten)]
    pub(crate) spec: Map<String, Value>,
}

/// A stored tenant or source that this node cannot build, whose deliveries stay pending, or a deleted
/// tenant that its configuration file names, whose hooks get 503.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(crate) struct Broken {
    pub(crate) tenant: String,
    /// The name of the source, or null if the tenant's own sinks are broken.
    pub(crate) source: Option<String>,
    pub(crate) error: String,
}

/// A name that only an explicit reuse can bring back.
#[derive(Debug, thiserror::Error)]
#[error(
    "the tenant `{0}` was deleted, but its tokens, its senders' retries, its idempotency keys, and the \
     queues and claim-check folders that are named after it would pass to a new tenant with this name: \
     choose another name; to undo the deletion, or if none of those remain, run \
     `dispatcher tenants set {0} --reuse FILE` (`?reuse=true` in the API), without FILE if the \
     configuration file or a source defines the tenant"
)]
pub(crate) struct DeletedName(pub(super) String);

/// A name that stays taken until its tenant is deleted.
#[derive(Debug, thiserror::Error)]
#[error(
    "the tenant `{0}` is no longer defined, but still has stored hooks, which would pass to a new \
     tenant with this name: choose another name, or run `dispatcher tenants delete {0} --dead-letter` \
     and then `dispatcher tenants set {0} --reuse`; to continue the same tenant with its hooks, add \
     `[tenants.{0}]` to the configuration file and reload"
)]
pub(crate) struct RemovedName(pub(super) String);
