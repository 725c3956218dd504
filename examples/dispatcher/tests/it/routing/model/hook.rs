//! One hook's deliveries, and how they follow its route.

use std::collections::BTreeSet;

use super::HookId;
use super::choices::Choices;
use super::replays::ReplayId;
use super::route::{Place, Route, Sink, SinkId, Successors, with_id};
use crate::routing::operation::{Event, Key, Name, Scope, Tenant, Url};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Pending,
    Delivered,
    /// With the error code, if routing decides it.
    Dead(Option<&'static str>),
    Discarded,
}

/// Who chose the sink of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Routed,
    /// A replay chose a sink outside the route, or any sink for a hook that was routed to none.
    Directed,
    /// A replay chose a sink to which the hook was once routed.
    Returned,
}

/// A hook has at most one at each sink.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub place: Place,
    pub origin: Origin,
    pub state: State,
    /// The hooks that must arrive first. `None` once strict order no longer covers the delivery.
    pub behind: Option<BTreeSet<HookId>>,
    /// It had succeeded before it was requeued.
    pub was_delivered: bool,
    /// A replay or a resend has queued it, or the delivery that moved here.
    pub is_replayed: bool,
    /// The replays that have yet to repeat it.
    pub listed_by: BTreeSet<ReplayId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hook {
    pub key: Key,
    pub tenant: Tenant,
    pub source: Name,
    pub event: Event,
    /// The position in [`Route::lists`] at its acceptance.
    pub(super) first_list: usize,
    /// Its tenant was deleted through the API.
    pub is_ended: bool,
    /// The URLs that may have seen a request for it.
    pub attempted: BTreeSet<Url>,
    pub reroutes: Reroutes,
    pub(super) deliveries: Vec<Delivery>,
    /// The sinks whose filters rejected it when it was accepted.
    pub(super) skipped: Vec<SinkId>,
    /// The places at which routing ended a delivery as filtered.
    pub(super) filtered_at: Vec<Place>,
    /// The replays that have yet to give it new deliveries.
    pub(super) listed_by: BTreeSet<ReplayId>,
    /// Some of its deliveries may count toward the quota, because no replay has queued them.
    pub(super) is_live: bool,
}

/// The entries that the hook's `reroutes` must have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reroutes {
    pub moved: usize,
    pub filtered: usize,
    /// The rules allow further entries.
    pub is_lower_bound: bool,
}

/// A hook's route, with the facts about its tenant that routing needs.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub route: &'a Route,
    /// The source's own route.
    pub of_source: &'a Route,
    /// The tenant was removed from the file.
    pub is_tenant_removed: bool,
}

/// Where a pending or requeued delivery goes.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    /// At its sink, under any name.
    Stays(Sink),
    /// At another sink with the same URL, whatever the filter of that.
    Continues(Sink),
    Moves(Vec<Sink>),
    /// An enqueued hook gets its first sinks.
    Routes(Vec<Sink>),
    /// To a sink that has taken the name of the one that a replay chose.
    Directed(Sink),
    Filtered,
    /// No sink took the place of its sink.
    Orphaned,
    /// An orphan moves to these sinks, which lack the hook.
    Adopted(Vec<Sink>),
    Dead(&'static str),
}

impl State {
    pub(super) fn is_dead(self) -> bool {
        matches!(self, Self::Dead(_))
    }
}

impl Outcome {
    /// The sinks at which the delivery is afterwards.
    pub(super) fn sinks(&self) -> &[Sink] {
        match self {
            Self::Stays(sink) | Self::Continues(sink) | Self::Directed(sink) => {
                std::slice::from_ref(sink)
            }
            Self::Moves(sinks) | Self::Adopted(sinks) | Self::Routes(sinks) => sinks,
            Self::Filtered | Self::Orphaned | Self::Dead(_) => &[],
        }
    }
}

impl Reroutes {
    pub(crate) fn count(self) -> usize {
        self.moved + self.filtered
    }
}

