//! Everything that a status is derived from.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::lanes::NodeReports;
use crate::config::SinkInfo;
use crate::model::{
    DeadLetter, Erasure, Eviction, MaintenanceFailure, OverQuota, Rejections, Replay, Tenant,
};
use crate::reload::{Broken, Hazard};
use crate::routing::{AllFiltered, Rollout};
use crate::store::report::{Retries, Unrouted};
use crate::store::{Counts, Notes, Overview};

/// The facts that each node publishes about itself, such as a failed reload. The key is the node's
/// id, which is absent on SQLite.
pub(super) type NotesByNode = BTreeMap<Option<i64>, Notes>;

/// The inputs of one status. Those that need the database are optional, so that the status can
/// report its outage.
pub(super) struct Snapshot {
    pub(super) sinks: SinksSnapshot,
    /// The `status` of `/ready`.
    pub(super) ready: String,
    /// Why the store rejects hooks.
    pub(super) fault: Option<String>,
    pub(super) is_disk_low: bool,
    pub(super) counts: Counts,
    /// The inbox of `dispatch.enqueue` has more hooks than `counts` includes.
    pub(super) has_uncounted_hooks: bool,
    /// This node has `dispatch.paused`.
    pub(super) is_delivery_paused: bool,
    pub(super) over_quota: Vec<OverQuota>,
    pub(super) hazards: Vec<Hazard>,
    pub(super) all_filtered: AllFiltered,
    /// `None`: the database did not respond.
    pub(super) records: Option<Records>,
    /// The only tenant to report. `over_quota`, `hazards`, `all_filtered` and `records` are limited
    /// to it.
    pub(super) owner: Option<Owner>,
}

/// What the states of the sinks and lanes are derived from.
pub(super) struct SinksSnapshot {
    pub(super) overview: Overview,
    pub(super) configured: Vec<SinkInfo>,
    pub(super) broken: Vec<Broken>,
    /// When each paused tenant was paused.
    pub(super) paused_tenants: BTreeMap<Arc<str>, i64>,
    /// The sinks that those tenants have to themselves.
    pub(super) sinks_of_paused_tenants: BTreeSet<String>,
    /// The stored failures of each lane. `None`: the database did not respond.
    pub(super) retries: Option<Arc<Retries>>,
    /// The nodes' reports about each sink, by the sink's name.
    pub(super) reports: HashMap<Arc<str>, NodeReports>,
    pub(super) notes: NotesByNode,
    /// The reports and notes of the other nodes could not be read.
    pub(super) lacks_peers: bool,
    /// Every node has `dispatch.paused`.
    pub(super) are_nodes_paused: bool,
}

/// What only the database knows.
#[derive(Default)]
pub(super) struct Records {
    pub(super) quarantine: Quarantine,
    pub(super) rejected: Vec<Rejections>,
    /// The requests that reached no source, for a known cause. `rejected` omits them.
    pub(super) not_found: BTreeMap<NotFound, Vec<Rejections>>,
    /// The enqueued hooks that lack a route.
    pub(super) unrouted: Vec<Unrouted>,
    pub(super) is_unrouted_partial: bool,
    pub(super) dead_letters: Arc<DeadLetters>,
    /// The latest dead letter belongs to a deleted tenant whose name has been reused.
    pub(super) is_latest_of_predecessor: bool,
    pub(super) replays: Vec<Replay>,
    pub(super) maintenance: Vec<MaintenanceFailure>,
    pub(super) erasures: Vec<Erasure>,
    pub(super) evictions: Vec<Eviction>,
    pub(super) rollout: Option<Rollout>,
}

/// Why a request reached no source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NotFound {
    /// The source is shared, and the tenant is not declared.
    Undeclared,
    /// The tenant was deleted through the API.
    Deleted,
    /// The tenant's own source was deleted.
    SourceDeleted,
    /// The source could not be loaded, and now every node has it.
    Repaired,
    /// The request arrived before its source or tenant was configured on that node. The newest file
    /// has both, so only a redelivery is needed.
    ConfiguredLater,
}

#[derive(Default)]
pub(super) struct Quarantine {
    pub(super) size: i64,
    /// The sources that have requests in it.
    pub(super) sources: BTreeSet<String>,
    /// Those of them that no longer exist.
    pub(super) deleted: BTreeSet<String>,
    /// For sources that have accepted a hook, the number of requests quarantined since the last one.
    pub(super) streaks: BTreeMap<String, i64>,
}

#[derive(Debug, Default)]
pub(super) struct DeadLetters {
    pub(super) tenants: Vec<String>,
    pub(super) latest: Option<DeadLetter>,
}

/// The tenant to which a status is limited.
pub(super) struct Owner {
    pub(super) tenant: Tenant,
    /// The names of its API-managed sinks, with the number of its dead letters at each.
    pub(super) sinks: BTreeMap<String, i64>,
    /// Both counts are capped.
    pub(super) pending: i64,
    pub(super) dead_letters: i64,
}
