//! Runs the open transfers, a few pages of each at a time.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::plugin::RateLimitedLog;
use metrics::gauge;
use tokio::time::{Instant, sleep, timeout};

use super::operations::{OpenTransfer, PAGE, PendingDelivery, ROLLOUT_TIMEOUT_MS, Rollout};
use super::{MoveOutcome, Node, page};
use crate::store::lanes::{Scope, optional};
use crate::store::model::Result;

/// The delay between rounds while transfers wait for nodes or for requests in flight.
pub(super) const INTERVAL: Duration = Duration::from_millis(50);
/// How often a node looks for the transfers of other nodes.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
const PAGES_PER_ROUND: usize = 4;
/// A transfer that waits longer than this for other nodes is logged.
const SLOW_ROLLOUT_MS: i64 = 10_000;
/// Only a throttle opens a circuit breaker for longer than this.
const MAX_PROBE_DELAY_MS: i64 = 60_000;

struct Mover {
    node: Arc<Node>,
    /// By the id of their transfer.
    scans: HashMap<i64, Scan>,
    slow_rollouts: RateLimitedLog,
    /// A node with another file may have recorded its routes.
    doubts_histories: bool,
}

/// The passes over one backlog. The transfer ends with a final pass that finds nothing to move.
#[derive(Default)]
struct Scan {
    /// `None` between passes.
    cursor: Option<PendingDelivery>,
    /// The pass began after all nodes had stopped adding to the backlog.
    is_final: bool,
    /// The pass has found nothing to move so far.
    is_clean: bool,
    moved: usize,
    filtered: usize,
    dead_lettered: usize,
}

/// What a transfer needs next. A round returns the greatest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    Done,
    Waiting,
    Working,
}

pub(super) async fn run(node: Arc<Node>) {
    let mut mover = Mover {
        node: Arc::clone(&node),
        scans: HashMap::new(),
        slow_rollouts: RateLimitedLog::new(),
        doubts_histories: false,
    };
    let failures = RateLimitedLog::new();
    while !node.routes.snapshot().is_drained() {
        let started = Instant::now();
        match mover.round().await {
            // Leaves the store to ingest and delivery for a part of the time.
            Ok(Progress::Working) => sleep((started.elapsed() / 2).min(INTERVAL)).await,
            Ok(Progress::Waiting) => sleep(started.elapsed().clamp(INTERVAL, IDLE_INTERVAL)).await,
            Ok(Progress::Done) => {
                match node.store.backend().cluster() {
                    Some(_) => _ = timeout(IDLE_INTERVAL, node.changed.notified()).await,
                    None => node.changed.notified().await,
                }
                // Lets the hooks that were routed just before the change reach the store's queue.
                sleep(INTERVAL).await;
            }
            Err(_) if node.routes.snapshot().is_drained() => {}
            Err(error) => {
                if let Some(count) = failures.due() {
                    tracing::warn!(count, %error, "cannot check or move the backlogs of changed routes; retrying");
                }
                sleep(IDLE_INTERVAL).await;
            }
        }
    }
    // Another node takes over now, or else when this one's lease ends.
    let _ = node.store.routing().announce_file(None).await;
}

impl Mover {
    async fn round(&mut self) -> Result<Progress> {
        let node = Arc::clone(&self.node);
        let db = node.store.routing();
        let open = self.synchronize().await?;
        gauge!("ankusa_queue_transfers").set(open.len() as f64);
        let mut scans = std::mem::take(&mut self.scans);
        let rollout = db.rollout().await?;
        self.doubts_histories |= !rollout.has_one_file;
        if self.doubts_histories && rollout.has_one_file && rollout.is_mover {
            self.doubts_histories = !node.reassert().await?;
        }
        if open.is_empty() {
            return Ok(Progress::Done);
        }
        if !rollout.is_mover {
            return Ok(Progress::Waiting);
        }
        let with_backlog = db.transfers_with_backlog().await?;
        let (mut done, mut unfinished, mut next) = (Vec::new(), Vec::new(), Progress::Waiting);
        for open in &open {
            let mut scan = scans.remove(&open.id).unwrap_or_default();
            let has_backlog = with_backlog.contains(&open.id);
            let progress = self.advance(open, &rollout, has_backlog, &mut scan).await?;
            self.scans.insert(open.id, scan);
            next = next.max(progress);
            match progress {
                Progress::Done => done.push(open),
                Progress::Waiting | Progress::Working => unfinished.push(open),
            }
        }
        // After A → B → C, the backlog of A goes straight to C, which must stay held for it.
        while let Some(earlier) = unfinished.pop() {
            if let Some(to) = earlier.transfer.to() {
                unfinished.extend(done.extract_if(.., |later| {
                    !later.transfer.is_rebuild() && later.transfer.from.overlaps(&to)
                }));
            }
        }
        // The node that opened them may have come and gone between two rounds.
        self.doubts_histories |= done.iter().any(|open| open.transfer.is_from_file);
        self.close(&done).await?;
        Ok(next)
    }

    /// Reads the open transfers, holds their lanes, and reports this node's version.
    async fn synchronize(&self) -> Result<Vec<OpenTransfer>> {
        let db = self.node.store.routing();
        let mut applied = self.node.applied.lock().await;
        // Again, in case the node has a new lease, or a change failed after its announcement.
        db.announce_file(Some(&applied.version.file)).await?;
        let open = db.transfers().await?;
        let holds: HashSet<_> = open.iter().flat_map(|open| open.transfer.holds()).collect();
        let lifted: Vec<_> = applied.holds.difference(&holds).cloned().collect();
        db.load_cursors(&lifted).await?;
        // On SQLite this also waits for the hooks that are queued for writing.
        db.set_holds(holds.clone()).await?;
        applied.holds = holds;
        let version = applied.version.clone();
        drop(applied);
        db.confirm_version(&version).await?;
        Ok(open)
    }