impl Delivery {
    pub(super) fn pending(place: Place, behind: Option<BTreeSet<HookId>>) -> Self {
        Self {
            place,
            origin: Origin::Routed,
            state: State::Pending,
            behind,
            was_delivered: false,
            is_replayed: false,
            listed_by: BTreeSet::new(),
        }
    }

    fn replayed(place: Place) -> Self {
        Self {
            is_replayed: true,
            ..Self::pending(place, None)
        }
    }

    /// This delivery at another place.
    fn moved(&self, sink: &Sink, context: Context<'_>) -> Self {
        let behind = self.behind.clone().filter(|_| sink.is_ordered);
        Self {
            is_replayed: self.is_replayed,
            ..Self::pending(context.route.place(sink), behind).after(self)
        }
    }

    /// The same delivery, when it is requeued in place of `earlier`.
    fn after(self, earlier: &Self) -> Self {
        Self {
            was_delivered: self.was_delivered || earlier.has_succeeded(),
            ..self
        }
    }

    fn has_succeeded(&self) -> bool {
        self.was_delivered || self.state == State::Delivered
    }

    /// Whether only a replay that names its sink repeats it. A failed export of a hook that its route
    /// has delivered is no dead letter of that route.
    pub(super) fn is_export(&self) -> bool {
        match self.origin {
            Origin::Routed => false,
            Origin::Directed => true,
            Origin::Returned => self.state.is_dead() && self.was_delivered,
        }
    }

    pub(super) fn was_routed(&self) -> bool {
        self.origin != Origin::Directed
    }

    /// Whether a scope that selects its hook also selects this delivery.
    pub(super) fn is_in(&self, scope: &Scope) -> bool {
        !matches!(scope, Scope::Sink(name) if *name != self.place.name)
    }
}

impl Context<'_> {
    pub(super) fn readings(&self, place: &Place) -> Vec<Successors> {
        self.route.successors(place, self.of_source)
    }

    /// Whether the hooks of a removed tenant must be kept from the shared sinks.
    pub(super) fn has_lost_own_sinks(&self) -> bool {
        self.is_tenant_removed && self.route.lists.iter().any(|list| list.is_own)
    }
}

impl Hook {
    pub(crate) fn states(&self) -> impl Iterator<Item = (&str, State)> {
        let deliveries = self.deliveries.iter();
        deliveries.map(|delivery| (&*delivery.place.name, delivery.state))
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.has(|state| state == State::Pending)
    }

    /// Whether retention may delete it once it is old enough.
    pub(crate) fn is_finished(&self) -> bool {
        !self.is_pending() && !self.has(State::is_dead)
    }

    pub(super) fn has(&self, is_wanted: impl Fn(State) -> bool) -> bool {
        self.states().any(|(_, state)| is_wanted(state))
    }

    pub(super) fn was_routed(&self) -> bool {
        self.deliveries.iter().any(Delivery::was_routed)
    }

    /// Whether its dedupe key expires with it.
    pub(super) fn frees_key(&self) -> bool {
        self.is_finished() && (!self.was_routed() || self.has(|it| it == State::Discarded))
    }

    /// Whether a replay of filtered hooks examines it.
    pub(super) fn may_be_filtered(&self, scope: &Scope) -> bool {
        let has_entry = !self.filtered_at.is_empty();
        !self.was_routed() || has_entry || matches!(scope, Scope::Sink(_))
    }

    pub(super) fn pending_mut(&mut self) -> impl Iterator<Item = &mut Delivery> {
        let deliveries = self.deliveries.iter_mut();
        deliveries.filter(|delivery| delivery.state == State::Pending)
    }

    fn question(&self, subject: &str, place: &Place) -> String {
        format!("{subject}: {}/{} {place:?}", self.tenant, self.source)
    }

    pub(super) fn successors(
        &self,
        place: &Place,
        context: Context<'_>,
        choices: &mut Choices,
    ) -> Successors {
        choices.pick(self.question("successors", place), context.readings(place))
    }

