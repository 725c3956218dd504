//! Runs the statements of a claim, as [`crate::store::claim`] plans them.

use std::time::Duration;

use dispatch_api::__private::NEWEST_RETRY_WINDOW;
use dispatch_api::__private::prelude::*;
use dispatch_api::Envelope;
use dispatch_api::dispatch::{Claim, OutboxError, Tries};
use dispatch_api::message::EnvelopeId;
use tokio_postgres::Row;

use super::query::{Commit, Query, json};
use super::rows::{FromRow as _, decode_next};
use super::{Postgres, queries};
use crate::model::{Delivery, Key, Lane, Origin, Result, Target, corrupt, request};
use crate::routing::{Gate, Router};
use crate::store::claim::{Basis, ClaimRow, NewestRow, Plan, Recent, Response, Search};
use crate::store::newest::MAX_RETRIES_READ;

/// Keeps the node from being declared dead, or reconciled, until the transaction ends.
pub(super) const HOLD_NODE: &str =
    "SELECT FROM nodes WHERE id = $1 AND may_claim(nodes) FOR KEY SHARE";

impl Postgres {
    pub(in crate::store) async fn claim(
        &self,
        claim: &mut Claim<Key>,
    ) -> std::result::Result<(), OutboxError> {
        claim.set_time(self.state().clock.now().cast_unsigned());
        let router = Router::new(self);
        let mut gate = router.begin_claim(claim).await?;
        let claimed = self.claim_through(&mut gate).await;
        let settled = router.end_claim(gate, claim).await;
        Ok(claimed.and(settled)?)
    }

    async fn claim_through(&self, claim: &mut Gate) -> Result<()> {
        let node = self.state().lease.node();
        self.reconcile_if_due(node).await?;
        if self.state().preclaims.forget_changed_sinks(claim) {
            // Waits for running inserts, so that their preclaims are revoked too.
            drop(self.0.claiming.write().await);
        }

        let _claiming = self.0.claiming.read().await;
        let claimed = self.claim_all(node, claim).await;
        claimed.inspect_err(|_| self.state().claims.require_reconciliation())
    }

    async fn claim_all(&self, node: i64, claim: &mut Gate) -> Result<()> {
        let revoked = self.state().revoke_preclaims(claim);
        if !revoked.is_empty() {
            self.apply(&revoked).await?;
        }

        let mut plan = self.state().plan(node, claim);
        let searches = self.state().searches(&plan, claim);
        if !searches.is_empty() {
            let (lanes, limit) = (json(&searches), MAX_RETRIES_READ as i64);
            let rows = self.query(&queries::NEWEST, &[&lanes, &limit]).await?;
            let rows = NewestRow::from_rows(&rows)?;
            self.state().skip_to_newest(&mut plan, &searches, rows);
        }
        if searches.iter().any(|search| search.wants_retry) {
            plan.skip_to_retries(self.recent(&searches).await?);
        }

        while !plan.reads.is_empty() {
            let basis = self.state().begin_read(&mut plan);
            let response = self.read_lanes(node, &plan, &basis).await;
            self.state().end_read(&mut plan, &basis, response)?;
            // The next claim finds the lanes that are still due, and when the others will be.
            self.0.due.notify_one();
            self.park_blocked(node, &mut plan, claim).await?;
            self.state().hand_out(&mut plan, claim);
        }

        // Even without transitions, this releases the owned lanes that have nothing in flight.
        let unused = self.state().end_claim(plan, claim);
        self.apply(&unused).await
    }

    async fn recent(&self, searches: &[Search]) -> Result<Vec<Recent>> {
        let (lanes, window) = (json(&searches), NEWEST_RETRY_WINDOW as i64);
        Recent::from_rows(&self.query(&queries::RECENT, &[&lanes, &window]).await?)
    }

    async fn read_lanes(&self, node: i64, plan: &Plan, basis: &Basis) -> Result<Response> {
        let (lanes, basis) = (json(&plan.reads), json(basis));
        let revision = self.state().rounds.revision();
        let [held, owned, rows, next] = self
            .transaction(
                Commit::Asynchronous,
                [
                    Query::new(HOLD_NODE, &[&node]),
                    Query::new(&queries::OWN, &[&lanes, &node]).only_if(plan.is_any_ordered()),
                    Query::new(&queries::CLAIM, &[&lanes, &basis, &node, &revision]),
                    Query::new(&queries::NEXT, &[&lanes, &basis]),
                ],
            )
            .await?;

        let rows = rows.into_iter().map(|row| {
            let index = row.try_get::<_, i64>("number")? as usize - 1;
            Ok((
                index,
                decode(&row, node, &plan.reads[index].start.cursor.lane)?,
            ))
        });
        Ok(Response {
            has_lease: !held.is_empty(),
            owned: owned.iter().map(Lane::from_row).collect::<Result<_>>()?,
            rows: rows.collect::<Result<_>>()?,
            next: decode_next(&next)?,
        })
    }
}

/// Decodes a row of `claim.sql`.
fn decode(row: &Row, node: i64, lane: &Lane) -> Result<ClaimRow> {
    let Some(hook) = row.try_get("hook")? else {
        return Ok(ClaimRow::Fenced);
    };
    let key = Key {
        is_head: row.try_get("is_head")?,
        has_followers: row.try_get("has_followers")?,
        waited: Duration::from_millis(row.try_get::<_, i64>("waited")?.unsigned_abs()),
        ..Key::new(hook, node)
    };

    let mut tries = Tries::default();
    tries.attempts = row.try_get::<_, i32>("attempts")? as u32;
    tries.first_at = row
        .try_get::<_, Option<i64>>("first_at")?
        .map(|at| at as u64);
    tries.maybe_stored = row.try_get::<_, i16>("maybe_stored")? != 0;
    tries.grace_at = row
        .try_get::<_, Option<i64>>("grace_at")?
        .map(|at| at as u64);

    let replay = row.try_get("replay")?;
    let id: Option<&[u8]> = row.try_get("id")?;
    let id = id
        .and_then(|id| id.try_into().ok())
        .map(EnvelopeId::from_bytes);
    let sink = lane.sink.clone();
    let origin = Origin::from_number(row.try_get::<_, i16>("origin")?.into());

    Ok(match decode_envelope(row, id) {
        Ok(envelope) => ClaimRow::Found {
            delivery: Delivery {
                due: row.try_get("due")?,
                tries,
                replay,
                ..Delivery::of(key, envelope, Target { sink, origin })
            },
            has_key_queues: row.try_get("has_key_queues")?,
        },
        Err(cause) => {
            let id = id.unwrap_or(EnvelopeId::from_bytes([0; 16]));
            let transition = corrupt(key, id, lane.clone(), tries, replay, cause.to_string());
            ClaimRow::Corrupt(Box::new(transition))
        }
    })
}

fn decode_envelope(
    row: &Row,
    id: Option<EnvelopeId>,
) -> std::result::Result<Envelope, OutboxError> {
    Ok(request::decode(
        id.ok_or("its hook is missing")?,
        row.try_get("source")?,
        row.try_get("tenant")?,
        row.try_get("request")?,
        row.try_get("body")?,
    )?)
}
