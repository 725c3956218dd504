//! The reference model: the rules of `docs/guarantees.md`, without any code of the service.
//!
//! After each step the model is settled: a delivery is pending only if it is paused or its URL
//! responds with 503. Where the rules allow several outcomes, [`Choices`] yields a model for each,
//! and the driver keeps those that match the service.

mod changes;
mod choices;
mod config;
mod hook;
mod requeue;
mod route;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::choices::Choices;
use self::config::Config;
use self::hook::{Context, Delivery};
pub(crate) use self::hook::{Hook, Reroutes, State};
use self::route::Route;
use crate::routing::fault::{Kind, Result};
use crate::routing::operation::{
    API_SOURCE, Batch, Behaviour, File, Key, Name, Operation, Scope, Tenant, URLS, Url,
};

/// Numbers the requests of a sequence that carry a hook. It is part of the body.
pub(crate) type HookId = usize;

/// The tenant under which a source's own route is kept.
const SHARED: Tenant = "";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pauses {
    pub sinks: BTreeSet<String>,
    pub tenants: BTreeSet<String>,
}

/// The service's response to an operation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Response {
    /// 200 stands for every success, and 400 also for a failed reload.
    pub status: u16,
    /// For each hook of a batch, the number in its body and the hook that the receipt names.
    pub receipts: Vec<(HookId, HookId)>,
    /// The pauses afterwards. The rules bound how a route change passes them on.
    pub pauses: Pauses,
}

/// A request that must succeed in the current step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Arrival {
    pub hook: HookId,
    pub url: Url,
    pub sink: String,
    /// The hooks that strict order puts first. `None` if it does not cover this request.
    pub behind: Option<BTreeSet<HookId>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Model {
    pub hooks: BTreeMap<HookId, Hook>,
    pub arrivals: Vec<Arrival>,
    pub pauses: Pauses,
    /// The names of sinks that were paused and not resumed, including removed ones.
    paused_names: BTreeSet<String>,
    has_short_retention: bool,
    config: Config,
    routes: BTreeMap<(Tenant, Name), Route>,
    keys: BTreeMap<(Tenant, Name, Key), HookId>,
    behaviours: [Behaviour; URLS.len()],
}

impl Response {
    fn expect(&self, allowed: &[u16]) -> Result {
        if allowed.contains(&self.status) {
            return Ok(());
        }
        let text = format!("the status is {}, expected {allowed:?}", self.status);
        Err(Kind::Response.fault(text))
    }
}

impl Pauses {
    fn holds(&self, tenant: Tenant, sink: &str) -> bool {
        self.tenants.contains(tenant) || self.sinks.contains(sink)
    }
}

impl Model {
    pub(crate) fn new(file: &File, has_short_retention: bool) -> Self {
        let mut model = Self {
            has_short_retention,
            ..Self::default()
        };
        model.config.file = file.clone();
        model.advance_routes();
        model
    }

    /// Whether the rules say what the operation does now, and that it completes. The driver skips
    /// any other.
    pub(crate) fn is_specified(&self, operation: &Operation) -> bool {
        match operation {
            Operation::Post(batch) => self.is_batch_specified(batch),
            // A hook without a route is retried for five minutes, and that of a paused tenant may
            // be routed at any time until it is resumed.
            Operation::Enqueue(batch) => {
                self.config.accepts(batch.tenant, batch.source)
                    && !self.pauses.tenants.contains(batch.tenant)
                    && self.is_batch_specified(batch)
            }
            Operation::Reload(file) => self.is_file_specified(file, false),
            Operation::Restart(file) | Operation::Crash(file) => self.is_file_specified(file, true),
            Operation::PauseSink(sink) | Operation::ResumeSink(sink) => {
                self.config.sinks().contains_key(sink)
            }
            Operation::Probe(sink) => self.is_probe_specified(sink),
            Operation::Abandon(scope) => self.is_scope_specified(scope, |it| it == State::Pending),
            Operation::Discard(scope) => self.is_scope_specified(scope, State::is_dead),
            Operation::Resend(key, sink) => self.is_resend_specified(*key, sink.as_deref()),
            Operation::Replay(replay, scope) => self.is_replay_specified(replay, scope),
            Operation::Age => self.has_short_retention,
            Operation::Respond(..)
            | Operation::Write(..)
            | Operation::DryRun(..)
            | Operation::PauseTenant(_)
            | Operation::ResumeTenant(_) => true,
        }
    }