    /// Applies the rules of a route change to a delivery at `place`.
    pub(super) fn outcome(
        &self,
        place: &Place,
        successors: Successors,
        context: Context<'_>,
        choices: &mut Choices,
    ) -> Outcome {
        let route = context.route;
        if !route.has_source {
            let blames_tenant = context.is_tenant_removed
                && choices.either(self.question("both are removed", place));
            return Outcome::Dead(match blames_tenant {
                true => "TenantRemoved",
                false => "NoRoute",
            });
        }
        if let Some(sink) = with_id(route.sinks(), place.sink) {
            return Outcome::Stays(sink.clone());
        }
        // A shared sink that was also the tenant's own counts as that for the hooks of that time.
        let mut own = route.history(true).into_iter();
        if context.is_tenant_removed
            && own.any(|sinks| with_id(sinks, place.sink).is_some())
            && route.lists[self.first_list..].iter().any(|it| it.is_own)
        {
            return Outcome::Dead("TenantRemoved");
        }
        let is_orphaned = successors.all().next().is_none();
        let mut joined = successors.joined;
        joined.retain(|sink| sink.selects(self.event));
        match successors.paired {
            Some(sink) if sink.url == place.url => Outcome::Continues(sink),
            Some(sink) if sink.selects(self.event) => Outcome::Moves(vec![sink]),
            _ if is_orphaned => Outcome::Orphaned,
            _ if joined.is_empty() => Outcome::Filtered,
            _ => Outcome::Moves(joined),
        }
    }

    /// Carries out the outcomes of the deliveries at these positions, all at once.
    pub(super) fn follow(
        &mut self,
        mut outcomes: Vec<(usize, Outcome)>,
        context: Context<'_>,
        choices: &mut Choices,
    ) {
        let before = self.clone();
        let mut positions = 0..;
        self.deliveries.retain(|_| {
            let position = positions.next();
            !outcomes.iter().any(|(index, _)| Some(*index) == position)
        });
        // A move merges with the deliveries that stay, not the other way round.
        outcomes.sort_by_key(|(_, outcome)| !matches!(outcome, Outcome::Stays(_)));
        for (index, outcome) in outcomes {
            let mut delivery = before.deliveries[index].clone();
            if delivery.state != State::Pending {
                delivery.behind = None;
                self.reroutes.is_lower_bound = true;
            }
            let outcome = match outcome {
                Outcome::Orphaned => self.adopt(&before, &delivery.place, context, choices),
                outcome => outcome,
            };
            match outcome {
                Outcome::Stays(sink) => {
                    let mut stayed = delivery.moved(&sink, context);
                    if delivery.origin != Origin::Routed {
                        (stayed.origin, stayed.place) = (delivery.origin, delivery.place);
                    }
                    self.deliveries.push(stayed);
                }
                Outcome::Continues(sink) => {
                    self.reroutes.moved += 1;
                    self.merge(&sink, &delivery, context);
                }
                Outcome::Moves(sinks) | Outcome::Adopted(sinks) => {
                    self.reroutes.moved += 1;
                    for sink in sinks {
                        self.merge(&sink, &delivery, context);
                    }
                }
                Outcome::Routes(sinks) => self.route(&sinks, &delivery, context),
                Outcome::Directed(sink) => {
                    self.reroutes.moved += 1;
                    self.send_off_route(&sink).was_delivered |= delivery.has_succeeded();
                }
                Outcome::Filtered => {
                    self.reroutes.filtered += 1;
                    self.filtered_at.push(delivery.place);
                }
                Outcome::Dead(code) => {
                    self.deliveries.push(Delivery {
                        state: State::Dead(Some(code)),
                        origin: delivery.origin,
                        ..Delivery::pending(delivery.place.clone(), None).after(&delivery)
                    });
                }
                Outcome::Orphaned => unreachable!("`adopt` decides where an orphan goes"),
            }
        }
    }

