//! Resends and duplicates, and the rules that they share with replays.

use super::choices::Choices;
use super::hook::{Delivery, Hook, Origin, Outcome, State};
use super::route::Sink;
use super::{HookId, Model, Response};
use crate::routing::fault::Result;
use crate::routing::operation::Key;

/// What requeuing does with a finished delivery.
pub(super) struct Repeat {
    /// Its origin from then on.
    pub origin: Origin,
    pub outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Duplicate,
    /// A replay or a resend.
    Operator,
}

impl Model {
    /// A duplicate requeues the dead letters of its original.
    pub(super) fn redeliver(&mut self, id: HookId, choices: &mut Choices) {
        if self.hooks.contains_key(&id) {
            let is_wanted = |it: &Delivery| it.state.is_dead() && !it.is_export();
            self.requeue_all(id, is_wanted, Cause::Duplicate, choices);
            self.update(id, |hook, _| hook.is_live = true);
        }
    }

    /// Repeats a delivery by the hook's route, if it was ever routed to that sink.
    pub(super) fn repeat(&self, hook: &Hook, delivery: &Delivery, choices: &mut Choices) -> Repeat {
        let (place, context) = (&delivery.place, self.context(hook));
        if !delivery.was_routed() {
            return self.follow_name(hook, delivery, choices);
        }
        let outcome = if !place.is_unrouted() {
            let successors = hook.successors(place, context, choices);
            hook.outcome(place, successors, context, choices)
        } else if self.pauses.tenants.contains(hook.tenant)
            && !choices.either("routes a paused tenant's hook")
        {
            Outcome::Stays(Sink::unrouted())
        } else {
            self.admit(hook)
        };
        let origin = Origin::Routed;
        Repeat { origin, outcome }
    }

    /// A delivery outside its route stays with its sink. When that is gone, it goes to the sink that
    /// has the name now and takes the hook, and never follows the route. It is dead-lettered if there
    /// is none, or if it also stands for a delivery on the route.
    pub(super) fn follow_name(
        &self,
        hook: &Hook,
        Delivery { place, origin, .. }: &Delivery,
        choices: &mut Choices,
    ) -> Repeat {
        let name = &*place.name;
        let outcome = match (self.on_route(hook, name), self.config.sinks().remove(name)) {
            (_, Some(sink)) if sink.id == place.sink => Outcome::Stays(sink),
            _ if *origin == Origin::Returned => Outcome::Dead("RouteRemoved"),
            (Some(sink), _) if sink.selects(hook.event) && hook.was_routed() => {
                Outcome::Moves(vec![sink])
            }
            (_, Some(sink)) if self.takes_off_route(hook, name, choices) => Outcome::Directed(sink),
            _ => Outcome::Dead("RouteRemoved"),
        };
        let origin = *origin;
        Repeat { origin, outcome }
    }

    /// Requeues the deliveries at these positions.
    pub(super) fn requeue(
        &mut self,
        id: HookId,
        repeats: Vec<(usize, Repeat)>,
        cause: Cause,
        choices: &mut Choices,
    ) {
        self.update(id, |hook, context| {
            let mut outcomes = Vec::new();
            for (index, Repeat { origin, outcome }) in repeats {
                hook.deliveries[index].origin = origin;
                hook.deliveries[index].is_replayed = cause == Cause::Operator;
                outcomes.push((index, outcome));
            }
            hook.follow(outcomes, context, choices);
        });
    }

    fn requeue_all(
        &mut self,
        id: HookId,
        is_wanted: impl Fn(&Delivery) -> bool,
        cause: Cause,
        choices: &mut Choices,
    ) {
        let hook = &self.hooks[&id];
        let deliveries = hook.deliveries.iter().enumerate();
        let wanted = deliveries.filter(|(_, it)| is_wanted(it));
        let repeats = wanted.map(|(index, it)| (index, self.repeat(hook, it, choices)));
        let repeats = repeats.collect();
        self.requeue(id, repeats, cause, choices);
    }

    pub(super) fn resend(
        &mut self,
        key: Key,
        sink: Option<&str>,
        response: &Response,
        choices: &mut Choices,
    ) -> Result {
        let Some(id) = self.find(key) else {
            return response.expect(&[404]);
        };
        let hook = &self.hooks[&id];
        if self.has_short_retention && hook.is_finished() && response.status == 404 {
            return Ok(());
        }
        if hook.is_ended {
            return response.expect(&[409]);
        }
        // A delivery outside its hook's route is repeated only if the request names its sink.
        let is_meant = |it: &Delivery| sink.map_or(it.was_routed(), |name| it.place.name == name);
        self.note_repeat(id);
        let hook = &self.hooks[&id];
        if hook.deliveries.iter().any(is_meant) {
            let is_wanted = |it: &Delivery| it.state != State::Pending && is_meant(it);
            self.requeue_all(id, is_wanted, Cause::Operator, choices);
            return response.expect(&[200]);
        }
        let mut sinks = self.selecting(hook);
        sinks.retain(|it| sink.is_none_or(|name| it.name == name));
        response.expect(if sinks.is_empty() {
            &[404, 409]
        } else {
            &[200]
        })?;
        self.send(id, &sinks);
        Ok(())
    }

    /// Call this before a replay or resend queues deliveries, which count toward no quota.
    pub(super) fn note_repeat(&mut self, id: HookId) {
        self.update(id, |hook, _| hook.is_live &= !hook.is_finished());
    }

    /// The sinks that would select the hook if it were accepted now.
    pub(super) fn selecting(&self, hook: &Hook) -> Vec<Sink> {
        match self.admit(hook) {
            Outcome::Routes(sinks) => sinks,
            _ => Vec::new(),
        }
    }

    pub(super) fn send(&mut self, id: HookId, sinks: &[Sink]) {
        self.update(id, |hook, context| {
            for sink in sinks {
                hook.send(sink, context);
            }
        });
    }

    pub(super) fn on_route(&self, hook: &Hook, name: &str) -> Option<Sink> {
        let context = self.context(hook);
        let is_routed = !hook.is_ended && context.route.has_source && !context.has_lost_own_sinks();
        context.route.find(name).filter(|_| is_routed).cloned()
    }
}
