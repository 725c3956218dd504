//! Records the outcome of claimed deliveries, and releases the lanes that have none left in flight.
//!
//! Successful deliveries share one settlement every 50 ms, and those that are not yet settled are
//! sent again after a crash. A node settles sooner after a failure, after a claim from the
//! database, while it has an ordered delivery in flight, and when it is near a limit on its claims.
//!
//! `store/claim/mod.rs` defines the terms, and follows one delivery from its claim to its settlement.

use std::collections::HashSet;

use deadpool_postgres::Transaction;
use dispatch_api::dispatch::{Ended, OutboxError};
use serde::Serialize;
use tokio_postgres::{Error, Row};

use super::claim::HOLD_NODE;
use super::keys::{KeyEffects, LOCK_LANES};
use super::query::{Commit, Encoding, Query, json};
use super::rows::{FromRow as _, decode_next};
use super::{Postgres, queries};
use crate::activity::Tally;
use crate::model::{Cursor, DeliveryState, Key, MAX_FAILURES, Result, SinkId, Transition};
use crate::tenant::TenantKey;

/// Holds the deliveries that one transaction both claims and settles, which distinguishes them from
/// those that the node has in flight. It is never committed, and no node has this id.
const THIS_TRANSACTION: i64 = 0;

/// A lane without an owner keeps its row, with the negated id of its last owner.
const RELEASE_LANES: &str = "
    UPDATE owners SET node = -node
    WHERE node = (SELECT id FROM nodes WHERE id = $2 AND may_claim(nodes)) AND ctid = ANY(ARRAY(
        SELECT row_id FROM json_to_recordset($1::text::json) AS lane(sink text, tenant text), owner_of(sink, tenant)))";

const ANNOTATE_HOOKS: &str = "
    SELECT annotate_hook(hook, annotations)
    FROM json_to_recordset($1::text::json) AS e(hook bigint, annotations text) WHERE annotations IS NOT NULL";

/// A settlement locks the lane and then the next head of a key. A transfer uses the same order.
const LOCK_STRICT_LANES: &str = "
    SELECT FROM strict_lanes
    WHERE (sink, tenant) IN (SELECT * FROM json_to_recordset($1::text::json) AS lane(sink text, tenant text))
    ORDER BY sink, tenant FOR UPDATE";

/// A transition as `settle.sql` and `move.sql` take it.
#[derive(Serialize)]
struct Settlement<'a> {
    hook: i64,
    node: i64,
    /// The delivery is changed only if `deliveries.node` has this value.
    holder: i64,
    sink: &'a SinkId,
    state: i64,
    backoff_ms: i64,
    was_tried: bool,
    attempts: u32,
    first_at: Option<u64>,
    maybe_stored: bool,
    grace_at: Option<u64>,
    class: Option<&'static str>,
    outcome: Option<&'static str>,
    code: Option<String>,
    reason: Option<String>,
    status: Option<u16>,
    response: Option<String>,
    took_ms: i64,
    receipt: Option<String>,
    moved_to: Vec<&'a SinkId>,
    origins: Vec<i16>,
    is_replaced: bool,
    successors: Option<String>,
    annotations: Option<String>,
}

impl<'a> Settlement<'a> {
    fn new(transition: &'a Transition, encoding: Encoding) -> Self {
        let failure = transition.failure.as_ref();
        Self {
            hook: transition.key.hook,
            node: transition.key.node,
            holder: transition.key.node,
            sink: &transition.sink,
            state: transition.state as i64,
            backoff_ms: transition.backoff.as_millis() as i64,
            was_tried: !transition.is_release(),
            attempts: transition.tries.attempts,
            first_at: transition.tries.first_at,
            maybe_stored: transition.tries.maybe_stored,
            grace_at: transition.tries.grace_at,
            class: failure.map(|failure| failure.class.as_str()),
            outcome: failure.map(|failure| failure.outcome.as_str()),
            code: failure.map(|failure| encoding.escape(&failure.code)),
            reason: failure.map(|failure| encoding.escape(&failure.reason)),
            status: failure.and_then(|failure| failure.status),
            response: failure
                .and_then(|failure| Some(encoding.escape(&failure.response.as_ref()?.0))),
            took_ms: transition.took.as_millis() as i64,
            receipt: transition.receipt.as_deref().map(|id| encoding.escape(id)),
            moved_to: transition
                .moved_to
                .iter()
                .map(|target| &target.sink)
                .collect(),
            origins: transition
                .moved_to
                .iter()
                .map(|target| target.origin as i16)
                .collect(),
            successors: transition.successors(),
            is_replaced: transition.is_replaced,
            annotations: transition
                .annotations
                .as_deref()
                .map(|text| encoding.escape(text)),
        }
    }
}

