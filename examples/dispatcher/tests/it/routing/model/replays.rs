//! Replays. Each covers what matched when it was requested, and sends it by the current routes as
//! soon as its destinations are not paused.
//!
//! How far a replay gets at a destination that responds with 503 depends on timing. The driver then
//! cancels it, and tells the model which deliveries it has queued.

use std::collections::{BTreeMap, BTreeSet};

use super::choices::Choices;
use super::hook::{Delivery, Hook, Outcome, State};
use super::requeue::{Cause, Repeat};
use super::route::Sink;
use super::{HookId, Model, Pauses, Response};
use crate::routing::fault::Result;
use crate::routing::operation::{Behaviour, Replay, Scope, Tenant};

pub(super) type ReplayId = usize;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Request {
    replay: Replay,
    scope: Scope,
    /// The number of its entries after the last step.
    waiting: usize,
    /// Another operation has taken some of them, which it notices only when they are due.
    has_lost_entries: bool,
    /// The hooks that had been routed to no sink when it was requested.
    unrouted: BTreeSet<HookId>,
}

/// A hook's delivery at this position, or the hook itself.
#[derive(Clone, Copy)]
struct Entry {
    hook: HookId,
    delivery: Option<usize>,
}

enum Action {
    Repeat(Repeat),
    Send(Vec<Sink>),
    SendOffRoute(Sink),
}

impl Action {
    fn sinks(&self) -> &[Sink] {
        match self {
            Self::Repeat(Repeat { outcome, .. }) => outcome.sinks(),
            Self::Send(sinks) => sinks,
            Self::SendOffRoute(sink) => std::slice::from_ref(sink),
        }
    }
}

impl Model {
    /// The number of replays that may have work left.
    pub(crate) fn running_replays(&self) -> usize {
        self.replays.len()
    }

    /// Whether a replay that starts now might not finish within its step.
    pub(crate) fn may_delay_replay(&self) -> bool {
        let responds = |it: &Behaviour| matches!(it, Behaviour::Works | Behaviour::Rejects);
        let is_waiting = |(id, hook): (&HookId, &Hook)| hook.is_pending() || self.awaits_sinks(*id);
        self.pauses != Pauses::default()
            || !self.replays.is_empty()
            || !self.behaviours.iter().all(responds)
            || self.hooks.iter().any(is_waiting)
    }

    pub(super) fn start_replay(
        &mut self,
        replay: &Replay,
        scope: &Scope,
        response: &Response,
        choices: &mut Choices,
    ) -> Result {
        if matches!(replay, Replay::To(name) if !self.has_sink(name)) {
            return response.expect(&[400, 404]);
        }
        if let (Replay::To(name), Scope::Tenant(tenant)) = (replay, scope)
            && !takes_tenant(name, tenant)
        {
            return response.expect(&[200, 400]);
        }
        response.expect(&[200])?;
        let id = self.replays.keys().last().map_or(0, |last| last + 1);
        for hook in self.select(scope) {
            let hook = self.hooks.get_mut(&hook).unwrap();
            let is_wanted = match replay {
                Replay::DeadLetters => State::is_dead,
                Replay::Delivered => |state| state == State::Delivered,
                Replay::Filtered if !hook.may_be_filtered(scope) => continue,
                Replay::Filtered | Replay::To(_) => {
                    hook.listed_by.insert(id);
                    continue;
                }
            };
            for delivery in &mut hook.deliveries {
                if is_wanted(delivery.state) && delivery.is_in(scope) {
                    delivery.listed_by.insert(id);
                }
            }
        }
        let unrouted = self.hooks.iter().filter(|(_, hook)| !hook.was_routed());
        let unrouted = unrouted.map(|(id, _)| *id).collect();
        let (replay, scope) = (replay.clone(), scope.clone());
        self.replays.insert(
            id,
            Request {
                replay,
                scope,
                waiting: 0,
                has_lost_entries: false,
                unrouted,
            },
        );
        for entry in self.entries(id) {
            if self.action(id, entry, choices).is_none() {
                self.unlist(id, entry);
            }
        }
        Ok(())
    }

