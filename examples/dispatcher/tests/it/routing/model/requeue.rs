//! Resends and duplicates, and the rules that they share with replays.

use super::choices::Choices;
use super::hook::{Delivery, Hook, Outcome, State};
use super::route::{Place, Sink};
use super::{HookId, Model, Response};
use crate::routing::fault::Result;
use crate::routing::operation::Key;

/// What requeuing does with a finished delivery.
pub(super) enum Repeat {
    /// It leaves this place by the rules of a route change.
    Routed(Place, Outcome),
    /// It goes again to the sink outside its route that a request has named.
    Named(Sink),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Duplicate,
    /// A replay or a resend.
    Operator,
}

impl Model {
    /// A duplicate requeues the dead letters of its original, including discarded ones.
    pub(super) fn redeliver(&mut self, id: HookId, choices: &mut Choices) {
        if self.hooks.contains_key(&id) {
            let is_wanted = |_, it: &Delivery| {
                (it.state.is_dead() || it.state == State::Discarded) && !it.is_export()
            };
            self.requeue_all(id, is_wanted, None, Cause::Duplicate, choices);
            self.update(id, |hook, _| hook.is_live = true);
        }
    }

    /// A delivery outside its hook's route is repeated only if the request names its sink.
    pub(super) fn repeat(
        &self,
        hook: &Hook,
        delivery: &Delivery,
        name: Option<&str>,
        choices: &mut Choices,
    ) -> Option<Repeat> {
        let context = self.context(hook);
        let Some(place) = delivery.routed_place() else {
            return Some(self.follow_name(hook, delivery, name?, choices));
        };
        if place.is_unrouted() {
            let question = "routes a paused tenant's hook";
            let is_held = self.pauses.tenants.contains(hook.tenant) && !choices.either(question);
            let outcome = match is_held {
                true => Outcome::Stays(Sink::unrouted()),
                false => self.admit(hook),
            };
            return Some(Repeat::Routed(place.clone(), outcome));
        }
        let successors = hook.successors(place, context, choices);
        let outcome = hook.outcome(place, successors, context, choices);
        Some(Repeat::Routed(place.clone(), outcome))
    }

    /// A delivery outside its route stays with its sink, whose last name is `name`. When that is gone,
    /// it goes to the sink that has the name now and takes the hook, and never follows the route. It is
    /// dead-lettered if there is none, or if it also stands for a delivery on the route.
    pub(super) fn follow_name(
        &self,
        hook: &Hook,
        delivery: &Delivery,
        name: &str,
        choices: &mut Choices,
    ) -> Repeat {
        let place = &delivery.place;
        let namesake = self.config.sinks().remove(name);
        if let Some(sink) = namesake.clone().filter(|sink| sink.url == place.url) {
            return Repeat::Named(sink);
        }
        let outcome = match (self.on_route(hook, name), namesake) {
            _ if delivery.returns_to.is_some() => Outcome::Dead("RouteRemoved"),
            (Some(sink), _) if sink.selects(hook.event) && hook.was_routed() => {
                Outcome::Moves(vec![sink])
            }
            (_, Some(sink)) if self.takes_off_route(hook, name, choices) => Outcome::Directed(sink),
            _ => Outcome::Dead("RouteRemoved"),
        };
        Repeat::Routed(place.clone(), outcome)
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
            let (mut outcomes, mut named) = (Vec::new(), Vec::new());
            for (index, repeat) in repeats {
                match repeat {
                    Repeat::Routed(place, outcome) => {
                        hook.deliveries[index].place = place;
                        hook.deliveries[index].is_replayed = cause == Cause::Operator;
                        outcomes.push((index, outcome));
                    }
                    Repeat::Named(sink) => named.push(sink),
                }
            }
            hook.follow(outcomes, context, choices);
            named
                .iter()
                .for_each(|sink| hook.send_off_route(sink, choices));
        });
    }

    fn requeue_all(
        &mut self,
        id: HookId,
        is_wanted: impl Fn(usize, &Delivery) -> bool,
        name: Option<&str>,
        cause: Cause,
        choices: &mut Choices,
    ) {
        let hook = &self.hooks[&id];
        let deliveries = hook.deliveries.iter().enumerate();
        let wanted = deliveries.filter(|(index, it)| is_wanted(*index, it));
        let repeats =
            wanted.filter_map(|(index, it)| Some((index, self.repeat(hook, it, name, choices)?)));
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
        let is_meant = |it: &Delivery| match sink {
            Some(name) => it.last_name.is(name, choices),
            None => it.routed_place().is_some(),
        };
        let is_meant = Vec::from_iter(hook.deliveries.iter().map(is_meant));
        self.note_repeat(id);
        let hook = &self.hooks[&id];
        if is_meant.contains(&true) {
            let is_wanted =
                |index: usize, it: &Delivery| it.state != State::Pending && is_meant[index];
            self.requeue_all(id, is_wanted, sink, Cause::Operator, choices);
            return response.expect(&[200]);
        }
        let mut sinks = self.selecting(hook, choices);
        sinks.retain(|it| sink.is_none_or(|name| it.name == name));
        response.expect(if sinks.is_empty() {
            &[404, 409]
        } else {
            &[200]
        })?;
        self.send(id, &sinks, choices);
        Ok(())
    }

    /// Call this before a replay or resend queues deliveries, which count toward no quota.
    pub(super) fn note_repeat(&mut self, id: HookId) {
        self.update(id, |hook, _| hook.is_live &= !hook.is_finished());
    }

    /// The sinks that would select the hook if it were accepted now.
    pub(super) fn selecting(&self, hook: &Hook, choices: &mut Choices) -> Vec<Sink> {
        let context = self.context(hook);
        let is_withheld = context.has_lost_own_sinks()
            || context.is_tenant_removed && choices.either("withholds a removed tenant's hooks");
        let mut sinks = context.route.sinks().to_vec();
        sinks.retain(|sink| context.route.has_source && !is_withheld && sink.selects(hook.event));
        sinks
    }

    pub(super) fn send(&mut self, id: HookId, sinks: &[Sink], choices: &mut Choices) {
        self.update(id, |hook, context| {
            for sink in sinks {
                hook.send(sink, context, choices);
            }
        });
    }

    pub(super) fn may_wait_for_pause(&self, hook: &Hook) -> bool {
        let sinks = self.context(hook).route.sinks().iter().map(|it| &*it.name);
        let mut names = sinks.chain(hook.states().map(|(name, _)| name));
        self.pauses.tenants.contains(hook.tenant) || names.any(|it| self.paused_names.contains(it))
    }

    pub(super) fn on_route(&self, hook: &Hook, name: &str) -> Option<Sink> {
        let context = self.context(hook);
        let is_routed = !hook.is_ended && context.route.has_source && !context.has_lost_own_sinks();
        context.route.find(name).filter(|_| is_routed).cloned()
    }
}
