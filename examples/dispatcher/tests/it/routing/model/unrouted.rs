//! Enqueued hooks, which wait in a lane of their own until they have a route. No sequence lasts
//! until one expires.

use super::choices::Choices;
use super::hook::{Context, Delivery, Hook, Outcome, State};
use super::route::{Place, Sink, SinkId};
use super::{HookId, Model};
use crate::routing::operation::{Filter, URLS, Url};

pub(crate) const UNROUTED: &str = "(unrouted)";
const UNROUTED_ID: SinkId = SinkId::MAX;

impl Sink {
    /// No destination has its URL.
    pub(super) fn unrouted() -> Self {
        Self {
            id: UNROUTED_ID,
            name: UNROUTED.to_owned(),
            url: Url(URLS.len()),
            is_ordered: false,
            filter: Filter::All,
        }
    }
}

impl Place {
    pub(super) fn is_unrouted(&self) -> bool {
        self.sink == UNROUTED_ID
    }
}

impl Hook {
    pub(super) fn is_unrouted(&self) -> bool {
        self.deliveries.iter().any(|it| it.place.is_unrouted())
    }

    /// Gives an enqueued hook the sinks that have selected it.
    pub(super) fn route(&mut self, sinks: &[Sink], unrouted: &Delivery, context: Context<'_>) {
        let skipped = context
            .route
            .sinks()
            .iter()
            .filter(|it| !sinks.contains(it));
        self.skipped = skipped.map(|sink| sink.id).collect();
        for sink in sinks {
            self.merge(sink, unrouted, context);
        }
    }
}

impl Model {
    /// An enqueued hook is routed only while a request would be accepted.
    pub(super) fn admit(&self, hook: &Hook) -> Outcome {
        let context = self.context(hook);
        if !self.config.accepts(hook.tenant, hook.source) {
            return Outcome::Stays(Sink::unrouted());
        }
        let mut sinks = context.route.sinks().to_vec();
        sinks.retain(|sink| sink.selects(hook.event));
        Outcome::Routes(sinks)
    }

    /// The hook of a paused tenant is routed when that is resumed.
    pub(super) fn route_enqueued(&mut self, choices: &mut Choices) {
        let waiting = self.pending().filter(|(.., hook, sink)| {
            *sink == UNROUTED && !self.pauses.tenants.contains(hook.tenant)
        });
        for (id, index) in Vec::from_iter(waiting.map(|(id, index, ..)| (id, index))) {
            let outcome @ Outcome::Routes(_) = self.admit(&self.hooks[&id]) else {
                continue;
            };
            let others = &self.hooks[&id].deliveries;
            let keeps_place = others.len() == 1 && others[0].behind.is_some();
            self.update(id, |hook, context| {
                hook.follow(vec![(index, outcome)], context, choices);
            });
            if keeps_place {
                self.enter_queues(id);
            }
        }
    }

    /// Puts a new hook behind the earlier ones at its ordered sinks.
    pub(super) fn enter_queues(&mut self, id: HookId) {
        let mut hook = self.hooks[&id].clone();
        let key = (hook.tenant, hook.source);
        for delivery in &mut hook.deliveries {
            let sink = &*delivery.place.name;
            let earlier = self.hooks.range(..id).filter(|(_, other)| {
                (other.tenant, other.source) == key
                    && other.states().any(|it| it == (sink, State::Pending))
            });
            let has_order = self.is_ordered(sink) || delivery.place.is_unrouted();
            delivery.behind = has_order.then(|| earlier.map(|(id, _)| *id).collect());
        }
        self.hooks.insert(id, hook);
    }
}
