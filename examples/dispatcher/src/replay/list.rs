//! Keeps the stored list of a replay's entries complete, and each entry under the lane that it will
//! go to. A replay that waits for a lane therefore reads nothing between reviews of the list.
//!
//! The leader reviews the list after a route change, and about every five minutes. Each entry is
//! also routed again at the moment when it is queued.

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound;
use std::time::Duration;

use tokio::time::Instant;

use crate::model::{
    DeadLetterCursor, Delivery, EntryChanges, Lane, Replay, ReplayEntry, Replayable, Result, SinkId,
};
use crate::routing::{Epoch, ReplayAction};
use crate::store::Backend;

/// The delay after a review, as a multiple of its duration. Routes may change all the time.
const REVIEW_DELAY_FACTOR: u32 = 10;
/// Without a route change, a review finds only the entries that expired or were handled otherwise.
const IDLE_REVIEW_DELAY: Duration = Duration::from_secs(300);

/// An entry that is still to be sent, with what the current routes make of it.
pub(super) struct Planned {
    pub(super) entry: ReplayEntry,
    pub(super) delivery: Delivery,
    pub(super) action: ReplayAction,
    /// If the delivery moves to several sinks, those that keep order. It is listed under each of
    /// them, so that their later entries cannot overtake it.
    pub(super) ordered: Vec<SinkId>,
}

impl Planned {
    /// The lanes that will receive the hook.
    pub(super) fn lanes(&self) -> Vec<Lane> {
        let sinks = self.action.sinks().into_iter();
        sinks
            .map(|sink| Lane::new(sink, &self.entry.lane.tenant))
            .collect()
    }

    /// Whether the entry is listed under a lane to which it belongs, or rightly under none.
    pub(super) fn is_in_place(&self) -> bool {
        if !self.ordered.is_empty() {
            return self.ordered.contains(&self.entry.lane.sink);
        }
        let sinks = self.action.sinks();
        match sinks.is_empty() {
            true => self.entry.lane.sink == SinkId::default(),
            false => sinks.contains(&&self.entry.lane.sink),
        }
    }

    /// Where it belongs. New deliveries get an entry each, so that every lane keeps its own order.
    /// A move to several sinks is one step, with an entry under each ordered sink, or else only one.
    pub(super) fn placed(&self) -> Vec<ReplayEntry> {
        let mut sinks = self.action.sinks().into_iter().cloned();
        match self.action {
            ReplayAction::Add(_) => sinks.map(|sink| self.under(sink)).collect(),
            _ if !self.ordered.is_empty() => {
                Vec::from_iter(self.ordered.iter().map(|sink| self.under(sink.clone())))
            }
            _ if self.is_in_place() => vec![self.entry.clone()],
            _ => vec![self.under(sinks.next().unwrap_or_default())],
        }
    }

    /// Whether `other`, under whichever lane, repeats the same delivery.
    pub(super) fn is_same_as(&self, other: &ReplayEntry) -> bool {
        (other.hook, &other.repeats) == (self.entry.hook, &self.entry.repeats)
    }

    /// Whether `other` comes first at one of this entry's ordered sinks.
    pub(super) fn follows(&self, other: &ReplayEntry) -> bool {
        self.ordered.contains(&other.lane.sink)
            && other.lane.tenant == self.entry.lane.tenant
            && (other.dead_at, other.hook) < (self.entry.dead_at, self.entry.hook)
    }

    /// Leaves the new deliveries of other lanes to their own entries.
    pub(super) fn narrow(&mut self) {
        if self.is_in_place()
            && let ReplayAction::Add(targets) = &mut self.action
        {
            targets.retain(|target| target.sink == self.entry.lane.sink);
        }
    }

    pub(super) fn under(&self, sink: SinkId) -> ReplayEntry {
        let mut entry = self.entry.clone();
        entry.lane.sink = sink;
        entry
    }
}

/// Returns the entries that are still to be sent. The others are removed in `changes`.
pub(super) async fn plan(
    store: &dyn Backend,
    replay: &Replay,
    entries: Vec<ReplayEntry>,
    changes: &mut EntryChanges,
) -> Result<Vec<Planned>> {
    if entries.is_empty() {
        return Ok(Vec::new());
    }

    let router = store.router();
    let (examined, mut due) = (store.examine(replay, &entries).await?, Vec::new());
    for (entry, state) in entries.into_iter().zip(examined) {
        match state {
            Replayable::Due(candidate) => due.push((entry, candidate)),
            Replayable::Handled => changes.removed.push(entry),
            Replayable::Gone => {
                changes.expired += i64::from(router.covers(replay, &entry));
                changes.removed.push(entry);
            }
        }
    }

    let mut candidates = Vec::from_iter(due.iter_mut().map(|(_, candidate)| &mut **candidate));
    let actions = router.plan_replay(replay, &mut candidates).await?;
    let mut planned = Vec::new();
    for ((entry, candidate), action) in due.into_iter().zip(actions) {
        let mut ordered = match &action {
            ReplayAction::Requeue(sinks) if sinks.len() > 1 => sinks.clone(),
            _ => Vec::new(),
        };
        ordered.retain(|sink| router.keeps_order(sink, &candidate.delivery));

        match action {
            ReplayAction::Skip => changes.removed.push(entry),
            action => planned.push(Planned {
                entry,
                delivery: candidate.delivery,
                action,
                ordered,
            }),
        }
    }
    Ok(planned)
}

