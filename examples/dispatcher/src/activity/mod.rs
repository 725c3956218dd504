//! Records what the service does, for its charts and its status.
//!
//! Each node accumulates rows in memory and merges them into tables that all nodes share. No hook
//! or delivery waits for these writes, and a crash loses the rows that were not flushed.
//!
//! A node adds its counts about once a second. On PostgreSQL, triggers count the accepted,
//! delivered and dead-lettered hooks. The store keeps the last 100,000 outages. Each minute, a node
//! records up to 100 groups of rejections that name a tenant, and it holds its latest 200 samples
//! in memory.

mod buffer;
mod last_hour;
mod maintenance;
mod notes;
mod outages;
mod samples;
mod series;
mod sources;
mod stats;

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::{Mutex, MutexGuard};

use async_trait::async_trait;
use dispatch_api::plugin::RateLimitedLog;

use self::buffer::{Buffer, Flush};
#[cfg(feature = "postgres")]
pub(crate) use self::last_hour::LastHour;
pub(crate) use self::maintenance::maintenance_succeeded;
pub(crate) use self::notes::Notes;
pub(crate) use self::series::Kind;
pub(crate) use self::series::{Events, select_last_hour};
pub use self::stats::Counts;
pub(crate) use self::stats::{LastError, SinkStats, Stats, Tally};
use crate::database::row::first;
use crate::database::{BULK_BATCH, Database, Statement, Value, values};
use crate::model::{
    BreakerId, Eviction, MaintenanceFailure, Outage, OutageCause, Period, Rejection,
    RejectionSample, Rejections, Result, Series, Tenant,
};

/// In `last_hooks`, this and a sink's id stand for the source in the row of a last delivery. No
/// source can have such a name, so earlier releases ignore these rows.
pub(crate) const DELIVERY_PREFIX: &str = "(sink) ";

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;
const KEEP_MS: i64 = 3 * DAY_MS;
const KEEP_LAST_HOOKS_MS: i64 = 90 * DAY_MS;
const MAX_STORED_OUTAGES: usize = 100_000;
const MAX_LISTED: usize = 1_000;

/// The current statistics, and the activity that this node has not stored yet.
#[derive(Default)]
pub(crate) struct Recorder {
    stats: Mutex<Stats>,
    notes: Mutex<Notes>,
    /// Separate, so that thousands of sinks do not delay them.
    totals: Buffer<Events>,
    sinks: Buffer<Events>,
    rejections: Buffer<sources::Rejected>,
    rejection_keys: Mutex<sources::KeyBudget>,
    samples: samples::Samples,
    last_hooks: Buffer<sources::LastHook>,
    last_deliveries: Buffer<sources::LastHook>,
    outages: Buffer<outages::Observation>,
    breakers: Mutex<outages::Tracker>,
    maintenance: Buffer<maintenance::Failures>,
    maintenance_logs: Mutex<HashMap<&'static str, RateLimitedLog>>,
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recorder").finish_non_exhaustive()
    }
}

/// A database that stores activity.
pub(crate) trait Recording: Database {
    /// Selects the counts that have not reached the table `activity` yet, if the database has any.
    const RECENT_ACTIVITY: Option<&str>;
    /// Selects the `key` and `sample` of the rejection samples that nodes have published.
    const PUBLISHED_SAMPLES: Option<&str> = None;

    fn recorder(&self) -> &Recorder;
}

/// What all nodes have been doing. Recording never waits for a write.
#[async_trait]
pub(crate) trait Activity {
    /// This node's notes. Take no other lock while holding them.
    fn own_notes(&self) -> MutexGuard<'_, Notes>;

    /// Records that a source accepted a hook or a duplicate.
    fn record_hook(&self, source: &str, tenant: &str);

    fn record_rejection(&self, rejection: Rejection, sample: Option<RejectionSample>);

    fn record_maintenance_failure(&self, step: &'static str, error: &dyn fmt::Display);

    /// Starts or continues the outages of these breakers, and ends this node's others.
    fn record_open_breakers(&self, open: &BTreeMap<BreakerId, Option<OutageCause>>);

    /// Stores what this node has recorded, at a bounded rate.
    async fn flush_activity(&self) -> Result<()>;

    async fn expire_activity(&self) -> Result<()>;

    /// The totals, or the counts of one sink.
    async fn series(&self, period: Period, sink: Option<&str>) -> Result<Series>;

    /// Up to 1,000 outages that lasted until `since` or later, latest first.
    async fn outages(&self, since: i64, sink: Option<&str>) -> Result<Vec<Outage>>;

    /// Up to 1,000 groups, largest first. `since` is rounded down to a minute.
    async fn rejections(&self, since: i64, tenant: Option<&Tenant>) -> Result<Vec<Rejections>>;

    /// When each of these sources last accepted a hook, if it has.
    async fn last_hooks(
        &self,
        sources: &[&str],
        tenant: Option<&Tenant>,
    ) -> Result<BTreeMap<String, i64>>;

    async fn evictions(&self) -> Result<Vec<Eviction>>;

    /// The steps that failed within the last 90 seconds.
    async fn maintenance_failures(&self) -> Result<Vec<MaintenanceFailure>>;
}

#[async_trait]
impl<D: Recording> Activity for D {
    fn own_notes(&self) -> MutexGuard<'_, Notes> {
        self.recorder().notes()
    }

    fn record_hook(&self, source: &str, tenant: &str) {
        self.recorder()
            .hook(source.to_owned(), tenant.to_owned(), self.now());
    }

    fn record_rejection(&self, rejection: Rejection, sample: Option<RejectionSample>) {
        let now = self.now();
        if rejection.reason == "store_unavailable" {
            let at = self.is_writable().then_some(now);
            self.own_notes().rejected_while_writable_at = at;
        }
        self.recorder().rejection(rejection, sample, now);
    }