    /// Applies an operation and settles. Fails if the response contradicts the rules.
    pub(crate) fn apply(
        &mut self,
        operation: &Operation,
        response: &Response,
        choices: &mut Choices,
    ) -> Result {
        self.arrivals.clear();
        match operation {
            Operation::Post(batch) | Operation::Enqueue(batch) => {
                self.accept(batch, response, choices)?;
            }
            Operation::Respond(url, behaviour) => self.behaviours[url.0] = *behaviour,
            Operation::Write(tenant, write) => self.write(tenant, write, response, choices)?,
            Operation::DryRun(..) => response.expect(&[200, 400, 404, 409])?,
            Operation::Reload(file) | Operation::Restart(file) | Operation::Crash(file) => {
                self.load(file, response, choices)?;
            }
            Operation::PauseSink(sink) => {
                response.expect(&[200])?;
                self.pauses.sinks.insert(sink.clone());
                self.paused_names.insert(sink.clone());
            }
            Operation::ResumeSink(sink) => {
                response.expect(&[200])?;
                self.pauses.sinks.remove(sink);
                self.paused_names.remove(sink);
            }
            Operation::PauseTenant(tenant) => self.pause_tenant(tenant, true, response)?,
            Operation::ResumeTenant(tenant) => self.pause_tenant(tenant, false, response)?,
            Operation::Probe(sink) => {
                response.expect(&[200])?;
                self.probe(sink, choices);
            }
            Operation::Abandon(scope) => {
                response.expect(&[200])?;
                self.end(scope, |it| it == State::Pending, State::Dead(None));
            }
            Operation::Discard(scope) => {
                response.expect(&[200])?;
                self.end(scope, State::is_dead, State::Discarded);
            }
            Operation::Resend(key, sink) => {
                self.resend(*key, sink.as_deref(), response, choices)?;
            }
            Operation::Replay(replay, scope) => self.replay(replay, scope, response, choices)?,
            Operation::Age => {}
        }
        // A sink that no route uses may lose its pause at any time.
        let mut sinks = self.pauses.sinks.clone();
        sinks.retain(|sink| response.pauses.sinks.contains(sink) || self.is_on_a_route(sink));
        self.pauses.sinks = sinks;
        if self.pauses != response.pauses {
            let text = format!("found {:?}, expected {:?}", response.pauses, self.pauses);
            return Err(Kind::Pause.fault(text));
        }
        for (hook, index) in self.unpaused() {
            if !self.is_blocked(hook, index) {
                self.attempt(hook, index);
            }
        }
        Ok(())
    }

    pub(crate) fn has_sink(&self, name: &str) -> bool {
        self.config.sinks().contains_key(name)
    }

    pub(crate) fn is_ordered(&self, name: &str) -> bool {
        let sinks = self.config.sinks();
        sinks.get(name).is_some_and(|sink| sink.is_ordered)
    }

    /// The latest hook with this key that is still stored.
    pub(crate) fn find(&self, key: Key) -> Option<HookId> {
        let mut hooks = self.hooks.iter();
        hooks.rfind(|(_, hook)| hook.key == key).map(|(id, _)| *id)
    }

    /// The number of each hook's deliveries that are being retried at this URL.
    pub(crate) fn retrying(&self, url: Url) -> BTreeMap<HookId, usize> {
        let mut counts = BTreeMap::new();
        for (id, index) in self.unpaused() {
            if self.hooks[&id].deliveries[index].place.url == url {
                *counts.entry(id).or_default() += 1;
            }
        }
        counts
    }

    /// Records that retention deleted a hook. Its dedupe key outlives it, unless it was discarded.
    pub(crate) fn expire(&mut self, id: HookId) {
        let hook = self.hooks.remove(&id);
        if hook.is_some_and(|hook| hook.has(|state| state == State::Discarded)) {
            self.keys.retain(|_, holder| *holder != id);
        }
    }

    fn is_on_a_route(&self, sink: &str) -> bool {
        let mut routes = self.routes.values();
        routes.any(|route| route.has_source && route.find(sink).is_some())
    }