/// The parameters of `settle_delivered.sql`.
#[derive(Default)]
struct DeliveredColumns<'a> {
    hook: Vec<i64>,
    sink: Vec<&'a SinkId>,
    attempts: Vec<i32>,
    first_at: Vec<Option<i64>>,
    maybe_stored: Vec<i16>,
    took_ms: Vec<i64>,
    receipt: Vec<Option<String>>,
}

impl<'a> DeliveredColumns<'a> {
    fn can_hold(transition: &Transition, node: i64) -> bool {
        transition.state == DeliveryState::Delivered
            && transition.key.node == node
            && transition.replay.is_none()
            && transition.annotations.is_none()
            && !transition.is_move()
    }

    fn new(transitions: &'a [Transition], encoding: Encoding) -> Self {
        let mut columns = Self::default();
        for transition in transitions {
            let row = Settlement::new(transition, encoding);
            columns.hook.push(row.hook);
            columns.sink.push(row.sink);
            columns.attempts.push(row.attempts as i32);
            columns.first_at.push(row.first_at.map(|at| at as i64));
            columns.maybe_stored.push(row.maybe_stored.into());
            columns.took_ms.push(row.took_ms);
            columns.receipt.push(row.receipt);
        }
        columns
    }
}

impl Postgres {
    pub(in crate::store) async fn settle(
        &self,
        ended: &[Ended<Key>],
    ) -> std::result::Result<(), OutboxError> {
        let routing = &self.0.routing;
        let transitions = ended.iter().map(|ended| Transition::new(ended, &**routing));
        let applied = self.apply(&Vec::from_iter(transitions)).await;
        applied.inspect_err(|_| self.state().claims.require_reconciliation())?;
        routing.settled(ended);
        Ok(())
    }

