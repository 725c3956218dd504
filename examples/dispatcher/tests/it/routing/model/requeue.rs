//! Replays, resends and redeliveries.

use super::choices::Choices;
use super::hook::{Delivery, Hook, Outcome, State};
use super::route::{Place, Sink};
use super::{HookId, Model, Response};
use crate::routing::fault::Result;
use crate::routing::operation::{Behaviour, Key, Replay, Scope, Tenant};

impl Model {
    /// A duplicate requeues the dead letters of its original, including discarded ones.
    pub(super) fn redeliver(&mut self, id: HookId, choices: &mut Choices) {
        if self.hooks.contains_key(&id) {
            let is_wanted = |it: &Delivery| it.state.is_dead() || it.state == State::Discarded;
            self.requeue(id, is_wanted, false, choices);
        }
    }

    /// With `may_skip`, a delivery that no successor takes may also stay as it is.
    fn requeue(
        &mut self,
        id: HookId,
        is_wanted: impl Fn(&Delivery) -> bool,
        may_skip: bool,
        choices: &mut Choices,
    ) {
        self.update(id, |hook, context| {
            let mut outcomes = Vec::new();
            let deliveries = hook.deliveries.iter().enumerate();
            for (index, Delivery { place, .. }) in deliveries.filter(|(_, it)| is_wanted(it)) {
                let successors = hook.successors(place, context, choices);
                let outcome = hook.outcome(place, successors, context, choices);
                let is_taken = matches!(outcome, Outcome::Stays(_) | Outcome::Moves(_));
                // Whether an orphan finds a sink depends on the hook's other deliveries.
                let places = Vec::from_iter(hook.deliveries.iter().map(|it| &it.place));
                let question = format!("skips {outcome:?} {:?} {places:?}", hook.event);
                if is_taken || !may_skip || !choices.either(question) {
                    outcomes.push((index, outcome));
                }
            }
            hook.follow(outcomes, context, choices);
        });
    }

    /// Whether a delivery in one of these states might not follow its route if it were requeued.
    /// One that an operator directed stays with its sink, so it must end there at once.
    pub(super) fn has_off_route(&self, hook: &Hook, is_wanted: impl Fn(State) -> bool) -> bool {
        let ends_at_once = |place: &Place| {
            let sink = self.on_route(hook, &place.name);
            sink.is_some_and(|sink| place.sink == Some(sink.id))
                && self.is_target_specified(hook, &place.name)
        };
        let mut deliveries = hook.deliveries.iter().filter(|it| is_wanted(it.state));
        deliveries.any(|Delivery { place, .. }| {
            let is_free = |id| hook.directed.contains(&id) && !ends_at_once(place);
            place.sink.is_none_or(is_free)
        })
    }

    pub(super) fn is_resend_specified(&self, key: Key, sink: Option<&str>) -> bool {
        self.find(key).is_some_and(|id| {
            let hook = &self.hooks[&id];
            hook.is_ended
                || !self.has_off_route(hook, |_| true)
                    && sink.is_none_or(|name| self.is_name_unambiguous(hook, name, |_| true))
        })
    }

    pub(super) fn resend(
        &mut self,
        key: Key,
        sink: Option<&str>,
        response: &Response,
        choices: &mut Choices,
    ) -> Result {
        let id = self.find(key).expect("the resend is specified");
        let hook = &self.hooks[&id];
        if self.has_short_retention && hook.is_finished() && response.status == 404 {
            return Ok(());
        }
        if hook.is_ended {
            return response.expect(&[409]);
        }
        let is_named = |name: &str| sink.is_none_or(|sink| sink == name);
        if hook.states().any(|(name, _)| is_named(name)) {
            let is_wanted = |it: &Delivery| it.state != State::Pending && is_named(&it.place.name);
            self.requeue(id, is_wanted, false, choices);
            return response.expect(&[200]);
        }
        let mut sinks = self.selecting(hook, choices);
        sinks.retain(|sink| is_named(&sink.name));
        response.expect(if sinks.is_empty() {
            &[404, 409]
        } else {
            &[200]
        })?;
        self.send(id, &sinks, choices);
        Ok(())
    }

    /// The sinks that would select the hook if it were accepted now.
    fn selecting(&self, hook: &Hook, choices: &mut Choices) -> Vec<Sink> {
        let context = self.context(hook);
        let is_withheld = context.has_lost_own_sinks()
            || context.is_tenant_removed && choices.either("withholds a removed tenant's hooks");
        let mut sinks = context.route.sinks().to_vec();
        sinks.retain(|sink| context.route.has_source && !is_withheld && sink.selects(hook.event));
        sinks
    }

    fn send(&mut self, id: HookId, sinks: &[Sink], choices: &mut Choices) {
        self.update(id, |hook, context| {
            for sink in sinks {
                hook.send(sink, context, choices);
            }
        });
    }

