//! Reads the counts, last errors, notes and pauses that all nodes share.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, LazyLock};

use serde::Serialize;

use super::query::{Commit, Query, json};
use super::totals::{MAX_COUNTED_ENQUEUED, Reading};
use super::{Postgres, queries};
use crate::activity::Notes;
use crate::database::Database as _;
use crate::model::DeliveryState::Pending;
use crate::model::{BLOCKED, Result, SinkId};
use crate::store::backlog::BacklogSizes;
use crate::store::lanes::Pauses;
use crate::store::overview::{PendingLanes, measure};
use crate::store::sql::quarantine;

const PUBLISH_ERRORS: &str = "
    INSERT INTO last_errors
    SELECT * FROM json_to_recordset($1::text::json) AS new(sink text, at bigint, error text)
    WHERE NOT EXISTS(SELECT FROM last_errors e WHERE e.sink = new.sink AND e.at >= new.at)
    ON CONFLICT (sink) DO UPDATE SET at = excluded.at, error = excluded.error WHERE excluded.at > last_errors.at";

/// $1: the most hooks of the inbox to count.
const READING: &str = "
    SELECT now_ms() AS now, (extract(epoch FROM pg_postmaster_start_time()) * 1000)::bigint AS server_started_at,
        (SELECT count(*) FROM (SELECT FROM inbox WHERE body IS NOT NULL ORDER BY position LIMIT $1) i) AS enqueued";

/// The `tenant` of the row of `reports` that holds a node's notes. It sorts after the rows of lanes.
pub(super) const NOTES: &str = "~notes";
const PEER_NOTES: &str = "
    SELECT process, report FROM nodes n JOIN reports r ON r.node = n.id
    WHERE n.id <> $1 AND n.leased_until > now_ms() AND r.tenant = $2";

/// One index lookup for each lane that has had key queues.
static KEYED_LANES: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SELECT l.sink, l.tenant, first.due FROM strict_lanes l CROSS JOIN LATERAL (
             SELECT due FROM deliveries d
             WHERE d.state = {Pending} AND d.sink = l.sink AND d.tenant = l.tenant AND d.due < {BLOCKED}
             ORDER BY due LIMIT 1) first"
    )
});

#[derive(Serialize)]
struct ErrorRow {
    sink: SinkId,
    at: i64,
    error: String,
}

impl Postgres {
    pub(super) async fn refresh_pauses(&self) -> Result<()> {
        let sql = "SELECT false AS is_tenant, sink AS name, at FROM pauses
                   UNION ALL SELECT true, tenant, at FROM tenant_pauses";
        loop {
            let before = self.state().lanes.pauses().clone();
            let mut pauses = Pauses::default();
            for row in self.query(sql, &[]).await? {
                let (name, at): (&str, _) = (row.try_get("name")?, row.try_get("at")?);
                match row.try_get("is_tenant")? {
                    true => pauses.tenants.insert(name.into(), at),
                    false => pauses.sinks.insert(SinkId::from_text(name), at),
                };
            }

            let mut state = self.state();
            // A change that this node made during the query may be newer than the result.
            if *state.lanes.pauses() != before {
                continue;
            }
            if pauses != before {
                state.lanes.set_pauses(pauses);
                self.0.due.notify_one();
            }
            return Ok(());
        }
    }

    pub(super) async fn refresh_stats(&self) -> Result<()> {
        let _only_refresh = self.0.refreshing.lock().await;
        let own_errors = self.unpublished_errors();
        let [_, reading] = self
            .transaction(
                Commit::Asynchronous,
                [
                    Query::new(PUBLISH_ERRORS, &[&json(&own_errors)])
                        .only_if(!own_errors.is_empty()),
                    Query::new(READING, &[&MAX_COUNTED_ENQUEUED]),
                ],
            )
            .await?;

        let now = Reading {
            server_started_at: reading[0].try_get("server_started_at")?,
            at: reading[0].try_get("now")?,
        };
        let changes = self.totals().changes(now);
        let errors = "SELECT sink, error FROM last_errors WHERE changed_at >= $1";
        let errors = self.query(errors, &[&changes.errors_since]).await?;
        let tallies = &queries::TALLIES;
        let tallies = self.long_query(tallies, &[&changes.after_revision]).await?;

        self.totals()
            .apply(now, &tallies, &errors, reading[0].try_get("enqueued")?)?;
        self.replace_stats();
        quarantine::record_totals(&self.read(quarantine::totals()).await?)?;
        self.update_gauges().await
    }

    /// Reads the backlog sizes if any node has used them, and turns counting on if this is the first.
    pub(super) async fn refresh_backlog(&self) -> Result<()> {
        let is_on = "SELECT FROM backlog_scan WHERE unmeasured_to IS NOT NULL";
        if self.query(is_on, &[]).await?.is_empty() {
            if !self.0.backlog.is_used() {
                return Ok(());
            }
            self.long_query("SELECT measure_backlog()", &[]).await?;
        }
        self.0
            .backlog
            .refresh(&self.read(BacklogSizes::query()).await?)
    }

    pub(super) async fn read_notes(&self) -> Result<BTreeMap<i64, Notes>> {
        let node = self.state().lease.node();
        let mut peers = BTreeMap::new();
        for row in self.query(PEER_NOTES, &[&node, &NOTES]).await? {
            let notes = serde_json::from_str(row.try_get("report")?);
            peers.insert(row.try_get("process")?, notes.unwrap_or_default());
        }
        Ok(peers)
    }

    pub(super) async fn read_keyed_lanes(&self) -> Result<HashMap<Arc<str>, PendingLanes>> {
        let mut sinks = HashMap::<_, PendingLanes>::new();
        for row in self.query(&KEYED_LANES, &[]).await? {
            let id: SinkId = row.try_get("sink")?;
            let tenant = Arc::from(row.try_get::<_, &str>("tenant")?);
            let lanes = sinks.entry(self.sinks().label(&id)).or_default();
            lanes.add(&tenant, row.try_get("due")?);
        }
        Ok(sinks)
    }

    fn unpublished_errors(&self) -> Vec<ErrorRow> {
        let (totals, stats) = (self.totals(), self.0.recorder.stats());
        let errors = stats.last_errors();
        let errors = errors.filter(|(sink, error)| totals.is_newer(sink, error));
        let errors = errors.map(|(sink, error)| ErrorRow {
            sink: sink.clone(),
            at: error.at,
            error: self.0.encoding.escape(&json(error)),
        });
        errors.collect()
    }

    fn replace_stats(&self) {
        let totals = self.totals().summary();
        let now = self.now();
        self.0.recorder.stats().replace(totals, now);
    }

    async fn update_gauges(&self) -> Result<()> {
        let failing = self.0.recorder.stats().failing();
        let since: Option<i64> =
            self.query(&queries::OLDEST, &[&failing]).await?[0].try_get("since")?;
        let state = self.state();
        let now = state.clock.now();
        let oldest = since.into_iter().chain(state.lanes.oldest_due(now)).min();
        let age = oldest.map_or(0, |oldest| (now - oldest).max(0));
        measure(self.totals().counts(), state.lanes.claimed.len(), age);
        Ok(())
    }
}
