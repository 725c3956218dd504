//! Routes stored hooks again, for replays, resends and duplicates.

use dispatch_api::Envelope;

use super::router::Router;
use super::work::batch_len;
use crate::model::{Delivery, Key, Replay, ReplayCandidate, ReplayEntry, SinkId, Target};
use crate::routing::rules::again::{ReplayAction, Unroutable};
use crate::routing::table::log::Epoch;
use crate::routing::table::lookup::Routes as _;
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

    /// Whether this sink keeps order on the current route of the delivery's hook.
    pub(crate) fn keeps_order(self, sink: &SinkId, delivery: &Delivery) -> bool {
        let view = self.state.view();
        let route = view.routes().resolve(&delivery.source, &delivery.tenant);
        route.member(sink).is_some_and(|it| it.keeps_order)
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