    async fn advance(
        &self,
        open: &OpenTransfer,
        rollout: &Rollout,
        has_backlog: bool,
        scan: &mut Scan,
    ) -> Result<Progress> {
        let OpenTransfer {
            transfer, age_ms, ..
        } = open;
        let is_overdue = *age_ms > ROLLOUT_TIMEOUT_MS;
        let has_one_file = rollout.has_one_file || is_overdue;
        let may_move = has_one_file || !transfer.is_from_file;
        let is_rolled_out = may_move && (transfer.revision <= rollout.revision || is_overdue);
        if !is_rolled_out && *age_ms > SLOW_ROLLOUT_MS && self.slow_rollouts.due().is_some() {
            tracing::warn!(
                sink = &*transfer.from.sink,
                successor = transfer.successor.as_deref(),
                delivery_held = transfer.is_ordered,
                "a route change waits for nodes that have not applied it"
            );
        }
        let if_clean = |is_final| {
            if is_final {
                Progress::Done
            } else {
                Progress::Waiting
            }
        };
        if !may_move || !has_backlog || (transfer.is_rebuild() && !is_rolled_out) {
            return Ok(if_clean(is_rolled_out));
        }
        if transfer.is_rebuild() {
            let ended = self
                .node
                .store
                .routing()
                .end_backoffs(&transfer.from.sink)
                .await?;
            return Ok(if ended < PAGE {
                Progress::Done
            } else {
                Progress::Working
            });
        }
        if scan.cursor.is_none() {
            if scan.is_clean && !is_rolled_out {
                return Ok(Progress::Waiting);
            }
            (scan.is_final, scan.is_clean) = (is_rolled_out, true);
        }
        for _ in 0..PAGES_PER_ROUND {
            self.move_page(&transfer.from, has_one_file, scan).await?;
            if scan.cursor.is_none() {
                return Ok(if_clean(scan.is_final && scan.is_clean));
            }
        }
        Ok(Progress::Working)
    }

    async fn move_page(&self, from: &Scope, has_one_file: bool, scan: &mut Scan) -> Result<()> {
        let Node {
            store,
            routes,
            applied,
            ..
        } = &*self.node;
        let db = store.routing();
        let mut deliveries = db.pending_before(from, scan.cursor.as_ref()).await?;
        scan.cursor = deliveries.get(PAGE - 1).cloned();

        // Checked after the read: these routes are then as new as those that wrote the deliveries.
        let revision = applied.lock().await.version.revision.number;
        let outdated = db.tenants_changed_since(revision).await?;
        let snapshot = routes.snapshot();
        let read = deliveries.len();
        deliveries.retain(|delivery| !outdated.contains(&delivery.tenant));
        let mut transitions = page::reroute(db, &snapshot, &from.sink, &deliveries).await?;
        // Another node's file may have a route for what looks orphaned here.
        transitions.retain(|change| change.is_replaced || has_one_file);
        scan.is_clean &=
            transitions.is_empty() && deliveries.len() == read && !snapshot.is_drained();
        if transitions.is_empty() {
            return Ok(());
        }

        let settled = db.settle_unclaimed(transitions.clone()).await?;
        for change in transitions
            .iter()
            .filter(|change| settled.contains(&change.key.hook))
        {
            match MoveOutcome::of(change) {
                MoveOutcome::Moved => scan.moved += 1,
                MoveOutcome::Filtered => scan.filtered += 1,
                MoveOutcome::DeadLettered => {
                    scan.dead_lettered += 1;
                    routes.count_dead_letter(&change.sink, optional(&change.tenant));
                }
            }
        }
        Ok(())
    }

    /// Ends transfers, and the pauses of the sinks that they have emptied for good.
    async fn close(&mut self, done: &[&OpenTransfer]) -> Result<()> {
        let Node { store, routes, .. } = &*self.node;
        let (db, routes) = (store.routing(), routes.snapshot());
        if done.is_empty() || routes.is_drained() {
            return Ok(());
        }
        // A node that lagged may have shared a throttle of the previous destination.
        let rebuilt = done.iter().filter(|open| open.transfer.is_rebuild());
        let rebuilt: Vec<_> = rebuilt.map(|open| &*open.transfer.from.sink).collect();
        db.forget_breakers(&rebuilt, MAX_PROBE_DELAY_MS).await?;

        let paused = db.paused_sinks().await?;
        for open in done {
            let sink = &open.transfer.from.sink;
            if paused.contains(sink)
                && !routes.has_sink(sink)
                && db
                    .pending_before(&Scope::sink(sink), None)
                    .await?
                    .is_empty()
            {
                store.backend().set_paused(sink, false).await?;
            }
            self.scans
                .remove(&open.id)
                .unwrap_or_default()
                .log(&open.transfer.from);
        }
        let ids: Vec<_> = done.iter().map(|open| open.id).collect();
        db.close_transfers(&ids).await
    }
}

impl Scan {
    fn log(&self, from: &Scope) {
        let (sink, tenant) = (&*from.sink, from.tenant.as_deref());
        let Self {
            moved,
            filtered,
            dead_lettered,
            ..
        } = *self;
        if moved + filtered > 0 {
            tracing::info!(
                sink,
                tenant,
                moved,
                filtered,
                "moved the backlog of a replaced sink"
            );
        }
        if dead_lettered > 0 {
            tracing::warn!(
                sink,
                tenant,
                dead_lettered,
                "dead-lettered the backlog of a removed route"
            );
        }
    }
}