    /// A waiting replay may already have dropped the entries that the current routes reject.
    pub(super) fn review_replays(&mut self, choices: &mut Choices) {
        for id in Vec::from_iter(self.replays.keys().copied()) {
            for entry in self.entries(id) {
                if self.action(id, entry, choices).is_none()
                    && choices.either(format!("has reviewed {id}"))
                {
                    self.unlist(id, entry);
                }
            }
        }
    }

    /// Queues every entry whose destinations take it.
    pub(super) fn advance_replays(&mut self, response: &Response, choices: &mut Choices) {
        let has_lost_sink = |model: &Self, id| matches!(&model.replays[&id].replay, Replay::To(name) if !model.has_sink(name));
        let ids = Vec::from_iter(self.replays.keys().copied());
        let mut by_hook = BTreeMap::<HookId, BTreeSet<ReplayId>>::new();
        for &id in ids.iter().filter(|id| !has_lost_sink(self, **id)) {
            for entry in self.entries(id) {
                by_hook.entry(entry.hook).or_default().insert(id);
            }
        }
        for &id in &ids {
            let listed = self.entries(id).len();
            let has_rival = by_hook.values().any(|it| it.len() > 1 && it.contains(&id));
            let request = self.replays.get_mut(&id).unwrap();
            request.has_lost_entries |= listed < request.waiting || has_rival;
        }
        let finished = by_hook.keys().filter(|id| !self.hooks[id].is_pending());
        let finished = Vec::from_iter(finished.copied());
        for (hook, ids) in by_hook {
            self.advance_in_any_order(Vec::from_iter(ids), hook, response, choices);
        }
        if ids.len() == 1 && response.queued_before_cancel.is_none() {
            self.keep_original_order(&finished);
        }
        for id in ids {
            let is_stopped = has_lost_sink(self, id) || response.queued_before_cancel.is_some();
            if is_stopped {
                self.entries(id)
                    .into_iter()
                    .for_each(|entry| self.unlist(id, entry));
            }
            let waiting = self.entries(id).len();
            let request = self.replays.get_mut(&id).unwrap();
            request.waiting = waiting;
            let may_wait = request.has_lost_entries && self.pauses != Pauses::default();
            if is_stopped || waiting == 0 && !may_wait {
                self.replays.remove(&id);
            }
        }
    }

    /// Puts each hook that a replay has just queued behind the earlier ones, at an ordered sink.
    fn keep_original_order(&mut self, hooks: &[HookId]) {
        let mut queues = BTreeMap::<_, BTreeSet<HookId>>::new();
        for id in hooks {
            let mut hook = self.hooks[id].clone();
            let (tenant, source) = (hook.tenant, hook.source);
            for delivery in hook.pending_mut() {
                let sink = delivery.place.name.clone();
                if self.is_ordered(&sink) {
                    let queue = queues.entry((tenant, source, sink)).or_default();
                    delivery.behind = Some(queue.clone());
                    queue.insert(*id);
                }
            }
            self.hooks.insert(*id, hook);
        }
    }

    /// Whether the replay has yet to repeat an earlier hook of the tenant at one of these ordered sinks.
    fn follows_another(
        &self,
        id: ReplayId,
        hook: HookId,
        action: &Action,
        choices: &mut Choices,
    ) -> bool {
        let is_common = |sink: &Sink| {
            self.is_ordered(&sink.name) && action.sinks().iter().any(|it| it.name == sink.name)
        };
        let mut earlier = self.entries(id).into_iter().filter(|it| {
            it.hook < hook
                && it.delivery.is_some()
                && self.hooks[&it.hook].tenant == self.hooks[&hook].tenant
        });
        earlier.any(|entry| {
            let action = self.action(id, entry, choices);
            action.is_some_and(|it| it.sinks().iter().any(is_common))
        })
    }

