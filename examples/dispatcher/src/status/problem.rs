//! What needs an operator's attention.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `ok`: there is no problem. `info`: no action is required. `warning` and `critical`: action is
/// required.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Level {
    Ok,
    Info,
    Warning,
    Critical,
}

impl Level {
    pub(super) fn warning_if(is_urgent: bool) -> Self {
        if is_urgent { Self::Warning } else { Self::Info }
    }
}

// The notifier stores problems, so a new field needs a default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Problem {
    pub(crate) kind: ProblemKind,
    pub(crate) level: Level,
    /// A description of the problem. The wording may change.
    pub(crate) summary: String,
    /// The cause or the remedy.
    pub(crate) advice: String,
    /// The command for the next step.
    pub(crate) command: Option<String>,
    /// The number of affected requests, sinks, keys or tenants, as in the summary.
    pub(crate) count: i64,
    /// The affected sink, if there is exactly one. Likewise the source and the tenant.
    pub(crate) sink: Option<String>,
    pub(crate) source_id: Option<String>,
    pub(crate) tenant_id: Option<String>,
    /// Up to 1,000 affected sinks. Likewise the sources and the tenants.
    #[serde(default)]
    pub(crate) sinks: BTreeSet<String>,
    #[serde(default)]
    pub(crate) sources: BTreeSet<String>,
    #[serde(default)]
    pub(crate) tenants: BTreeSet<String>,
    /// The sink or source for which it is notified separately. Absent in the API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(ignore)]
    pub(crate) scope: Option<String>,
}

impl Problem {
    pub(crate) fn new(
        kind: ProblemKind,
        level: Level,
        summary: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Self {
            kind,
            level,
            summary: summary.into(),
            advice: advice.into(),
            command: None,
            count: 1,
            sink: None,
            source_id: None,
            tenant_id: None,
            sinks: BTreeSet::new(),
            sources: BTreeSet::new(),
            tenants: BTreeSet::new(),
            scope: None,
        }
    }

    pub(super) fn with_sinks(mut self, sinks: impl IntoIterator<Item: ToString>) -> Self {
        self.sinks = set_of(sinks);
        self.sink = only(&self.sinks);
        self
    }

    pub(super) fn with_sources(mut self, sources: impl IntoIterator<Item: ToString>) -> Self {
        self.sources = set_of(sources);
        self.source_id = only(&self.sources);
        self
    }

    pub(super) fn with_tenants(mut self, tenants: impl IntoIterator<Item: ToString>) -> Self {
        self.tenants = set_of(tenants);
        self.tenant_id = only(&self.tenants);
        self
    }

    /// Adds the sinks, sources and tenants of `other`.
    pub(crate) fn include(&mut self, other: &Self) {
        self.sinks.extend(other.sinks.iter().cloned());
        self.sources.extend(other.sources.iter().cloned());
        self.tenants.extend(other.tenants.iter().cloned());
    }

    /// Keeps the first `limit` names of each list.
    pub(crate) fn truncate(&mut self, limit: usize) {
        for names in [&mut self.sinks, &mut self.sources, &mut self.tenants] {
            *names = std::mem::take(names).into_iter().take(limit).collect();
        }
    }
}

pub(super) fn set_of(names: impl IntoIterator<Item: ToString>) -> BTreeSet<String> {
    names.into_iter().map(|name| name.to_string()).collect()
}

fn only(names: &BTreeSet<String>) -> Option<String> {
    names.first().filter(|_| names.len() == 1).cloned()
}

/// Later versions may add kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ProblemKind {
    // Within a level, by their effect: on accepted hooks, on requests, and then on neither.
    StoreUnavailable,
    Draining,
    Broken,
    DeliveryPaused,
    OutOfFiles,
    SinkDown,
    NodeFailing,
    TenantsFailing,
    BlockedKeys,
    SinkFailing,
    SharedSink,
    SinkPaused,
    TenantPaused,
    SinkThrottled,
    SinkLagging,
    Rollout,
    DeadLetters,
    OverQuota,
    Rejections,
    UnknownTenant,
    AllFiltered,
    Quarantine,
    UnknownSource,
    SinkLimited,
    Replay,
    Retention,
    Maintenance,
    UnsafeDefinition,
    ReloadFailed,
    RestartRequired,
    ReloadRequired,
    NotificationFailing,
    StatusIncomplete,
    NoSinks,
    #[serde(other)]
    Other,
}