    /// A replay waits for paused sinks and tenants. The rules also do not say how a delivery
    /// outside its hook's route follows changes.
    pub(super) fn is_replay_specified(&self, replay: &Replay, scope: &Scope) -> bool {
        let is_wanted = |state: State| match replay {
            Replay::DeadLetters => state.is_dead(),
            Replay::Delivered => state == State::Delivered,
            Replay::Filtered | Replay::To(_) => true,
        };
        let is_hook_specified = |hook: &Hook| match replay {
            Replay::To(name) => self.is_target_specified(hook, name),
            Replay::DeadLetters | Replay::Delivered if !hook.has(is_wanted) => true,
            Replay::Filtered if !hook.may_be_filtered(scope) => true,
            _ => {
                !self.may_wait_for_pause(hook)
                    && (hook.is_ended || !self.has_off_route(hook, is_wanted))
            }
        };
        let mut hooks = self.select(scope).into_iter().map(|id| &self.hooks[&id]);
        self.is_scope_specified(scope, is_wanted) && hooks.all(is_hook_specified)
    }

    pub(super) fn may_wait_for_pause(&self, hook: &Hook) -> bool {
        let sinks = self.context(hook).route.sinks().iter().map(|it| &*it.name);
        let mut names = sinks.chain(hook.states().map(|(name, _)| name));
        self.pauses.tenants.contains(hook.tenant) || names.any(|it| self.paused_names.contains(it))
    }

    /// A delivery to a named sink does not follow changes like a backlog, so it must end at once.
    fn is_target_specified(&self, hook: &Hook, name: &str) -> bool {
        let Some(sink) = self.config.sinks().remove(name) else {
            return true;
        };
        let would_stay_pending = self.behaviours[sink.url.0] == Behaviour::Unavailable;
        !takes_tenant(name, hook.tenant)
            || !self.pauses.holds(hook.tenant, name) && !would_stay_pending
    }

    fn on_route(&self, hook: &Hook, name: &str) -> Option<Sink> {
        let context = self.context(hook);
        let is_routed = !hook.is_ended && context.route.has_source && !context.is_tenant_removed;
        context.route.find(name).filter(|_| is_routed).cloned()
    }

    pub(super) fn replay(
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
        for id in self.select(scope) {
            match replay {
                Replay::To(name) => self.replay_to(id, name, choices),
                _ if self.hooks[&id].is_ended => {}
                Replay::DeadLetters => {
                    let is_wanted = |it: &Delivery| it.state.is_dead() && it.is_in(scope);
                    self.requeue(id, is_wanted, false, choices);
                }
                Replay::Delivered => {
                    let is_wanted = |it: &Delivery| it.state == State::Delivered && it.is_in(scope);
                    self.requeue(id, is_wanted, true, choices);
                }
                Replay::Filtered => self.replay_filtered(id, scope, choices),
            }
        }
        Ok(())
    }

    fn replay_filtered(&mut self, id: HookId, scope: &Scope, choices: &mut Choices) {
        let hook = &self.hooks[&id];
        if !hook.may_be_filtered(scope) {
            return;
        }
        let context = self.context(hook);
        let mut sinks = self.selecting(hook, choices);
        if let Scope::Sink(name) = scope {
            sinks.retain(|sink| sink.name == *name);
        }
        if !hook.deliveries.is_empty() {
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
        let sinks = hook.unserved(&sinks, context, choices);
        self.send(id, &sinks, choices);
    }

    fn replay_to(&mut self, id: HookId, name: &str, choices: &mut Choices) {
        let hook = &self.hooks[&id];
        if !takes_tenant(name, hook.tenant) || hook.states().any(|it| it == (name, State::Pending))
        {
            return;
        }
        if let Some(sink) = self.on_route(hook, name) {
            if sink.selects(hook.event) {
                self.update(id, |hook, _| _ = hook.directed.insert(sink.id));
                self.send(id, &[sink], choices);
            }
            return;
        }
        // The filter of the tenant's own sink always applies. A sink of the file may apply one that it
        // has on another route, and may belong to another tenant.
        let mut is_rejected = false;
        for (tenant, sink) in self.config.places(name) {
            let is_foreign = tenant.is_some_and(|tenant| tenant != hook.tenant);
            is_rejected |= is_foreign || !sink.selects(hook.event);
        }
        let Hook {
            tenant,
            source,
            event,
            is_ended,
            ..
        } = hook;
        let question = format!("filters {tenant}/{source} {event:?} {is_ended}");
        if !is_rejected || !name.starts_with(hook.tenant) && choices.either(question) {
            let sink = &self.config.sinks()[name];
            self.update(id, |hook, _| hook.send_off_route(sink, choices));
        }
    }
}

/// A sink of the file takes every tenant's hooks, and a tenant's sink only its own.
fn takes_tenant(sink: &str, tenant: Tenant) -> bool {
    let owner = sink.split_once([':', '.']);
    owner.is_none_or(|(owner, _)| owner == tenant)
}
