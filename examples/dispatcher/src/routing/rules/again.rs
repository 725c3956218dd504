//! Decides where a stored hook goes when it is replayed or resent.

use std::collections::BTreeSet;

use dispatch_api::__private::Denial;
use dispatch_api::Envelope;

use super::decide::{Unread, unserved};
use super::place::targets_of;
use super::view::View;
use crate::model::{Delivery, Outcome, Replay, ReplayCandidate, ReplayKind, SinkId, Target};
use crate::routing::table::lookup::Routes as _;

/// Why a hook cannot be routed again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unroutable {
    /// Its tenant was deleted through the admin API.
    TenantDeleted,
    /// Its tenant is not declared, and may not use the sinks of its source.
    TenantRemoved,
    NoRoute,
    /// Its route has no sink with the given name.
    NoSink,
    Filtered,
}

/// What a replay does with an entry.
#[derive(Debug)]
pub(crate) enum ReplayAction {
    Skip,
    /// Requeues the delivery, which routing then sends to these sinks, or ends if there are none.
    Requeue(Vec<SinkId>),
    /// Gives the hook these deliveries.
    Add(Vec<Target>),
}

impl ReplayAction {
    /// The sinks that will receive the hook.
    pub(crate) fn sinks(&self) -> Vec<&SinkId> {
        match self {
            Self::Skip => Vec::new(),
            Self::Requeue(sinks) => sinks.iter().collect(),
            Self::Add(targets) => targets.iter().map(|target| &target.sink).collect(),
        }
    }
}

impl View {
    pub(crate) fn replay(
        &self,
        replay: &Replay,
        entry: &ReplayCandidate,
    ) -> Result<ReplayAction, Unread> {
        let delivery = &entry.delivery;
        if !self.covers(replay, &delivery.tenant, delivery.key.hook) {
            return Ok(ReplayAction::Skip);
        }

        let only = replay.filter.sink.as_deref();
        let targets = match (&replay.to, replay.kind) {
            (Some(name), _) => {
                let target = self.judge().send_to(name, delivery, &entry.served)?;
                Vec::from_iter(target.filter(|it| !entry.pending.contains(&it.sink)))
            }
            (None, ReplayKind::Filtered) => {
                let targets = self.route_again(read(delivery)?, entry, only);
                targets.unwrap_or_default()
            }
            (None, _) => return self.repeat(replay, entry),
        };

        Ok(match targets.is_empty() {
            true => ReplayAction::Skip,
            false => ReplayAction::Add(targets),
        })
    }

    /// A deleted tenant's hooks take a replay with `to` that was requested after the deletion. If
    /// another tenant has the name, the request must also single them out.
    pub(crate) fn covers(&self, replay: &Replay, tenant: &str, hook: i64) -> bool {
        let life = self.active.life(tenant);
        life.has_hook(hook)
            || replay.to.is_some()
                && life.has_time(replay.cutoff)
                && (self.active.is_vacant(tenant) || life.is_preceded_by(&replay.filter))
    }

    /// Repeats a finished delivery, if the current filters still select its hook.
    fn repeat(&self, replay: &Replay, entry: &ReplayCandidate) -> Result<ReplayAction, Unread> {
        let delivery = &entry.delivery;
        // A delivery to a sink on the route is repeated with the route's own.
        let is_directed =
            delivery.origin.is_directed() && !self.judge().is_on_route(&delivery.sink, delivery);
        if is_directed && replay.filter.sink.is_none() {
            return Ok(ReplayAction::Skip);
        }

        let mut sinks = match self.judge().decide(delivery, Some(&entry.served))? {
            Outcome::Stay | Outcome::Wait => vec![delivery.sink.clone()],
            Outcome::Replace { targets, .. } => targets.into_iter().map(|it| it.sink).collect(),
            Outcome::DeadLetter(_) => Vec::new(),
        };
        if sinks.is_empty() && replay.kind == ReplayKind::Dlq {
            // It leaves the dead letters as filtered, or returns to them with the current reason.
            return Ok(ReplayAction::Requeue(sinks));
        }

        let route = self.routes().resolve(&delivery.source, &delivery.tenant);
        let has_filter = |id| route.member(id).is_some_and(|sink| sink.filter.is_some());
        if is_directed || sinks.iter().any(has_filter) {
            let hook = read(delivery)?;
            sinks.retain(|id| match route.member(id) {
                Some(sink) => !route.source.select(hook, &[sink]).sinks.is_empty(),
                None => !is_directed || self.judge().takes(hook, id),
            });
        }

        Ok(match sinks.is_empty() {
            true => ReplayAction::Skip,
            false => ReplayAction::Requeue(sinks),
        })
    }

    /// The sinks that select a hook now, and that it has not been routed to.
    ///
    /// With `only`, that sink is considered. Otherwise all are if the hook has not been routed to
    /// any, and else the successors of those at which it was filtered out.
    pub(crate) fn route_again(
        &self,
        hook: &Envelope,
        entry: &ReplayCandidate,
        only: Option<&str>,
    ) -> Result<Vec<Target>, Unroutable> {
        let ReplayCandidate {
            delivery,
            filtered_at,
            ..
        } = entry;
        // A sink that an operator chose gets no second copy, but hides the hook from no other.
        let on_route = entry
            .directed
            .iter()
            .filter(|sink| self.judge().is_on_route(sink, delivery));
        let served = Vec::from_iter(entry.served.iter().chain(on_route).cloned());

        let Delivery { source, tenant, .. } = delivery;
        let route = self.routes().resolve(source, tenant);
        if self.active.has_ended(tenant, delivery.key.hook) {
            return Err(Unroutable::TenantDeleted);
        }
        if route.is_suspended() || self.own.resolve(source, tenant).is_suspended() {
            // It is routed once that is possible.
            return match only.is_none() && served.is_empty() {
                true => Ok(vec![Target::routed(SinkId::unrouted())]),
                false => Err(Unroutable::NoSink),
            };
        }
        if route.sinks().is_empty() {
            return Err(Unroutable::NoRoute);
        }
        match self.check_tenant(route, tenant) {
            Ok(()) => {}
            // A hook that has been routed before was admitted then.
            Err(Denial::Undeclared) if !entry.served.iter().any(SinkId::is_unrouted) => {}
            Err(_) => return Err(Unroutable::TenantRemoved),
        }

        let mut sinks = unserved(route, &served);
        if let Some(only) = only {
            let named = route.sinks().iter();
            sinks = Vec::from_iter(named.filter(|sink| &**self.label(&sink.id) == only));
            if sinks.is_empty() {
                return Err(Unroutable::NoSink);
            }
            sinks.retain(|sink| !served.contains(&sink.id));
        } else if entry.served.iter().any(|sink| !entry.added.contains(sink)) {
            if filtered_at.is_empty() {
                return Err(Unroutable::Filtered);
            }
            let lineages = route.lineages();
            let lineages = filtered_at.iter().filter_map(|id| lineages.of(id));
            let successors =
                lineages.flat_map(|lineage| Vec::from_iter(lineage.successors.all().cloned()));
            let successors = BTreeSet::from_iter(successors);
            sinks.retain(|sink| successors.is_empty() || successors.contains(&sink.id));
        }

        let targets = targets_of(route.source, &route.source.select(hook, &sinks));
        match targets.is_empty() {
            true => Err(Unroutable::Filtered),
            false => Ok(targets),
        }
    }
}

fn read(delivery: &Delivery) -> Result<&Envelope, Unread> {
    delivery.envelope.as_ref().ok_or(Unread)
}
