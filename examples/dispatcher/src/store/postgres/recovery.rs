//! Releases claims that no process is working on.
//!
//! A node and the database can disagree about the node's claims: a response is lost, or a promoted
//! standby lacks the latest transactions. The node's memory is authoritative:
//!
//! - Claimed in the database but not in flight: [`Postgres::reconcile`] releases it.
//! - In flight but not claimed in the database: its settlement has no effect, and it is sent again.
//! - The node's row is missing: its lease has ended, and it registers under a new id.

use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;

use super::query::{Commit, Query, json};
use super::{Postgres, queries};
use crate::model::{Lane, Result};
use crate::store::claim::{LEASE_MS, NodeState, Reconciliation};

/// A node whose connections were cut has this long to open another.
const RECONNECT_TIME: Duration = Duration::from_millis(1_500);

/// Waits for the node's running claims and settlements, so that the next statement sees them.
const LOCK_NODE: &str = "SELECT leased_until > now_ms() AS has_lease, may_claim(nodes)
                         FROM nodes WHERE id = $1 FOR UPDATE";

#[derive(Serialize)]
struct InFlight<'a> {
    #[serde(flatten)]
    lane: &'a Lane,
    hook: i64,
}

fn in_flight(state: &NodeState) -> Vec<InFlight<'_>> {
    let lanes = state.claims.in_flight().iter();
    lanes
        .flat_map(|(lane, hooks)| hooks.iter().map(move |&hook| InFlight { lane, hook }))
        .collect()
}

impl Postgres {
    /// Reconciles if that is due. The routine check does not wait for an insert, whose connection
    /// may hang: a later claim runs it.
    pub(super) async fn reconcile_if_due(&self, node: i64) -> Result<()> {
        let is_due = {
            let mut state = self.state();
            let reason = state.claims.reconciliation();
            state
                .preclaims
                .set_suspended(reason != Reconciliation::Done);
            match reason {
                Reconciliation::Done => false,
                Reconciliation::Scheduled => self.0.claiming.try_write().is_ok(),
                Reconciliation::Required => true,
            }
        };

        if is_due {
            self.reconcile(node).await?;
            self.state().preclaims.set_suspended(false);
        }
        Ok(())
    }

    /// Releases the deliveries and lanes that the database assigns to this node, unless they are in
    /// flight.
    pub(super) async fn reconcile(&self, node: i64) -> Result<()> {
        let _no_claims = self.0.claiming.write().await;
        let reason = self.state().claims.begin_reconciliation();
        let in_flight = json(&in_flight(&self.state()));
        let [row, released] = self
            .transaction(
                Commit::Asynchronous,
                [
                    Query::new(LOCK_NODE, &[&node]),
                    Query::new(&queries::RECONCILE, &[&node, &in_flight]),
                ],
            )
            .await?;

        self.wake(&released)?;
        if !released.is_empty() {
            let count = released.len();
            tracing::warn!(
                count,
                "released deliveries whose claim or settlement was lost"
            );
        }

        let is = |column| row.first().map_or(Ok(false), |row| row.try_get(column));
        if reason == Reconciliation::Required || !is("may_claim")? {
            // Deliveries may have become pending again before this node's cursors.
            self.poll_all_lanes().await?;
        }

        let state = &mut *self.state();
        if !is("has_lease")? && state.lease.node() == node {
            state.lease.end(Instant::now());
        }
        state.claims.end_reconciliation();
        Ok(())
    }

    pub(super) async fn recover_from_dead_nodes(&self) -> Result<()> {
        let (contact, now) = (self.state().lease.contact(), Instant::now());
        let is_steady = contact.is_steady(now);
        if !is_steady && !contact.is_unbroken(now) {
            return Ok(());
        }

        // A node that has just started may have missed an outage. It takes over claims, but does
        // not decide that a vote is gone. Nor can a server that has just started show either.
        let dead = "WITH lapsed AS (
                        SELECT now_ms() AS now WHERE now() > pg_postmaster_start_time() + interval '1 ms' * $1::bigint),
                    gone AS (
                        DELETE FROM presences WHERE $2 AND seen_at < (SELECT now FROM lapsed) - $1)
                    SELECT id FROM nodes WHERE leased_until < (SELECT now FROM lapsed)";
        for row in self.query(dead, &[&LEASE_MS, &is_steady]).await? {
            let count = self.remove_node(row.try_get("id")?).await?;
            if count > 0 {
                tracing::warn!(
                    count,
                    "released the deliveries of a node whose lease expired"
                );
            }
        }

        self.release_sessionless_claims().await
    }

    /// Releases the unordered claims of the nodes that have had no session for a while. If such a node
    /// is still alive, some hooks are delivered twice. Ordered lanes wait for the end of its lease.
    async fn release_sessionless_claims(&self) -> Result<()> {
        // A server that has just started has no sessions of any node.
        let sessionless = "SELECT id FROM nodes
                           WHERE CASE WHEN presence <> $1 AND now() > pg_postmaster_start_time() + interval '1 ms' * $2::bigint
                               THEN pg_try_advisory_xact_lock(presence) END";
        let rows = self
            .query(sessionless, &[&self.0.pool.presence(), &LEASE_MS])
            .await;

        let before = self.state().lease.take_sessionless();
        for row in rows? {
            let node = row.try_get("id")?;
            let since = before.get(&node).copied().unwrap_or_else(Instant::now);
            self.state().lease.record_sessionless(node, since);
            if since.elapsed() < RECONNECT_TIME {
                continue;
            }

            let (release, node) = (&queries::RELEASE_UNORDERED, [&node as _]);
            let queries = [Query::new(LOCK_NODE, &node), Query::new(release, &node)];
            let [_, released] = self.transaction(Commit::Asynchronous, queries).await?;
            self.wake(&released)?;
            if !released.is_empty() {
                let count = released.len();
                tracing::warn!(
                    count,
                    "released the deliveries of a node whose sessions have ended"
                );
            }
        }
        Ok(())
    }

    /// Returns how many deliveries it held.
    pub(super) async fn remove_node(&self, node: i64) -> Result<usize> {
        let [_, released] = self
            .transaction(
                Commit::Durable,
                [
                    Query::new(LOCK_NODE, &[&node]),
                    Query::new(&queries::REMOVE_NODE, &[&node]),
                ],
            )
            .await?;
        self.wake(&released)?;
        Ok(released.len())
    }
}