    /// Any of the replays may be the first to take the hook.
    fn advance_in_any_order(
        &mut self,
        mut ids: Vec<ReplayId>,
        hook: HookId,
        response: &Response,
        choices: &mut Choices,
    ) {
        let (before, mut results) = (self.hooks[&hook].clone(), Vec::new());
        for turn in 0..2 * ids.len() {
            for &id in &ids {
                self.advance(id, hook, response, choices);
            }
            let mut after = self.hooks.insert(hook, before.clone()).unwrap();
            after.deliveries.sort_by_key(|it| it.place.sink);
            if !results.contains(&after) {
                results.push(after);
            }
            ids.reverse();
            ids.rotate_left(turn % 2);
        }
        let subject = response.has_interleaved_replays.then_some(hook);
        let after = choices.pick(format!("the order of the replays of {subject:?}"), results);
        self.hooks.insert(hook, after);
    }

    fn advance(&mut self, id: ReplayId, hook: HookId, response: &Response, choices: &mut Choices) {
        let (mut repeats, mut entries) = (Vec::new(), self.entries(id));
        entries.retain(|entry| entry.hook == hook);
        if entries.len() > 1 && response.queued_before_cancel.is_some() {
            // Entries with a common sink leave one trace there, whichever of them were queued.
            let actions = entries.iter().map(|it| self.action(id, *it, choices));
            let sinks = actions.map(|it| it.map_or(Vec::new(), |it| it.sinks().to_vec()));
            let sinks = Vec::from_iter(sinks);
            let is_common = |sink| sinks.iter().flatten().filter(|it| *it == sink).count() > 1;
            let mut own = sinks.iter();
            entries.retain(|Entry { delivery, .. }| {
                !own.next().unwrap().iter().any(is_common)
                    || choices.either(format!("has queued {delivery:?} of {hook}"))
            });
        }
        for entry in entries {
            let mut action = self.action(id, entry, choices);
            if action.is_none() && !self.may_be_held(id, hook) {
                self.unlist(id, entry);
            }
            // Each sink gets a new delivery at its own pace.
            if let Some(Action::Send(sinks)) = &mut action
                && sinks.len() > 1
            {
                let mut is_queued = |sink: &mut Sink| {
                    self.is_queued(hook, &Action::Send(vec![sink.clone()]), response, choices)
                };
                let ready = Vec::from_iter(sinks.extract_if(.., &mut is_queued));
                if sinks.is_empty() {
                    self.unlist(id, entry);
                }
                if !ready.is_empty() {
                    self.note_repeat(hook);
                }
                self.send(hook, &ready);
                continue;
            }
            let action = action.filter(|it| {
                response.queued_before_cancel.is_some()
                    || !self.follows_another(id, hook, it, choices)
            });
            let Some(action) = action.filter(|it| self.is_queued(hook, it, response, choices))
            else {
                continue;
            };
            self.unlist(id, entry);
            self.note_repeat(hook);
            match action {
                Action::Repeat(repeat) => repeats.push((entry.delivery.unwrap(), repeat)),
                Action::Send(sinks) => self.send(hook, &sinks),
                Action::SendOffRoute(sink) => {
                    self.update(hook, |hook, _| _ = hook.send_off_route(&sink));
                }
            }
        }
        self.keep_first_orphan(hook, &mut repeats, choices);
        self.requeue(hook, repeats, Cause::Operator, choices);
    }

    /// The first orphan takes the sinks that lack the hook, and leaves the others without any. A
    /// replay skips those that were delivered, unless it has already requeued them.
    fn keep_first_orphan(
        &self,
        hook: HookId,
        repeats: &mut Vec<(usize, Repeat)>,
        choices: &mut Choices,
    ) {
        let orphans = repeats
            .iter()
            .filter(|(_, it)| matches!(it.outcome, Outcome::Adopted(_)));
        let mut later = Vec::from_iter(orphans.map(|(index, _)| *index));
        if later.len() > 1 {
            let first = choices.pick("the first orphan".to_owned(), later.clone());
            later.retain(|index| *index != first);
            repeats.retain_mut(|(index, repeat)| {
                if !later.contains(index) {
                    return true;
                }
                repeat.outcome = Outcome::Dead("RouteRemoved");
                self.hooks[&hook].deliveries[*index].state.is_dead()
                    || choices.either(format!("has requeued {index} of {hook}"))
            });
        }
    }