    fn record_maintenance_failure(&self, step: &'static str, error: &dyn fmt::Display) {
        self.recorder()
            .maintenance_failure(step, error, self.now(), !self.is_writable());
    }

    fn record_open_breakers(&self, open: &BTreeMap<BreakerId, Option<OutageCause>>) {
        outages::record(self, open);
    }

    async fn flush_activity(&self) -> Result<()> {
        flush(self, Flush::IfDue).await
    }

    async fn expire_activity(&self) -> Result<()> {
        let now = self.now();
        for kind in [Kind::Total, Kind::SinkByMinute, Kind::SinkByHour] {
            let expired = format!("kind = {} AND minute < $1", kind as i64);
            let oldest = (now - kind.keep_ms()) / MINUTE_MS;
            ACTIVITY.delete(self, &expired, oldest.into()).await?;
        }

        let oldest = now - KEEP_MS;
        REJECTIONS
            .delete(self, "minute < $1", (oldest / MINUTE_MS).into())
            .await?;

        let sql = format!(
            "SELECT seen_at FROM outages ORDER BY seen_at DESC LIMIT 1 OFFSET {MAX_STORED_OUTAGES}"
        );
        let excess: Option<i64> = first(
            &self.read(Statement::new(sql, Vec::new())).await?,
            "seen_at",
        )?;
        OUTAGES
            .delete(self, "seen_at < $1", excess.max(Some(oldest)).into())
            .await?;

        LAST_HOOKS
            .delete(self, "at < $1", (now - KEEP_LAST_HOOKS_MS).into())
            .await
    }

    async fn series(&self, period: Period, sink: Option<&str>) -> Result<Series> {
        series::read(self, period, sink).await
    }

    async fn outages(&self, since: i64, sink: Option<&str>) -> Result<Vec<Outage>> {
        outages::read(self, since, sink).await
    }

    async fn rejections(&self, since: i64, tenant: Option<&Tenant>) -> Result<Vec<Rejections>> {
        sources::rejections(self, since, tenant).await
    }

    async fn last_hooks(
        &self,
        sources: &[&str],
        tenant: Option<&Tenant>,
    ) -> Result<BTreeMap<String, i64>> {
        sources::last_hooks(self, sources, tenant).await
    }

    async fn evictions(&self) -> Result<Vec<Eviction>> {
        let rows = self
            .read(Statement::new("SELECT * FROM evictions", Vec::new()))
            .await?;
        let evictions = rows.iter().map(|row| {
            Ok(Eviction {
                is_undelivered: row.get::<i64>("is_undelivered")? != 0,
                at: row.get("at")?,
                age_ms: row.get("age_ms")?,
            })
        });
        evictions.collect()
    }

    async fn maintenance_failures(&self) -> Result<Vec<MaintenanceFailure>> {
        maintenance::read(self).await
    }
}

async fn flush(db: &impl Recording, flush: Flush) -> Result<()> {
    let recorder = db.recorder();
    // One failure does not stop the others.
    let results = [
        recorder.maintenance.flush(db, flush).await,
        recorder.totals.flush(db, flush).await,
        recorder.last_hooks.flush(db, flush).await,
        recorder.last_deliveries.flush(db, flush).await,
        recorder.rejections.flush(db, flush).await,
        recorder.outages.flush(db, flush).await,
        recorder.sinks.flush(db, flush).await,
    ];
    results.into_iter().collect()
}

/// Stores everything that is buffered, before the store closes.
pub(crate) async fn close(db: &impl Recording) {
    if let Err(error) = flush(db, Flush::All).await {
        tracing::warn!(%error, "cannot store the latest statistics");
    }
}

pub(super) async fn erase_tenant(db: &impl Recording, tenant: &str, until: i64) -> Result<()> {
    flush(db, Flush::All).await?;
    for (table, time) in [
        (REJECTIONS, "first_at"),
        (OUTAGES, "started_at"),
        (LAST_HOOKS, "at"),
    ] {
        let condition = format!("tenant = $1 AND {time} <= {until}");
        table.delete(db, &condition, tenant.into()).await?;
    }

    // A delivery that was in flight succeeds after the tenant has ended.
    let deliveries = format!("tenant = $1 AND source LIKE '{DELIVERY_PREFIX}%'");
    LAST_HOOKS.delete(db, &deliveries, tenant.into()).await
}

struct Table {
    name: &'static str,
    key: &'static str,
}

const ACTIVITY: Table = Table {
    name: "activity",
    key: "kind, minute, sink",
};
const REJECTIONS: Table = Table {
    name: "rejections",
    key: "minute, source, tenant, reason, status, is_quarantined",
};
const OUTAGES: Table = Table {
    name: "outages",
    key: "sink, tenant, started_at",
};
const LAST_HOOKS: Table = Table {
    name: "last_hooks",
    key: "source, tenant",
};

impl Table {
    /// Deletes the matching rows in short transactions.
    async fn delete(&self, db: &impl Recording, condition: &str, value: Value) -> Result<()> {
        let Self { name, key } = self;
        let select =
            format!("SELECT {key} FROM {name} WHERE {condition} ORDER BY {key} LIMIT {BULK_BATCH}");
        let select = Statement::new(select, values![value]);
        while let Some(last) = db.read(select.clone()).await?.pop() {
            let values = [select.values.clone(), last.values].concat();
            let last =
                Vec::from_iter((2..=values.len()).map(|number| format!("${number}"))).join(", ");
            let delete = format!("DELETE FROM {name} WHERE {condition} AND ({key}) <= ({last})");
            db.write(Statement::new(delete, values)).await?;
        }
        Ok(())
    }
}
