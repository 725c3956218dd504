//! Coordinates route changes between nodes.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::dispatch::UNROUTED;
use tokio::time::sleep;

use super::Postgres;
use super::query::json;
use super::state::{Cursor, Lane};
use crate::store::lanes::Scope;
use crate::store::model::{Result, Transition};
use crate::store::router::operations::{Rollout, RoutesVersion, Routing};

const WRITE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Nodes of older versions announce no routes, and are not waited for.
const ROLLOUT: &str = "
    SELECT coalesce((array_agg(id ORDER BY routes_at DESC, id))[1] = $1, false) AS is_mover,
        count(DISTINCT routes) = 1 AND bool_and(applied_routes IS NOT DISTINCT FROM routes) AS has_one_file,
        coalesce(min(coalesce(applied_revision, -1)), -1) AS revision
    FROM nodes WHERE routes IS NOT NULL AND leased_until > now_ms()";

#[async_trait]
impl Routing for Postgres {
    async fn settle_unclaimed(&self, transitions: Vec<Transition>) -> Result<HashSet<i64>> {
        self.take_and_settle(transitions).await
    }

    async fn announce_file(&self, fingerprint: Option<&str>) -> Result<()> {
        let sql = "UPDATE nodes SET routes = $2, routes_at = now_ms() WHERE id = $1 AND routes IS DISTINCT FROM $2";
        let node = self.state().node;
        self.query(sql, &[&node, &fingerprint]).await.map(drop)
    }

    fn set_version(&self, version: &RoutesVersion) {
        let mut state = self.state();
        state.routes = Some(version.clone());
        state.fenced.clear();
        state.preclaims.back_off();
        self.0.due.notify_one();
    }

    async fn confirm_version(&self, version: &RoutesVersion) -> Result<()> {
        let sql = "UPDATE nodes SET applied_routes = $2, applied_revision = $3
                   WHERE id = $1 AND (applied_routes, applied_revision) IS DISTINCT FROM ($2, $3)";
        self.wait_for_routed_writes().await;
        let node = self.state().node;
        self.query(sql, &[&node, &version.file, &version.revision.number])
            .await
            .map(drop)
    }

    async fn rollout(&self) -> Result<Rollout> {
        let node = self.state().node;
        let row = &self.query(ROLLOUT, &[&node]).await?[0];
        Ok(Rollout {
            is_mover: row.try_get("is_mover")?,
            has_one_file: row.try_get("has_one_file")?,
            revision: row.try_get("revision")?,
        })
    }

    async fn load_pauses(&self) -> Result<()> {
        self.refresh_pauses().await
    }

    async fn load_cursors(&self, scopes: &[Scope]) -> Result<()> {
        let mut starts = Vec::new();
        for Scope { sink, tenant } in scopes.iter().cloned() {
            let Some(tenant) = tenant else {
                return self.poll_lanes().await;
            };
            let lane = Lane { sink, tenant };
            starts.push(Cursor {
                lane,
                due: 0,
                hook: 0,
            });
        }
        if starts.is_empty() {
            return Ok(());
        }
        self.wake(
            &self
                .query(include_str!("queries/next.sql"), &[&json(&starts)])
                .await?,
        )
    }

    async fn forget_breakers(&self, sinks: &[&str], delay_ms: i64) -> Result<()> {
        let sql = "DELETE FROM breakers WHERE sink = ANY($1) AND until > now_ms() + $2";
        self.query(sql, &[&sinks, &delay_ms]).await.map(drop)
    }
}

impl Postgres {
    /// Waits for the hooks whose sinks have been selected and not yet stored.
    async fn wait_for_routed_writes(&self) {
        let mut inserting = self.state().inserting.clone();
        let mut routing: Vec<(i64, Arc<str>)> = {
            let state = self.state();
            let claimed = state.lanes.claimed.keys();
            claimed
                .filter(|(_, sink)| **sink == *UNROUTED)
                .cloned()
                .collect()
        };
        while !inserting.is_empty() || !routing.is_empty() {
            sleep(WRITE_POLL_INTERVAL).await;
            let state = self.state();
            inserting.retain(|id| state.inserting.contains(id));
            routing.retain(|delivery| state.lanes.claimed.contains_key(delivery));
        }
    }
}
