//! Routes stored hooks again, for replays, resends and duplicates.

use dispatch_api::Envelope;

use super::router::Router;
use super::work::batch_len;
use crate::model::{
    Cursor, Delivery, Key, Outcome, Replay, ReplayCandidate, ReplayEntry, Scope, SinkId, Target,
};
use crate::routing::rules::again::{ReplayAction, Unroutable};
use crate::routing::table::log::Epoch;
use crate::store_error::Result;

impl Router<'_> {
    /// What a replay does with each of these entries. One whose hook is corrupt is skipped.
    pub(crate) async fn plan_replay(
        self,
        replay: &Replay,
        entries: &mut [&mut ReplayCandidate],
    ) -> Result<Vec<ReplayAction>> {
        if self.db.is_shared() {
            // Another node may have deleted a tenant, and then lifted its pause.
            self.refresh().await?;
        }
        let mut actions = Vec::with_capacity(entries.len());
        let mut rest = entries;
        while !rest.is_empty() {
            let count = batch_len(rest.iter().map(|entry| &entry.delivery));
            let (batch, later) = rest.split_at_mut(count);
            let decide = |entry: &ReplayCandidate| self.state.view().replay(replay, entry).ok();
            let unread = batch.iter().filter(|entry| decide(entry).is_none());
            let unread = Vec::from_iter(unread.map(|entry| entry.delivery.key.hook));
            let hooks = self.db.read_hooks(&unread).await?;
            for entry in batch {
                entry.delivery.envelope = hooks.get(&entry.delivery.key.hook).cloned();
                actions.push(decide(entry).unwrap_or(ReplayAction::Skip));
                entry.delivery.envelope = None;
            }
            rest = later;
        }
        Ok(actions)
    }

    /// The sinks that select a hook now, for one that has no delivery to repeat.
    pub(crate) fn route_again(
        self,
        number: i64,
        hook: &Envelope,
        only: Option<&str>,
    ) -> Result<Vec<Target>, Unroutable> {
        let unrouted = Target::routed(SinkId::unrouted());
        let entry = ReplayCandidate {
            delivery: Delivery::of(Key::new(number, 0), hook.clone(), unrouted),
            served: Vec::new(),
            added: Vec::new(),
            directed: Vec::new(),
            pending: Vec::new(),
            filtered_at: Vec::new(),
        };
        self.state.view().route_again(hook, &entry, only)
    }

    /// Moves deliveries of one sink that were just requeued, if that has left their route. No claim
    /// would find them while it or their tenant is paused.
    pub(crate) async fn move_requeued(self, deliveries: Vec<Delivery>) -> Result<()> {
        if !deliveries.is_empty() {
            let work = &mut *self.state.work.lock().await;
            self.move_unclaimed(work, deliveries, |_, _| true).await?;
        }
        Ok(())
    }

    /// The same for all pending deliveries of a hook that was resent.
    pub(crate) async fn follow_resend(self, hook: i64, tenant: &str) -> Result<()> {
        let sinks = self.db.sinks_of_hooks(&[hook]).await?;
        let sinks = sinks.into_values().flatten();
        for sink in sinks.filter(|sink| !sink.is_unrouted()) {
            let lane = Scope::lane(&sink, tenant);
            let mut newest = self.db.pending_before(&lane, None).await?;
            newest.retain(|delivery| delivery.key.hook == hook);
            self.move_requeued(newest).await?;
        }
        Ok(())
    }

    /// The same for the deliveries that duplicates have requeued. After an error they wait for the
    /// end of the pause.
    pub(crate) async fn follow_duplicates(self, mut requeued: Vec<Cursor>) {
        requeued.retain(|it| !it.lane.sink.is_unrouted());
        requeued.sort();
        for of_lane in requeued.chunk_by(|one, other| one.lane == other.lane) {
            if let Err(error) = self.follow_in_paused_lane(of_lane).await {
                return tracing::debug!(%error, "cannot route the deliveries of a duplicate");
            }
        }
    }

    /// Ingest waits for this, so it leaves to claims what they can find.
    async fn follow_in_paused_lane(self, mut requeued: &[Cursor]) -> Result<()> {
        while let Some(newest) = requeued.last()
            && self.db.is_paused(newest.lane.clone()).await?
        {
            let lane = Scope::lane(&newest.lane.sink, &newest.lane.tenant);
            let end = Cursor {
                hook: newest.hook + 1,
                ..newest.clone()
            };
            let mut page = self.db.pending_before(&lane, Some(&end)).await?;
            let oldest = page.last().map(Delivery::cursor);
            page.retain(|it| {
                requeued.binary_search(&it.cursor()).is_ok()
                    && !matches!(
                        self.state.view().judge().decide(it, None),
                        Ok(Outcome::Stay)
                    )
            });
            self.move_requeued(page).await?;
            let older = oldest.map_or(0, |oldest| requeued.partition_point(|it| *it < oldest));
            requeued = &requeued[..older];
        }
        Ok(())
    }

    /// Whether a deletion of the hook's tenant has left it in the replay.
    pub(crate) fn covers(self, replay: &Replay, entry: &ReplayEntry) -> bool {
        self.state
            .view()
            .covers(replay, &entry.lane.tenant, entry.hook)
    }

    /// Whether an active sink has this name.
    pub(crate) fn has_sink(self, name: &str) -> bool {
        let view = self.state.view();
        view.ids(name).iter().any(|id| view.active.uses(id) > 0)
    }

    /// Changes with the active routes, and with every deletion of a tenant.
    pub(crate) fn epoch(self) -> Epoch {
        self.state.view().active.epoch
    }
}