    /// An orphaned delivery goes to the sinks that select the hook and have no delivery of it.
    pub(super) fn adopt(
        &self,
        before: &Self,
        orphan: &Place,
        context: Context<'_>,
        choices: &mut Choices,
    ) -> Outcome {
        let mut others = before.clone();
        others.deliveries.retain(|other| other.place != *orphan);
        let mut sinks = others.unserved(context.route.sinks(), context, choices);
        // Another orphan of this hook has just moved there.
        let is_taken = |sink: &Sink| {
            self.deliveries
                .iter()
                .any(|it| it.place.sink == sink.id && it.was_routed())
        };
        if sinks.iter().any(is_taken) && choices.either(self.question("second orphan", orphan)) {
            sinks.retain(|sink| !is_taken(sink));
        }
        match sinks.is_empty() {
            true => Outcome::Dead("RouteRemoved"),
            false => Outcome::Adopted(sinks),
        }
    }

    /// Those of `sinks` that select the hook, and to which it was not routed, nor to a predecessor.
    pub(super) fn unserved<'a>(
        &self,
        sinks: impl IntoIterator<Item = &'a Sink>,
        context: Context<'_>,
        choices: &mut Choices,
    ) -> Vec<Sink> {
        let mut serves = |place: &Place, sink: &Sink| {
            let readings = context.readings(place);
            let is_paired = |reading: &Successors| reading.paired.as_ref() == Some(sink);
            let mut successors = readings.iter().flat_map(Successors::all);
            readings.iter().all(is_paired)
                || successors.any(|it| it == sink)
                    && choices.either(self.question(&format!("serves {}", sink.name), place))
        };
        let mut sinks: Vec<_> = sinks.into_iter().cloned().collect();
        sinks.retain(|sink| {
            let mut routed = self.deliveries.iter().filter(|it| it.was_routed());
            sink.selects(self.event) && !routed.any(|it| serves(&it.place, sink))
        });
        sinks
    }

    pub(super) fn delivery_at(&self, sink: &Sink) -> Option<usize> {
        let mut deliveries = self.deliveries.iter();
        deliveries.position(|delivery| delivery.place.sink == sink.id)
    }

    /// Moves a delivery to `sink`. It merges with a pending or delivered one, and requeues any other.
    pub(super) fn merge(&mut self, sink: &Sink, moved: &Delivery, context: Context<'_>) {
        let delivery = moved.moved(sink, context);
        let Some(index) = self.delivery_at(sink) else {
            return self.deliveries.push(delivery);
        };
        let existing = &mut self.deliveries[index];
        // A delivery outside the route becomes the hook's own, and is no substitute for a replay.
        let is_adopted = !existing.was_routed();
        let is_repeated = existing.state == State::Delivered && is_adopted && moved.is_replayed;
        if is_repeated || !matches!(existing.state, State::Pending | State::Delivered) {
            *existing = delivery.after(existing);
        } else if is_adopted {
            (existing.place, existing.origin) = (delivery.place, delivery.origin);
        }
        existing.behind = None;
        existing.was_delivered |= moved.has_succeeded();
    }

    /// Makes the hook pending at a sink of its route, whatever became of it there before.
    pub(super) fn send(&mut self, sink: &Sink, context: Context<'_>) {
        let delivery = Delivery::replayed(context.route.place(sink));
        match self.delivery_at(sink) {
            Some(index) => self.deliveries[index] = delivery.after(&self.deliveries[index]),
            None => self.deliveries.push(delivery),
        }
    }

    /// Makes the hook pending at a sink that a replay chose, without routing it there.
    pub(super) fn send_off_route(&mut self, sink: &Sink) -> &mut Delivery {
        let mut delivery = Delivery {
            origin: Origin::Directed,
            ..Delivery::replayed(Route::default().place(sink))
        };
        if let Some(index) = self.delivery_at(sink) {
            let earlier = self.deliveries.remove(index);
            delivery = delivery.after(&earlier);
            if earlier.was_routed() {
                (delivery.origin, delivery.place) = (Origin::Returned, earlier.place);
            }
        }
        self.deliveries.push(delivery);
        self.deliveries.last_mut().unwrap()
    }
}
