//! Queues the entries of one replay, round-robin among the lanes that have room.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use metrics::counter;
use tokio::time::Instant;

use super::IDLE_DELAY;
use super::list::{List, Planned, plan};
use super::pace::{MAX_BATCH, Pace, STEP};
use super::window::{Room, Window};
use crate::model::{
    Addition, EntryChanges, Lane, Replay, ReplayEntry, ReplayKind, Replayable, Result, SinkId,
    SinkNames as _, StoreError,
};
use crate::routing::ReplayAction;
use crate::store::Backend;
use crate::tenant::TenantKey;

/// From this many new dead letters on, a replay pauses itself if they outnumber its deliveries.
const MIN_FAILURES: i64 = 100;
/// The most lanes that one step reads.
const MAX_LANES: usize = 100;
/// The most blocked lanes whose first entry one step reads again. A review finds the others.
const MAX_RECHECKED_LANES: usize = 10;
const MIN_DELAY: Duration = Duration::from_millis(5);

/// Why a lane takes no entries, however much room its sink has.
#[derive(Clone, Copy)]
enum Hold {
    Paused,
    Lagging,
}

pub(super) struct Run {
    pace: Pace,
    list: Option<List>,
    /// The next step begins after this lane.
    last_lane: Option<Lane>,
    /// When it last queued an entry.
    pub(super) served_at: Option<Instant>,
}

impl Run {
    pub(super) fn new() -> Self {
        Self {
            pace: Pace::new(Instant::now()),
            list: None,
            last_lane: None,
            served_at: None,
        }
    }

    pub(super) fn restart_search(&mut self) {
        if let Some(list) = &mut self.list {
            list.cursor = None;
        }
    }

    /// Returns the delay until the next step.
    pub(super) async fn step(
        &mut self,
        store: &dyn Backend,
        replay: &Replay,
        window: &mut Window,
    ) -> Result<Duration> {
        let started = Instant::now();
        if let Some(cause) = cause_to_pause(store, replay) {
            store.pause_replay(&replay.id, &cause).await?;
            return Ok(STEP);
        }

        let list = match &mut self.list {
            Some(list) => list,
            None => self.list.insert(List::load(store, replay).await?),
        };
        let is_listing = list.maintain(store, replay).await?;
        if replay.is_listed && list.lanes.is_empty() {
            store.complete_replay(replay).await?;
            return Ok(STEP);
        }
        if replay.kind == ReplayKind::Dlq && !replay.is_listed {
            // They are found in the order of their failures, and must go in that of their hooks.
            return Ok(MIN_DELAY);
        }

        let allowed = self.pace.available(replay.rate, Instant::now());
        if allowed == 0 {
            return Ok(STEP);
        }

        let mut step = Step {
            store,
            replay,
            room: window.room(replay),
            holds: HashMap::new(),
        };
        step.unblock(list).await?;

        let lanes = list.lanes_after(self.last_lane.as_ref());
        let lanes = Vec::from_iter(lanes.map(|lane| list.blocked_by.get(lane).unwrap_or(lane)));
        let shares = step.share(&lanes, allowed).await?;
        let waiting = step.cause_to_wait(&lanes).filter(|_| !is_listing);
        if !shares.is_empty() {
            let queued = step.take(&shares, list, window).await?;
            self.pace.spend(queued);
            self.last_lane = shares.last().map(|(lane, _)| lane.clone());
            self.served_at = Some(Instant::now());
        }

        if waiting != replay.waiting {
            store.set_replay_waiting(replay, waiting.as_deref()).await?;
        }
        if waiting.is_some() {
            counter!("ankusa_replay_throttled_total", "reason" => "late").increment(1);
            return Ok(IDLE_DELAY);
        }

        // Even a replay that is behind its rate leaves time for ingest.
        let is_behind = shares.iter().map(|(_, count)| count).sum::<usize>() == MAX_BATCH;
        let period = if is_behind { Duration::ZERO } else { STEP };
        Ok(period.saturating_sub(started.elapsed()).max(MIN_DELAY))
    }
}