/// A pass over all entries.
struct Review {
    epoch: Epoch,
    started: Instant,
    after: Option<ReplayEntry>,
}

pub(super) struct List {
    /// The lanes that may have entries.
    pub(super) lanes: BTreeSet<Lane>,
    /// The ordered lanes whose first entry waits, directly or behind others, for a lane that takes
    /// no entries now. The value is that lane.
    pub(super) blocked_by: HashMap<Lane, Lane>,
    /// Where the search for entries continues.
    pub(super) cursor: Option<DeadLetterCursor>,
    /// The routes under which every entry is in its place, if any.
    reviewed: Option<Epoch>,
    review: Option<Review>,
    next_review: Instant,
    /// Some entries were listed under other routes than later ones, which would overtake them.
    is_out_of_order: bool,
}

impl List {
    pub(super) async fn load(store: &dyn Backend, replay: &Replay) -> Result<Self> {
        let lanes = BTreeSet::from_iter(store.lanes_with_entries(replay).await?);
        Ok(Self {
            reviewed: lanes.is_empty().then(|| store.router().epoch()),
            lanes,
            blocked_by: HashMap::new(),
            cursor: None,
            review: None,
            next_review: Instant::now(),
            is_out_of_order: false,
        })
    }

    /// Does one page of the work that the list needs. Returns whether there was any.
    pub(super) async fn maintain(&mut self, store: &dyn Backend, replay: &Replay) -> Result<bool> {
        let epoch = store.router().epoch();
        let delay = match self.reviewed == Some(epoch) {
            true => IDLE_REVIEW_DELAY,
            false => Duration::ZERO,
        };
        if self.review.is_none() && self.next_review + delay <= Instant::now() {
            self.review = Some(Review {
                epoch,
                started: Instant::now(),
                after: None,
            });
        }

        if !replay.is_listed {
            self.extend(store, replay).await?;
            self.is_out_of_order |= self.reviewed != Some(store.router().epoch());
        } else if let Some(review) = self.review.take() {
            self.review(store, replay, review).await?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    async fn extend(&mut self, store: &dyn Backend, replay: &Replay) -> Result<()> {
        let page = store.find_entries(replay, self.cursor.clone()).await?;
        let mut changes = EntryChanges::default();
        let planned = plan(store, replay, page.entries, &mut changes).await?;
        // None of them is stored yet.
        changes.removed.clear();
        changes
            .added
            .extend(planned.iter().flat_map(Planned::placed));
        self.change(store, replay, &changes).await?;
        match page.next {
            Some(next) => self.cursor = Some(next),
            None => store.finish_listing(replay).await?,
        }
        Ok(())
    }

    async fn review(&mut self, store: &dyn Backend, replay: &Replay, review: Review) -> Result<()> {
        let entries = store.entries_after(replay, review.after.as_ref()).await?;
        let Some(last) = entries.last().cloned() else {
            (self.reviewed, self.is_out_of_order) = (Some(review.epoch), false);
            self.next_review = Instant::now() + review.started.elapsed() * REVIEW_DELAY_FACTOR;
            self.blocked_by.clear();
            self.lanes = store
                .lanes_with_entries(replay)
                .await?
                .into_iter()
                .collect();
            return Ok(());
        };

        let mut changes = EntryChanges::default();
        for planned in plan(store, replay, entries, &mut changes).await? {
            let others = planned.placed().into_iter();
            changes
                .added
                .extend(others.filter(|entry| *entry != planned.entry));
            if !planned.is_in_place() {
                changes.removed.push(planned.entry);
            }
        }
        self.change(store, replay, &changes).await?;
        self.review = Some(Review {
            after: Some(last),
            ..review
        });
        Ok(())
    }

    /// The lanes from which entries can be taken, beginning after `last`.
    pub(super) fn lanes_after<'a>(
        &'a self,
        last: Option<&'a Lane>,
    ) -> impl Iterator<Item = &'a Lane> {
        let start = last.map_or(Bound::Unbounded, Bound::Excluded);
        let later = self.lanes.range((start, Bound::Unbounded));
        let earlier = self
            .lanes
            .iter()
            .take_while(move |lane| Some(*lane) <= last);
        later.chain(earlier).take_while(|_| !self.is_out_of_order)
    }

    pub(super) async fn change(
        &mut self,
        store: &dyn Backend,
        replay: &Replay,
        changes: &EntryChanges,
    ) -> Result<()> {
        // First, because a write that fails may still have been committed.
        self.lanes
            .extend(changes.added.iter().map(|entry| entry.lane.clone()));
        store.change_entries(replay, changes).await
    }
}