    /// Whether a pause may keep the replay from noticing that it has nothing to do for a hook.
    fn may_be_held(&self, id: ReplayId, hook: HookId) -> bool {
        match &self.replays[&id].replay {
            Replay::To(name) => self.pauses.holds(self.hooks[&hook].tenant, name),
            _ => self.pauses != Pauses::default(),
        }
    }

    fn is_queued(
        &mut self,
        id: HookId,
        action: &Action,
        response: &Response,
        choices: &mut Choices,
    ) -> bool {
        let (hook, sinks) = (&self.hooks[&id], action.sinks());
        if sinks
            .iter()
            .any(|sink| self.pauses.holds(hook.tenant, &sink.name))
        {
            return false;
        }
        let Some(queued) = &response.queued_before_cancel else {
            let is_failing = |sink: &Sink| {
                !matches!(
                    self.behaviours.get(sink.url.0),
                    Some(Behaviour::Works | Behaviour::Rejects)
                )
            };
            let is_failing = sinks.iter().any(is_failing);
            self.must_cancel_replays |= is_failing;
            return !is_failing;
        };
        let was_queued = |sink: &Sink| {
            queued.contains(&(id, sink.name.clone()))
                || response.sent_and_expired.contains(&(id, sink.url))
        };
        if sinks.iter().any(was_queued) {
            return true;
        }
        // A delivery that ends or merges leaves no trace of its replay at a sink.
        let may_end = matches!(action, Action::Repeat(it) if !matches!(it.outcome, Outcome::Stays(_)))
            && sinks.iter().all(|sink| hook.delivery_at(sink).is_some());
        may_end && choices.either(format!("has ended {id} before the cancellation"))
    }