fn cause_to_pause(store: &dyn Backend, replay: &Replay) -> Option<String> {
    let dead = replay.dead_since_resume;
    if dead >= MIN_FAILURES && dead > replay.delivered_since_resume {
        let cause = "most replayed deliveries were dead-lettered again: fix the cause, replay those dead letters, and resume this replay";
        return Some(cause.to_owned());
    }
    let sink = replay
        .to
        .as_ref()
        .filter(|sink| !store.router().has_sink(sink))?;
    Some(format!(
        "the sink `{sink}` was renamed or removed: cancel the replay, and start another"
    ))
}

/// The lane of the entries that go to no sink.
fn is_nowhere(lane: &Lane) -> bool {
    lane.sink == SinkId::default()
}

/// Finished deliveries of one sink that one transaction requeues.
struct Batch<'a> {
    sink: &'a SinkId,
    entries: Vec<&'a Planned>,
}

/// Groups entries so that each lane receives them in this order, even if they come from several sinks.
fn batches(entries: Vec<&Planned>) -> Vec<Batch<'_>> {
    let mut batches = Vec::<Batch<'_>>::new();
    let mut last_batch = HashMap::<Lane, usize>::new();
    for planned in entries {
        let (sink, lanes) = (&planned.delivery.sink, planned.lanes());
        let earliest = lanes.iter().filter_map(|lane| last_batch.get(lane)).max();
        let mut allowed = earliest.copied().unwrap_or(0)..batches.len();
        let index = allowed
            .find(|index| batches[*index].sink == sink)
            .unwrap_or(batches.len());
        if index == batches.len() {
            batches.push(Batch {
                sink,
                entries: Vec::new(),
            });
        }

        batches[index].entries.push(planned);
        last_batch.extend(lanes.into_iter().map(|lane| (lane, index)));
    }
    batches
}

struct Step<'a> {
    store: &'a dyn Backend,
    replay: &'a Replay,
    room: Room,
    /// The lanes that have been examined.
    holds: HashMap<Lane, Option<Hold>>,
}