    /// The parameter of `take.sql`, and of the statements that settle what it has taken.
    fn unclaimed_settlements<'a>(
        &self,
        node: i64,
        transitions: impl IntoIterator<Item = &'a Transition>,
    ) -> String {
        let settlements = transitions.into_iter().map(|transition| Settlement {
            node,
            holder: THIS_TRANSACTION,
            ..Settlement::new(transition, self.0.encoding)
        });
        json(&Vec::from_iter(settlements))
    }

    /// Moves deliveries that this transaction has requeued. Returns the rows of those that stayed,
    /// and of the new ones.
    pub(super) async fn move_requeued(
        &self,
        transaction: &Transaction<'_>,
        moves: &[Transition],
        mut requeued: Vec<Row>,
    ) -> std::result::Result<Vec<Row>, Error> {
        let hooks_of = |rows: &[Row]| -> std::result::Result<HashSet<i64>, Error> {
            rows.iter().map(|row| row.try_get("hook")).collect()
        };
        let (node, hooks) = (self.state().lease.node(), hooks_of(&requeued)?);
        let settlements = self
            .unclaimed_settlements(node, moves.iter().filter(|it| hooks.contains(&it.key.hook)));

        let take = transaction.prepare_cached(&queries::TAKE).await?;
        let taken = hooks_of(&transaction.query(&take, &[&settlements]).await?)?;
        requeued.retain(|row| {
            !row.try_get("hook")
                .is_ok_and(|hook: i64| taken.contains(&hook))
        });

        let replace = transaction.prepare_cached(&queries::MOVE).await?;
        requeued.extend(transaction.query(&replace, &[&settlements]).await?);
        Ok(requeued)
    }

    /// Claims and settles deliveries in one transaction. Returns the hooks of those that it got.
    pub(super) async fn take_and_settle(
        &self,
        transitions: Vec<Transition>,
    ) -> Result<HashSet<i64>> {
        let node = self.state().lease.node();
        let settlements = self.unclaimed_settlements(node, &transitions);
        let lanes = json(
            &transitions
                .iter()
                .map(Transition::lane)
                .collect::<HashSet<_>>(),
        );
        let has_orphans = transitions.iter().any(|transition| !transition.is_replaced);

        let [_, _, taken, moved, _] = self
            .transaction(
                // Closing the transfer or deleting the marker makes this durable.
                Commit::Asynchronous,
                [
                    Query::new(HOLD_NODE, &[&node]),
                    Query::new(LOCK_STRICT_LANES, &[&lanes]),
                    Query::new(&queries::TAKE, &[&settlements]),
                    Query::new(&queries::MOVE, &[&settlements]),
                    Query::new(&queries::SETTLE, &[&settlements, &MAX_FAILURES])
                        .only_if(has_orphans),
                ],
            )
            .await?;

        self.wake(&moved)?;
        taken.iter().map(|row| Ok(row.try_get("hook")?)).collect()
    }

    /// Commits transitions. Repeating the call changes no delivery again.
    pub(super) async fn apply(&self, transitions: &[Transition]) -> Result<()> {
        let owned = self.state().begin_settlement(transitions);
        if transitions.is_empty() && owned.released.is_empty() {
            return Ok(());
        }

        // One statement settles all, because its trigger locks the strict lanes in a fixed order.
        let is_plain = |transition| DeliveredColumns::can_hold(transition, owned.node);
        let (plain, mixed) = match transitions.iter().all(is_plain) {
            true => (transitions, &[][..]),
            false => (&[][..], transitions),
        };
        let delivered = DeliveredColumns::new(plain, self.0.encoding);
        let settlement = |transition| Settlement::new(transition, self.0.encoding);
        let settlements = json(&mixed.iter().map(settlement).collect::<Vec<_>>());

        let has_moves = transitions.iter().any(Transition::is_move);
        let has_annotations = transitions
            .iter()
            .any(|transition| transition.annotations.is_some());
        let commit = match transitions.is_empty() {
            true => Commit::Asynchronous,
            false => Commit::Durable,
        };

        let keys = KeyEffects::of(transitions, self.0.encoding);
        let portion = Transition::release_portion(transitions) as i64;

        let [_, _, _, _, moved, pending, _, _, _, _, next] = self
            .transaction(
                commit,
                [
                    // Otherwise the settlement takes this lock.
                    Query::new(HOLD_NODE, &[&owned.node])
                        .only_if(transitions.is_empty() || !keys.is_empty()),
                    Query::new(LOCK_LANES, &[&json(&keys.lanes)]).only_if(!keys.is_empty()),
                    Query::new(&queries::RELEASE_KEYS, &[&json(&keys.releasing), &portion])
                        .only_if(!keys.releasing.is_empty()),
                    Query::new(&queries::BLOCK_KEYS, &[&json(&keys.blocking)])
                        .only_if(!keys.blocking.is_empty()),
                    Query::new(&queries::MOVE, &[&settlements]).only_if(has_moves),
                    Query::new(&queries::SETTLE, &[&settlements, &MAX_FAILURES])
                        .only_if(!mixed.is_empty()),
                    Query::new(&queries::EXHAUST_KEYS, &[&json(&keys.exhausting)])
                        .only_if(!keys.exhausting.is_empty()),
                    Query::new(
                        &queries::SETTLE_DELIVERED,
                        &[
                            &owned.node,
                            &delivered.hook,
                            &delivered.sink,
                            &delivered.attempts,
                            &delivered.first_at,
                            &delivered.maybe_stored,
                            &delivered.took_ms,
                            &delivered.receipt,
                        ],
                    )
                    .only_if(!plain.is_empty()),
                    Query::new(ANNOTATE_HOOKS, &[&settlements]).only_if(has_annotations),
                    Query::new(RELEASE_LANES, &[&json(&owned.released), &owned.node])
                        .only_if(!owned.released.is_empty()),
                    // Last, because its snapshot may count this transaction's writes as seen.
                    Query::new(&queries::NEXT, &[&json(&owned.starts), &json(&owned.basis)])
                        .only_if(!owned.starts.is_empty()),
                ],
            )
            .await?;

        self.wake(&moved)?;
        let (pending, next) = (Cursor::from_rows(&pending)?, decode_next(&next)?);
        let mut state = self.state();
        if state.end_settlement(&owned, transitions, pending, next) {
            self.0.due.notify_one();
        }

        let now = state.clock.now();
        for transition in transitions.iter().filter(|it| !it.is_move()) {
            self.record(transition, now);
        }
        Ok(())
    }

    /// Triggers count all events but failures. A success is shown before the node has read their count.
    fn record(&self, transition: &Transition, now: i64) {
        let (recorder, sink) = (&self.0.recorder, &transition.sink);
        let mut tally = Tally::default();
        if transition.state == DeliveryState::Delivered {
            tally.events.delivered = 1;
            recorder.stats().add(Some(sink), tally.events, now);
            let tenant = TenantKey::of_lane(&transition.tenant).name();
            recorder.delivery(sink, tenant, now);
        } else if let Some(failure) = &transition.failure {
            tally.events.failed = 1;
            tally.last_failure = Some(failure.clone());
            recorder.tally(sink, tally, now);
        }
    }
}