    fn context(&self, hook: &Hook) -> Context<'_> {
        Context {
            route: &self.routes[&(hook.tenant, hook.source)],
            shared: self.routes.get(&(SHARED, hook.source)),
            is_tenant_removed: hook.source != API_SOURCE && !self.config.has_tenant(hook.tenant),
        }
    }

    /// Changes a hook with its route at hand.
    fn update(&mut self, id: HookId, change: impl FnOnce(&mut Hook, Context<'_>)) {
        let mut hook = self.hooks[&id].clone();
        let context = self.context(&hook);
        change(&mut hook, context);
        self.hooks.insert(id, hook);
    }

    fn is_batch_specified(&self, batch: &Batch) -> bool {
        let keys = batch.hooks.iter();
        let originals =
            keys.filter_map(|(key, _)| self.keys.get(&(batch.tenant, batch.source, *key)));
        originals.filter_map(|id| self.hooks.get(id)).all(|hook| {
            // Timing decides whether such a hook has taken its key with it.
            let may_lose_key = self.has_short_retention
                && hook.is_finished()
                && hook.has(|state| state == State::Discarded);
            // A requeued delivery stays at its former sink until that and its tenant are resumed.
            let route = self.context(hook).route;
            let may_stay_behind = self.may_wait_for_pause(hook)
                && hook.deliveries.iter().any(|Delivery { place, state, .. }| {
                    !matches!(state, State::Pending | State::Delivered)
                        && (place.list + 1 < route.lists.len() || !route.has_source)
                });
            !may_lose_key
                && !may_stay_behind
                && !self.has_off_route(hook, |state| state != State::Delivered)
        })
    }

    fn accept(&mut self, batch: &Batch, response: &Response, choices: &mut Choices) -> Result {
        let Batch { tenant, source, .. } = *batch;
        if !self.config.accepts(tenant, source) {
            return response.expect(&[404]);
        }
        response.expect(&[200])?;
        for (&(key, event), &(id, named)) in batch.hooks.iter().zip(&response.receipts) {
            let original = *self.keys.entry((tenant, source, key)).or_insert(id);
            if named != original {
                return Err(match original == id {
                    true => Kind::Lost.fault(format!("#{key} was dropped as a duplicate")),
                    false => Kind::Duplicated.fault(format!("#{key} was not deduplicated")),
                });
            }
            if original != id {
                self.redeliver(original, choices);
                continue;
            }
            let route = &self.routes[&(tenant, source)];
            let sinks = route.sinks().iter().filter(|sink| sink.selects(event));
            let deliveries = sinks.map(|sink| Delivery {
                place: route.place(sink),
                state: State::Pending,
                behind: sink.is_ordered.then(|| self.queue(batch, &sink.name)),
            });
            let skipped = route.sinks().iter().filter(|sink| !sink.selects(event));
            let hook = Hook {
                key,
                tenant,
                source,
                event,
                is_ended: false,
                attempted: BTreeSet::new(),
                reroutes: Reroutes::default(),
                deliveries: deliveries.collect(),
                skipped: skipped.map(|sink| sink.id).collect(),
                filtered_at: Vec::new(),
                directed: BTreeSet::new(),
            };
            self.hooks.insert(id, hook);
        }
        Ok(())
    }

    /// The hooks with the ordering key of this batch that are pending at a sink.
    fn queue(&self, batch: &Batch, sink: &str) -> BTreeSet<HookId> {
        let queued = self.hooks.iter().filter(|(_, hook)| {
            (hook.tenant, hook.source) == (batch.tenant, batch.source)
                && hook.states().any(|it| it == (sink, State::Pending))
        });
        queued.map(|(id, _)| *id).collect()
    }

    fn pause_tenant(&mut self, tenant: Tenant, is_paused: bool, response: &Response) -> Result {
        let is_known = self.config.has_tenant(tenant) || self.pauses.tenants.contains(tenant);
        response.expect(if is_known { &[200] } else { &[200, 404] })?;
        if is_paused && response.status == 200 {
            self.pauses.tenants.insert(tenant.to_owned());
        } else {
            self.pauses.tenants.remove(tenant);
        }
        Ok(())
    }

    /// The hook and position of every pending delivery.
    fn pending(&self) -> impl Iterator<Item = (HookId, usize, &Hook, &str)> {
        self.hooks.iter().flat_map(|(id, hook)| {
            let states = hook.states().enumerate();
            let pending = states.filter(|(_, (_, state))| *state == State::Pending);
            pending.map(move |(index, (sink, _))| (*id, index, hook, sink))
        })
    }

    fn unpaused(&self) -> Vec<(HookId, usize)> {
        let pending = self.pending();
        let unpaused = pending.filter(|(.., hook, sink)| !self.pauses.holds(hook.tenant, sink));
        unpaused.map(|(id, index, ..)| (id, index)).collect()
    }

    /// A probe passes a pause, so the driver must be able to wait for its outcome.
    fn is_probe_specified(&self, name: &str) -> bool {
        let Some(sink) = self.config.sinks().remove(name) else {
            return false;
        };
        let mut backlog = self.pending().filter(|(.., sink)| *sink == name).peekable();
        let has_backlog = backlog.peek().is_some();
        let is_conclusive = has_backlog && self.behaviours[sink.url.0] != Behaviour::Unavailable;
        backlog.all(|(.., hook, _)| !self.pauses.tenants.contains(hook.tenant))
            && (is_conclusive || !self.pauses.sinks.contains(name))
    }

    fn probe(&mut self, name: &str, choices: &mut Choices) {
        let backlog = self.pending().filter(|(.., sink)| *sink == name);
        let backlog: Vec<_> = backlog.map(|(id, index, ..)| (id, index)).collect();
        if !backlog.is_empty() {
            let (hook, index) = choices.pick("probed".to_owned(), backlog);
            self.attempt(hook, index);
        }
    }

    /// Whether a delivery waits for an earlier hook that its destination singles out.
    fn is_blocked(&self, id: HookId, index: usize) -> bool {
        let Delivery { place, behind, .. } = &self.hooks[&id].deliveries[index];
        let mut ahead = self.pending().filter(|(.., sink)| *sink == place.name);
        matches!(self.behaviours[place.url.0], Behaviour::UnavailableFor(_))
            && ahead.any(|(other, ..)| behind.as_ref().is_some_and(|it| it.contains(&other)))
    }

    fn attempt(&mut self, id: HookId, index: usize) {
        let hook = self.hooks.get_mut(&id).unwrap();
        let delivery = &mut hook.deliveries[index];
        let url = delivery.place.url;
        hook.attempted.insert(url);
        match self.behaviours[url.0].status(hook.event) {
            503 => {}
            400 => delivery.state = State::Dead(None),
            _ => {
                delivery.state = State::Delivered;
                self.arrivals.push(Arrival {
                    hook: id,
                    url,
                    sink: delivery.place.name.clone(),
                    behind: delivery.behind.take(),
                });
            }
        }
    }

    /// Gives the deliveries in a scope and in some states another state.
    fn end(&mut self, scope: &Scope, is_wanted: impl Fn(State) -> bool, state: State) {
        for id in self.select(scope) {
            for delivery in &mut self.hooks.get_mut(&id).unwrap().deliveries {
                if is_wanted(delivery.state) && delivery.is_in(scope) {
                    delivery.state = state;
                }
            }
        }
    }

    fn select(&self, scope: &Scope) -> Vec<HookId> {
        let hooks = self.hooks.iter().filter(|(id, hook)| match *scope {
            Scope::All | Scope::Sink(_) => true,
            Scope::Tenant(tenant) => hook.tenant == tenant,
            Scope::Source(source) => hook.source == source,
            Scope::Event(event) => hook.event == event,
            Scope::Hook(key) => self.find(key) == Some(**id),
        });
        hooks.map(|(id, _)| *id).collect()
    }

    /// A scope must name a hook that exists, and a sink whose deliveries are unambiguous.
    fn is_scope_specified(&self, scope: &Scope, is_wanted: impl Fn(State) -> bool) -> bool {
        match scope {
            Scope::Hook(key) => self.find(*key).is_some(),
            Scope::Sink(name) => {
                let mut hooks = self.hooks.values();
                hooks.all(|hook| self.is_name_unambiguous(hook, name, &is_wanted))
            }
            _ => true,
        }
    }

    /// Whether a name means the same deliveries as their former name and as a current one.
    fn is_name_unambiguous(
        &self,
        hook: &Hook,
        name: &str,
        is_wanted: impl Fn(State) -> bool,
    ) -> bool {
        let mut deliveries = hook.deliveries.iter().filter(|it| is_wanted(it.state));
        deliveries.all(|Delivery { place, .. }| {
            if hook.is_ended || place.sink.is_none() {
                let url = self.config.sinks().get(name).map(|sink| sink.url);
                return place.name != name && url != Some(place.url);
            }
            let context = self.context(hook);
            match context.route.find(name) {
                Some(sink) if place.sink == Some(sink.id) => place.name == name,
                _ => place.name != name && !context.may_lead_to(place, name),
            }
        })
    }
}
