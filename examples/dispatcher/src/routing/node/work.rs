//! The work that a node does between its claims: it settles the deliveries that it set aside,
//! follows the other nodes, and carries out the mover's decisions.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::RouterState;
use super::gate::Recall;
use super::progress::{MarkerScan, Work};
use super::router::Router;
use super::store::PAGE;
use crate::model::{Delivery, Lane, Outcome, Scope, SinkId, SinkNames as _};
use crate::routing::rules::decide::Judge;
use crate::routing::rules::mover::{Mover, Page, Read, Tally};
use crate::routing::rules::view::{Staged, View};
use crate::store_error::Result;

/// How often a node of a shared store looks for changes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The delay between rounds while transfers wait for nodes or for requests in flight.
const TRANSFER_INTERVAL: Duration = Duration::from_millis(50);
/// A step ends after this time or this many pages, so that deliveries get their turn.
const STEP_TIME: Duration = Duration::from_millis(25);
const STEP_PAGES: usize = 32;
/// About the most body bytes that are in memory for filters.
const MAX_BODY_BYTES: usize = 8 << 20;

/// How many of the first of these deliveries may have their hooks read together. At least one may.
pub(super) fn batch_len<'a>(deliveries: impl IntoIterator<Item = &'a Delivery>) -> usize {
    let mut bytes = 0;
    let fitting = deliveries.into_iter().take_while(|delivery| {
        let has_room = bytes < MAX_BODY_BYTES;
        bytes += delivery.body_bytes;
        has_room
    });
    fitting.count()
}

/// When a node does its steps.
#[derive(Debug, Default)]
pub(super) struct Steps {
    pub(super) next: Option<Instant>,
    last: Option<Instant>,
    /// Something has changed since the last step began.
    has_change: bool,
}

impl Steps {
    fn hasten(&mut self) {
        let soon = self
            .last
            .map_or_else(Instant::now, |last| last + TRANSFER_INTERVAL);
        self.next = Some(self.next.map_or(soon, |next| next.min(soon)));
        self.has_change = true;
    }

    fn finish(&mut self, delay: Option<Duration>) {
        let now = Instant::now();
        (self.next, self.last) = (delay.map(|delay| now + delay), Some(now));
        if self.has_change {
            self.hasten();
        }
    }
}

impl RouterState {
    /// Schedules a step for a route change or a requeue. A series of them shares its steps.
    pub(crate) fn hasten(&self) {
        self.steps().hasten();
        self.wake.notify_one();
    }
}

/// The result of moving deliveries without claiming them.
#[derive(Default)]
pub(super) struct Moves {
    tally: Tally,
    /// Those that must leave, but were claimed or had just ended.
    pub(super) claimed: Vec<Delivery>,
    /// Those about which the node cannot decide yet.
    pub(super) waiting: Vec<Delivery>,
}

impl Moves {
    /// Whether any delivery must be examined again.
    pub(super) fn has_left(&self) -> bool {
        !(self.claimed.is_empty() && self.waiting.is_empty())
    }
}