    fn entries(&self, id: ReplayId) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (&hook, stored) in &self.hooks {
            let listed = stored.deliveries.iter().enumerate();
            let listed = listed.filter(|(_, it)| it.listed_by.contains(&id));
            let positions = listed.map(|(index, _)| Some(index));
            let all = positions.chain(stored.listed_by.contains(&id).then_some(None));
            entries.extend(all.map(|delivery| Entry { hook, delivery }));
        }
        entries
    }

    fn unlist(&mut self, id: ReplayId, entry: Entry) {
        let hook = self.hooks.get_mut(&entry.hook).unwrap();
        match entry.delivery {
            Some(index) => hook.deliveries[index].listed_by.remove(&id),
            None => hook.listed_by.remove(&id),
        };
    }

    /// What a replay would do with an entry now. `None`: it would skip it.
    fn action(&self, id: ReplayId, entry: Entry, choices: &mut Choices) -> Option<Action> {
        let (Request { replay, scope, .. }, hook) = (&self.replays[&id], &self.hooks[&entry.hook]);
        match (replay, entry.delivery) {
            (Replay::To(name), _) => self.direct(hook, name, scope, choices),
            _ if hook.is_ended => None,
            (_, None) => {
                let is_unrouted = self.replays[&id].unrouted.contains(&entry.hook);
                self.fill_gaps(hook, is_unrouted, scope, choices)
            }
            (_, Some(index)) => {
                self.repeat_if_selected(hook, &hook.deliveries[index], replay, scope, choices)
            }
        }
    }

    fn repeat_if_selected(
        &self,
        hook: &Hook,
        delivery: &Delivery,
        replay: &Replay,
        scope: &Scope,
        choices: &mut Choices,
    ) -> Option<Action> {
        let (context, is_dead) = (self.context(hook), *replay == Replay::DeadLetters);
        if delivery.state.is_dead() != is_dead || delivery.state == State::Discarded {
            return None;
        }
        // An export is repeated if the request names its sink, or that has joined the route since.
        let place = &delivery.place;
        let on_route = self.on_route(hook, &place.name);
        let has_joined = on_route.is_some_and(|sink| sink.id == place.sink);
        let mut repeat = match (delivery.is_export(), scope) {
            (false, _) => self.repeat(hook, delivery, choices),
            (true, Scope::Sink(_)) => self.follow_name(hook, delivery, choices),
            (true, _) if has_joined => self.follow_name(hook, delivery, choices),
            (true, _) => return None,
        };
        if let Outcome::Orphaned = repeat.outcome {
            repeat.outcome = hook.adopt(hook, place, context, choices);
        }
        let is_selected = match &repeat.outcome {
            Outcome::Stays(sink) if delivery.is_export() => {
                self.takes_off_route(hook, &sink.name, choices)
            }
            Outcome::Stays(sink) | Outcome::Continues(sink) => sink.selects(hook.event),
            Outcome::Moves(_) | Outcome::Adopted(_) | Outcome::Directed(_) => true,
            // A dead letter ends as filtered, or gets the current reason.
            _ => is_dead,
        };
        is_selected.then_some(Action::Repeat(repeat))
    }

    fn fill_gaps(
        &self,
        hook: &Hook,
        is_unrouted: bool,
        scope: &Scope,
        choices: &mut Choices,
    ) -> Option<Action> {
        let context = self.context(hook);
        let mut sinks = self.selecting(hook);
        if let Scope::Sink(name) = scope {
            sinks.retain(|sink| sink.name == *name);
        }
        // Unless this replay has routed it, to another sink.
        if hook.was_routed() && !(is_unrouted && choices.either("has begun the hook")) {
            let places = hook.filtered_at.iter();
            let successors = places.map(|place| hook.successors(place, context, choices));
            let successors: Vec<_> = successors.collect();
            let question = format!("fills a gap of {}/{}", hook.tenant, hook.source);
            sinks.retain(|sink| {
                let mut successors = successors.iter().flat_map(|it| it.all());
                // A named sink must get the hooks that its filter rejected, and may get others.
                successors.any(|it| it == sink)
                    || matches!(scope, Scope::Sink(_))
                        && (hook.skipped.contains(&sink.id) || choices.either(&question))
            });
        }
        // A delivery outside the route hides no hook, unless its sink has joined since.
        sinks.retain(|sink| hook.delivery_at(sink).is_none());
        let sinks = hook.unserved(&sinks, context, choices);
        (!sinks.is_empty()).then_some(Action::Send(sinks))
    }

    fn direct(
        &self,
        hook: &Hook,
        name: &str,
        scope: &Scope,
        choices: &mut Choices,
    ) -> Option<Action> {
        let is_inherited =
            hook.is_ended && !self.vacant.contains(hook.tenant) && !matches!(scope, Scope::Hook(_));
        if is_inherited
            || !takes_tenant(name, hook.tenant)
            || hook.states().any(|it| it == (name, State::Pending))
        {
            return None;
        }
        // A hook that was routed to no sink stays a filtered one.
        match self.on_route(hook, name).filter(|_| hook.was_routed()) {
            Some(sink) => sink.selects(hook.event).then(|| Action::Send(vec![sink])),
            None => {
                let sink = self.config.sinks().remove(name)?;
                self.takes_off_route(hook, name, choices)
                    .then_some(Action::SendOffRoute(sink))
            }
        }
    }

    /// The filter of the tenant's own sink always applies. A sink of the file may apply one that it
    /// has on another route, and may belong to another tenant.
    pub(super) fn takes_off_route(&self, hook: &Hook, name: &str, choices: &mut Choices) -> bool {
        if let Some(sink) = self.on_route(hook, name) {
            return sink.selects(hook.event);
        }
        // Only its source says where a hook has its event type.
        let has_type = self.known_sources.contains(&(hook.tenant, hook.source));
        let event = if has_type { hook.event } else { "" };
        let mut is_rejected = false;
        for (tenant, sink) in self.config.places(name) {
            let is_foreign = tenant.is_some_and(|tenant| tenant != hook.tenant);
            is_rejected |= is_foreign || !sink.selects(event);
        }
        let Hook {
            tenant,
            source,
            is_ended,
            ..
        } = hook;
        let question = format!("{name} filters {tenant}/{source} {event:?} {is_ended}");
        !is_rejected || !name.starts_with(hook.tenant) && choices.either(question)
    }
}

/// A sink of the file takes every tenant's hooks, and a tenant's sink only its own.
fn takes_tenant(sink: &str, tenant: Tenant) -> bool {
    let owner = sink.split_once([':', '.']);
    owner.is_none_or(|(owner, _)| owner == tenant)
}