impl Step<'_> {
    async fn find_holds(&mut self, mut lanes: Vec<Lane>) -> Result<()> {
        lanes.retain(|lane| !is_nowhere(lane) && !self.holds.contains_key(lane));
        if lanes.is_empty() {
            return Ok(());
        }
        let lags = self.store.lags(lanes.clone()).await?;
        for (lane, lag) in lanes.into_iter().zip(lags) {
            let hold = match lag {
                None => Some(Hold::Paused),
                Some(lag) => (lag > self.replay.max_lag_ms).then_some(Hold::Lagging),
            };
            self.holds.insert(lane, hold);
        }
        Ok(())
    }

    fn hold(&self, lane: &Lane) -> Option<Hold> {
        self.holds.get(lane).copied().flatten()
    }

    /// Whether the lane takes no entry for longer than a few steps.
    fn is_waiting(&self, lane: &Lane) -> bool {
        self.hold(lane).is_some() || self.room.is_stuck(lane) && self.room.at(lane) == 0
    }

    /// Unblocks the lanes whose other lane takes entries again, or whose first entry is no longer due.
    async fn unblock(&mut self, list: &mut List) -> Result<()> {
        self.find_holds(list.blocked_by.values().cloned().collect())
            .await?;
        list.blocked_by.retain(|_, other| self.is_waiting(other));
        if list.blocked_by.is_empty() {
            return Ok(());
        }

        let lanes = list.blocked_by.keys().take(MAX_RECHECKED_LANES);
        let lanes = Vec::from_iter(lanes.map(|lane| (lane.clone(), 1)));
        let entries = self.store.first_entries(self.replay, &lanes).await?;
        let states = self.store.examine(self.replay, &entries).await?;
        if !states.iter().all(|it| matches!(it, Replayable::Due(_))) {
            list.blocked_by.clear();
        }
        Ok(())
    }

    /// How many entries to read from each lane, `allowed` in all.
    async fn share(&mut self, lanes: &[&Lane], mut allowed: usize) -> Result<Vec<(Lane, usize)>> {
        let (mut room, mut shares) = (self.room.clone(), Vec::new());
        let room_at = |room: &Room, lane: &Lane| {
            if is_nowhere(lane) {
                usize::MAX
            } else {
                room.at(lane)
            }
        };

        for batch in lanes.chunks(MAX_LANES) {
            let open = batch.iter().filter(|lane| room_at(&room, lane) > 0);
            self.find_holds(open.map(|lane| Lane::clone(lane)).collect())
                .await?;
            for &lane in batch.iter().filter(|lane| self.hold(lane).is_none()) {
                let count = room_at(&room, lane).min(allowed);
                if count > 0 {
                    room.take(lane, count);
                    allowed -= count;
                    shares.push((lane.clone(), count));
                }
                if allowed == 0 || shares.len() == MAX_LANES {
                    return Ok(shares);
                }
            }
        }
        Ok(shares)
    }

    /// Processes the first entries of these lanes. Returns how many it queued.
    async fn take(
        &mut self,
        shares: &[(Lane, usize)],
        list: &mut List,
        window: &mut Window,
    ) -> Result<usize> {
        let Self { store, replay, .. } = *self;
        let entries = store.first_entries(replay, shares).await?;
        let exhausted = shares.iter().filter(|(lane, count)| {
            entries.iter().filter(|entry| entry.lane == *lane).count() < *count
        });
        let exhausted = Vec::from_iter(exhausted.map(|(lane, _)| lane));

        let mut changes = EntryChanges::default();
        let mut planned = plan(store, replay, entries, &mut changes).await?;
        planned.iter_mut().for_each(Planned::narrow);
        self.find_holds(planned.iter().flat_map(Planned::lanes).collect())
            .await?;

        let mut ahead = self.first_entries_of_splits(&planned).await?;

        let (mut admitted, mut kept) = (Vec::<Planned>::new(), HashSet::new());
        for planned in planned {
            let (lanes, is_ordered) = (planned.lanes(), !planned.ordered.is_empty());
            let held = lanes.iter().find(|lane| self.is_waiting(lane));
            if !planned.is_in_place() {
                changes.added.extend(planned.placed());
                changes.removed.push(planned.entry);
            } else if is_ordered && admitted.iter().any(|it| it.is_same_as(&planned.entry)) {
                // It was admitted under another of its lanes.
            } else if let Some(held) = held.filter(|_| !is_ordered) {
                changes.added.push(planned.under(held.sink.clone()));
                changes.removed.push(planned.entry);
            } else if kept.contains(&planned.entry.lane)
                || held.is_some()
                || lanes.iter().any(|lane| self.room.at(lane) == 0)
                || ahead.iter().any(|entry| planned.follows(entry))
            {
                let held = held.or_else(|| lanes.iter().find_map(|it| list.blocked_by.get(it)));
                if kept.insert(planned.entry.lane.clone())
                    && let Some(held) = held.filter(|_| is_ordered).cloned()
                {
                    list.blocked_by.insert(planned.entry.lane, held);
                }
            } else {
                ahead.retain(|entry| !planned.is_same_as(entry));
                lanes.iter().for_each(|lane| self.room.take(lane, 1));
                admitted.push(planned);
            }
        }

        let queued = self.queue(&admitted).await?;
        // A replay that was stopped meanwhile has requeued nothing. The next step finds out which
        // of the entries are left.
        if admitted.is_empty()
            || store
                .replay(&replay.id)
                .await?
                .is_some_and(|now| (now.state, now.updated_at) == (replay.state, replay.updated_at))
        {
            for planned in admitted {
                planned
                    .lanes()
                    .into_iter()
                    .for_each(|lane| window.add(lane, planned.entry.hook));
                changes.removed.extend(planned.placed());
            }
        } else {
            let entries = admitted.iter().flat_map(Planned::placed);
            kept.extend(entries.map(|entry| entry.lane));
        }

        list.change(store, replay, &changes).await?;
        kept.extend(changes.added.into_iter().map(|entry| entry.lane));
        for lane in exhausted.into_iter().filter(|lane| !kept.contains(lane)) {
            list.lanes.remove(lane);
        }
        Ok(queued)
    }

    /// Reads the lanes of the deliveries that move to several ordered sinks, in each case further
    /// than this step can get.
    async fn first_entries_of_splits(&self, planned: &[Planned]) -> Result<Vec<ReplayEntry>> {
        let splits = planned.iter().filter(|it| it.ordered.len() > 1);
        let entries = splits.flat_map(Planned::placed);
        let mut limits = HashMap::<_, usize>::from_iter(entries.map(|entry| (entry.lane, 1)));
        for lane in planned.iter().flat_map(Planned::lanes) {
            limits.entry(lane).and_modify(|limit| *limit += 1);
        }

        let mut entries = Vec::new();
        for lanes in Vec::from_iter(limits).chunks(MAX_LANES) {
            entries.extend(self.store.first_entries(self.replay, lanes).await?);
        }
        Ok(entries)
    }

    /// Returns how many deliveries it added or requeued.
    async fn queue(&self, admitted: &[Planned]) -> Result<usize> {
        let Self { store, replay, .. } = *self;
        let corrupt = |_| StoreError::Unavailable("a replay has a corrupt id".into());
        let id = replay.id.parse().map_err(corrupt)?;

        let (mut additions, mut repeats) = (Vec::new(), Vec::new());
        for planned in admitted {
            match &planned.action {
                ReplayAction::Add(targets) => additions.push(Addition {
                    hook: planned.delivery.id,
                    targets: targets.clone(),
                }),
                _ => repeats.push(planned),
            }
        }

        let mut queued = 0;
        if !additions.is_empty() {
            queued += store.add_deliveries(additions, id).await?;
        }

        let mut moving = Vec::new();
        for Batch { sink, entries } in batches(repeats) {
            let hooks = Vec::from_iter(entries.iter().map(|planned| planned.entry.hook));
            let deliveries = Vec::from_iter(entries.iter().map(|it| it.delivery.clone()));
            let requeue = |moves| store.requeue(replay, sink, &hooks, moves);
            queued += store
                .router()
                .requeue_with_moves(deliveries, requeue)
                .await?;

            let leaving = entries.iter().filter(|it| it.action.sinks() != [sink]);
            moving.extend(leaving.map(|planned| planned.entry.hook));
        }
        if !moving.is_empty() {
            // Dead-letters those that have no route, and deletes the markers of the others.
            store.router().follow_requeued(&moving).await;
        }

        counter!("ankusa_replay_moved_total", "kind" => replay.kind.as_str())
            .increment(queued as u64);
        Ok(queued)
    }

    /// Describes the first of the lanes, if none of them can progress.
    fn cause_to_wait(&self, lanes: &[&Lane]) -> Option<String> {
        let hold = |lane: &Lane| {
            self.hold(lane)
                .or(self.room.is_stuck(lane).then_some(Hold::Lagging))
        };
        let first = lanes
            .iter()
            .min()
            .filter(|_| lanes.iter().all(|lane| hold(lane).is_some()))?;

        let sink = self.store.router().state.label(&first.sink);
        let tenant = TenantKey::of_lane(&first.tenant).name();
        Some(match hold(first)? {
            Hold::Paused => format!("the tenant `{tenant}` or the sink `{sink}` is paused"),
            Hold::Lagging => {
                format!(
                    "the deliveries of the tenant `{tenant}` to the sink `{sink}` are lagging or failing"
                )
            }
        })
    }
}