impl Router<'_> {
    /// Does the next piece of work, if any is due.
    pub(super) async fn step(self) {
        if self
            .state
            .steps()
            .next
            .is_none_or(|due| Instant::now() < due)
        {
            return;
        }

        // It waits in line, because a series of changes may never leave the lock free.
        let Ok(mut work) = timeout(STEP_TIME, self.state.work.lock()).await else {
            self.state.steps().next = Some(Instant::now() + TRANSFER_INTERVAL);
            return;
        };

        let started = Instant::now();
        self.state.steps().has_change = false;
        let delay = match self.advance(&mut work).await {
            // Leaves the store to ingest and delivery for a part of the time.
            Ok(()) if work.has_more() => {
                Some((started.elapsed() / 2).clamp(Duration::from_millis(1), TRANSFER_INTERVAL))
            }
            Ok(()) if !work.transfers.is_empty() => {
                Some((started.elapsed() * 4).clamp(TRANSFER_INTERVAL, 2 * POLL_INTERVAL))
            }
            Ok(()) if matches!(work.markers, MarkerScan::Waiting) => Some(POLL_INTERVAL),
            Ok(()) => self.must_poll().then_some(POLL_INTERVAL),
            Err(error) => {
                if let Some(count) = work.failures.due() {
                    tracing::warn!(count, %error, "cannot follow route changes; retrying");
                }
                Some(2 * POLL_INTERVAL)
            }
        };
        self.state.steps().finish(delay);
    }

    /// Stands in for the claims of a dispatcher.
    #[cfg(test)]
    pub(crate) async fn step_now(self) {
        let work = &mut *self.state.work.lock().await;
        self.advance(work).await.expect("the store is available");
    }

    /// Whether the active routes can have to change without a change of the node's own.
    fn must_poll(self) -> bool {
        self.db.is_shared() || self.state.view().awaits_routes()
    }

    async fn advance(self, work: &mut Work) -> Result<()> {
        if self.must_poll() || work.is_interrupted {
            self.synchronize(work).await?;
        }

        if !self.state.view().standing.trials.sinks.is_empty() {
            let paused = self.db.paused_sinks().await?;
            let names = paused.iter().map(|id| self.state.label(id)).collect();
            self.state.claims().paused = names;
        }

        self.end_backoffs(work).await?;
        self.follow_trials(work).await?;

        let presence = self.presence(&Staged {
            identity: self.state.view().identity.clone(),
            ..Staged::default()
        });
        if !self.state.view().peers.is_mover(&presence) {
            (work.mover, work.markers) = Default::default();
            return Ok(());
        }

        self.run_transfers(work).await?;
        self.scan_markers(work).await
    }

    /// Moves the trial lanes whose sinks have left the node's new routes, without waiting for their
    /// backoffs. The leader cannot, because it may lack those routes.
    async fn follow_trials(self, work: &mut Work) -> Result<()> {
        let has_trials = |view: &View| {
            let trials = &view.standing.trials;
            !(view.is_by_name()
                || view.is_guest()
                || trials.sources.is_empty() && trials.tenants.is_empty())
        };
        if !has_trials(&self.state.view()) {
            return Ok(());
        }

        let mut lanes = self.db.trial_lanes().await?;
        lanes.retain(|Lane { sink, tenant }| {
            let view = self.state.view();
            sink.as_trial().is_some_and(|trial| {
                view.is_new_route(trial.source, tenant) && !view.is_on_trial(sink, trial, tenant)
            })
        });

        for Lane { sink, tenant } in lanes.iter().take(STEP_PAGES) {
            let from = Scope::lane(sink, tenant);
            let name = self.state.label(sink);
            self.state
                .claims()
                .recalls
                .push(Recall::Lanes(from.clone()));
            let page = self.move_page(work, Read { from, before: None }).await?;
            page.tally.log(&name, Some(tenant));
        }
        Ok(())
    }

    /// The failures of a sink say nothing about it once it has other options.
    async fn end_backoffs(self, work: &mut Work) -> Result<()> {
        if work.rebuilt.is_empty() {
            return Ok(());
        }
        let names = Vec::from_iter(work.rebuilt.iter().take(STEP_PAGES).cloned());
        for name in names {
            if self.db.end_backoffs(&self.state.id(&name)).await? < PAGE {
                work.rebuilt.remove(&name);
            }
        }
        Ok(())
    }

    async fn run_transfers(self, work: &mut Work) -> Result<()> {
        let (is_by_name, confirmed) = {
            let view = self.state.view();
            let confirmed = view.confirmed().min(view.peers.confirmed());
            (view.is_by_name(), confirmed)
        };
        if work.transfers.is_empty() || is_by_name {
            work.mover = Mover::default();
            return Ok(());
        }

        if work.mover.is_between_rounds() {
            self.db.finish_writes().await?;
            let with_backlog = self.db.transfers_with_backlog().await?;
            work.mover
                .begin_round(&work.transfers, confirmed, &with_backlog);
        }

        let deadline = Instant::now() + STEP_TIME;
        for _ in 0..STEP_PAGES {
            let Some(read) = work.mover.next_read().filter(|_| Instant::now() < deadline) else {
                break;
            };
            let page = self.move_page(work, read).await?;
            work.mover.record(page);
        }

        if work.mover.is_between_rounds() {
            self.close_transfers(work).await?;
        }
        Ok(())
    }

    async fn move_page(self, work: &mut Work, Read { from, before }: Read) -> Result<Page> {
        let mut deliveries = self.db.pending_before(&from, before.as_ref()).await?;
        let next = deliveries.get(self.db.page_len() - 1).map(Delivery::cursor);
        // Only claims route enqueued hooks, because they go in order.
        deliveries
            .retain(|it| !it.sink.is_unrouted() || self.state.has_ended(&it.tenant, it.key.hook));

        let is_paused = self.db.paused_sinks().await?.contains(&from.sink);
        let open = is_paused.then(|| work.transfers.clone());
        let may_leave = |delivery: &Delivery, outcome: &Outcome| {
            let is_held = |open: &[_]| self.state.view().is_held(delivery, outcome, open);
            !open.as_deref().is_some_and(is_held)
        };

        let Moves { tally, claimed, .. } = self.move_unclaimed(work, deliveries, may_leave).await?;
        Ok(Page {
            next,
            is_clean: claimed.is_empty() && tally == Tally::default(),
            tally,
        })
    }

    pub(super) async fn move_unclaimed(
        self,
        work: &mut Work,
        deliveries: Vec<Delivery>,
        may_leave: impl Fn(&Delivery, &Outcome) -> bool,
    ) -> Result<Moves> {
        if self.db.is_shared() {
            // After the read: the routes are then as new as those that wrote the deliveries.
            self.synchronize(work).await?;
        }

        let _guard = self.state.view().write_guard();
        let outcomes = self.decide_all(deliveries, |view, decide| decide(view.judge()));
        let (mut moves, mut by_sink) = (Moves::default(), BTreeMap::<SinkId, Vec<_>>::new());
        for (delivery, outcome) in outcomes.await? {
            match outcome {
                Outcome::Stay => {}
                Outcome::Wait => moves.waiting.push(delivery),
                _ if may_leave(&delivery, &outcome) => {
                    let of_sink = by_sink.entry(delivery.sink.clone()).or_default();
                    of_sink.push((delivery, outcome));
                }
                _ => {}
            }
        }

        for mut outcomes in by_sink.into_values() {
            let settled = self.db.settle_unclaimed(&outcomes).await?;
            let claimed = outcomes.extract_if(.., |(it, _)| !settled.contains(&it.key.hook));
            moves.claimed.extend(claimed.map(|(delivery, _)| delivery));
            moves.tally += self.state.report(outcomes);
        }
        Ok(moves)
    }

    /// Ends the finished transfers, and the pauses of the sinks that they have emptied for good.
    async fn close_transfers(self, work: &mut Work) -> Result<()> {
        let finished = work.mover.finished();
        if finished.is_empty() {
            return Ok(());
        }

        let paused = self.db.paused_sinks().await?;
        for (open, tally) in &finished {
            let from = &open.transfer.from;
            if paused.contains(&from.sink)
                && self.state.view().active.routes_to(&from.sink) == 0
                && self
                    .db
                    .pending_before(&Scope::sink(&from.sink), None)
                    .await?
                    .is_empty()
            {
                self.db.resume_sink(&from.sink).await?;
            }
            tally.log(&self.state.label(&from.sink), from.tenant.as_deref());
        }

        let ids = Vec::from_iter(finished.iter().map(|(open, _)| open.id));
        self.db.close_transfers(&ids).await?;
        let mut open = work.transfers.clone();
        open.retain(|open| ids.binary_search(&open.id).is_err());
        self.set_transfers(work, open).await
    }

    /// Decides about deliveries, and reads what the decisions need. `with_judge` provides the judge,
    /// which cannot be kept across a read. A delivery whose hook is corrupt is left to a claim.
    pub(super) async fn decide_all(
        self,
        mut deliveries: Vec<Delivery>,
        with_judge: impl Fn(&View, &mut dyn FnMut(Judge<'_>)),
    ) -> Result<Vec<(Delivery, Outcome)>> {
        let mut outcomes = Vec::with_capacity(deliveries.len());
        let mut decide = |deliveries: Vec<Delivery>,
                          siblings: Option<&HashMap<i64, Vec<SinkId>>>| {
            let (mut deliveries, mut unread) = (Some(deliveries), Vec::new());
            with_judge(&self.state.view(), &mut |judge| {
                for delivery in deliveries.take().into_iter().flatten() {
                    let siblings = siblings
                        .map(|all| all.get(&delivery.key.hook).map_or(&[][..], Vec::as_slice));
                    match judge.decide(&delivery, siblings) {
                        Ok(outcome)
                            if delivery.envelope.is_some() || !self.state.needs_hook(&outcome) =>
                        {
                            outcomes.push((delivery, outcome));
                        }
                        _ => unread.push(delivery),
                    }
                }
            });
            unread
        };

        // Three passes, so that bodies are read only where needed: first with the delivery alone,
        // then with the sinks of its hook, and last with the hook itself.
        deliveries = decide(deliveries, None);
        if deliveries.is_empty() {
            return Ok(outcomes);
        }

        let all = Vec::from_iter(deliveries.iter().map(|delivery| delivery.key.hook));
        let siblings = self.db.sinks_of_hooks(&all).await?;
        deliveries = decide(deliveries, Some(&siblings));

        while !deliveries.is_empty() {
            let rest = deliveries.split_off(batch_len(&deliveries));
            let unread = deliveries
                .iter()
                .filter(|delivery| delivery.envelope.is_none());
            let unread = Vec::from_iter(unread.map(|delivery| delivery.key.hook));
            let hooks = self.db.read_hooks(&unread).await?;
            for delivery in deliveries
                .iter_mut()
                .filter(|delivery| delivery.envelope.is_none())
            {
                delivery.envelope = hooks.get(&delivery.key.hook).cloned();
            }
            decide(deliveries, Some(&siblings));
            deliveries = rest;
        }
        Ok(outcomes)
    }

    /// Settles the deliveries that claims have set aside. After an error they stay aside.
    pub(super) async fn settle_aside(self) -> Result<()> {
        let aside = self.state.claims().aside.clone();
        if aside.is_empty() {
            return Ok(());
        }

        if self.db.is_shared() {
            // After the claim: the routes are then as new as those that wrote the deliveries.
            self.refresh().await?;
        }

        let (overdue, patience) = (self.overdue(1.0), self.state.host().patience);
        let (_guard, generation) = {
            let view = self.state.view();
            (view.write_guard(), view.generation)
        };
        let outcomes = self.decide_all(aside, |view, decide| {
            decide(Judge {
                overdue,
                patience,
                ..view.judge()
            });
        });
        let outcomes = outcomes.await?;
        self.db.settle_claimed(&outcomes).await?;

        {
            let view = self.state.view();
            let mut claims = self.state.claims();
            claims.aside.clear();
            for (delivery, outcome) in &outcomes {
                let is_left = match outcome {
                    Outcome::Stay => view.address(delivery).is_none(),
                    outcome => matches!(outcome, Outcome::Wait),
                };
                if is_left {
                    claims.skipped.add(delivery, outcome, generation);
                }
            }
        }
        self.state.report(outcomes);
        Ok(())
    }

    /// [`Judge::overdue`], for this multiple of the patience.
    fn overdue(self, factor: f64) -> i64 {
        let host = self.state.host();
        let (patience, now) = (host.patience.unwrap_or_default(), self.db.time());
        match host.agreed_since.filter(|it| it.elapsed() >= patience) {
            None => i64::MIN,
            Some(_) if patience.is_zero() => i64::MAX,
            Some(_) => now.saturating_sub((patience.as_millis() as f64 * factor) as i64),
        }
    }

    /// Lets claims find the skipped deliveries again, once something has changed for them.
    pub(super) async fn review_skipped(self) -> Result<()> {
        let generation = self.state.view().generation;
        if !self.state.claims().skipped.is_review_due(generation) {
            return Ok(());
        }

        // With this slack, a stream of hooks without a route expires in few passes.
        let (overdue, patience) = (self.overdue(1.1), self.state.host().patience);
        let lanes = {
            let view = self.state.view();
            let judge = Judge {
                overdue,
                patience,
                ..view.judge()
            };
            self.state.claims().skipped.changed(judge)
        };

        let scopes = lanes
            .iter()
            .map(|lane| Scope::lane(&lane.sink, &lane.tenant));
        self.db.load_cursors(&Vec::from_iter(scopes)).await?;
        self.state.claims().skipped.end_review(&lanes, generation);
        Ok(())
    }

    /// How many pending deliveries this node has found that it must leave alone.
    pub(crate) async fn left_alone(self) -> Result<i64> {
        let skipped = {
            let claims = self.state.claims();
            Vec::from_iter(
                claims
                    .skipped
                    .all()
                    .map(|(lane, source)| (lane, source.clone())),
            )
        };
        let mut count = 0;
        for (Lane { sink, tenant }, source) in skipped {
            let lane = Scope::lane(&sink, &tenant);
            count += self.db.count_pending(&lane, &source).await?;
        }
        Ok(count)
    }
}

impl Tally {
    fn log(self, sink: &Arc<str>, tenant: Option<&str>) {
        let Self {
            moved,
            filtered,
            dead_lettered,
        } = self;
        if moved + filtered > 0 {
            tracing::info!(%sink, tenant, moved, filtered, "moved the backlog of a replaced sink");
        }
        if dead_lettered > 0 {
            tracing::warn!(%sink, tenant, dead_lettered, "dead-lettered the backlog of a removed route");
        }
    }
}
