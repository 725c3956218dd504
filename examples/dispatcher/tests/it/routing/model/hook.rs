//! One hook's deliveries, and how they follow its route.

use std::collections::BTreeSet;

use super::HookId;
use super::choices::Choices;
use super::names::LastName;
use super::replays::ReplayId;
use super::route::{List, Place, Route, Sink, SinkId, Successors};
use crate::routing::operation::{Event, Key, Name, Scope, Tenant, Url};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Pending,
    Delivered,
    /// With the error code, if routing decides it.
    Dead(Option<&'static str>),
    Discarded,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub place: Place,
    pub last_name: LastName,
    pub state: State,
    /// The hooks that must arrive first. `None` once strict order no longer covers the delivery.
    pub behind: Option<BTreeSet<HookId>>,
    /// It had succeeded before it was requeued.
    pub was_delivered: bool,
    /// A replay or a resend has queued it, or the delivery that moved here.
    pub is_replayed: bool,
    /// The place on its route that it had before a replay sent it to a named sink.
    pub returns_to: Option<Place>,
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
    pub shared: Option<&'a Route>,
    /// The tenant was removed from the file.
    pub is_tenant_removed: bool,
}

/// Where a pending or requeued delivery goes.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    /// Its sink has the same URL, under any name.
    Stays(Sink),
    Moves(Vec<Sink>),
    /// An enqueued hook gets its first sinks.
    Routes(Vec<Sink>),
    /// To a sink that has taken the name of the one that a replay chose.
    Directed(Sink),
    Filtered,
    /// No sink took the place of its sink.
    Orphaned,
    Dead(&'static str),
}

impl State {
    pub(super) fn is_dead(self) -> bool {
        matches!(self, Self::Dead(_))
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
            last_name: LastName::new(&place.name, place.url),
            place,
            state: State::Pending,
            behind,
            was_delivered: false,
            is_replayed: false,
            returns_to: None,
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
        self.place.sink.is_none()
            && (self.returns_to.is_none() || self.state.is_dead() && self.was_delivered)
    }

    /// Its place on the hook's route, unless a replay sent it elsewhere.
    pub(super) fn routed_place(&self) -> Option<&Place> {
        let own = Some(&self.place).filter(|place| place.sink.is_some());
        own.or(self.returns_to.as_ref())
    }

    /// Whether a scope that selects its hook also selects this delivery.
    pub(super) fn is_in(&self, scope: &Scope, choices: &mut Choices) -> bool {
        match scope {
            Scope::Sink(name) => self.last_name.is(name, choices),
            _ => true,
        }
    }
}

impl Context<'_> {
    pub(super) fn readings(&self, place: &Place) -> Vec<Successors> {
        self.route.successors(place, self.shared)
    }

    pub(super) fn may_lead_to(&self, place: &Place, name: &str) -> bool {
        let readings = self.readings(place);
        let mut successors = readings.iter().flat_map(Successors::all);
        successors.any(|sink| sink.name == name)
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
        self.deliveries.iter().any(|it| it.routed_place().is_some())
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
        let since = &route.lists[place.list..];
        // A shared sink that was also its own counts as that for the hooks of that time.
        let is_own_url =
            |list: &List| list.is_own && list.sinks.iter().any(|it| it.url == place.url);
        let was_own = route.lists.iter().any(is_own_url)
            && route.lists[self.first_list..]
                .iter()
                .any(|list| list.is_own);
        if context.is_tenant_removed && (was_own || since.iter().any(|list| list.is_own)) {
            // A sink of the file can be both the tenant's own and a shared one, also after a rename.
            let mut shared = route.sinks().iter();
            let is_shared = shared.any(|sink| sink.name == place.name || sink.url == place.url);
            let is_only_own = since[0].is_own && !is_shared;
            if is_only_own || choices.either(self.question("is its own sink", place)) {
                return Outcome::Dead("TenantRemoved");
            }
        }
        let is_orphaned = successors.all().next().is_none();
        let mut joined = successors.joined;
        joined.retain(|sink| sink.selects(self.event));
        match successors.paired {
            Some(sink) if sink.url == place.url => Outcome::Stays(sink),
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
        outcomes.sort_by_key(|(index, outcome)| {
            let place = &before.deliveries[*index].place;
            !matches!(outcome, Outcome::Stays(sink) if place.sink == Some(sink.id))
        });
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
            // A sink with another name may also be one at which the hook has a finished delivery,
            // or one outside its route.
            let mut is_same_sink = |sink: &Sink| {
                let place = &delivery.place;
                let may_merge = |it: &Delivery| {
                    it.place.url == sink.url
                        && (it.state != State::Pending || it.place.sink.is_none())
                };
                // Two deliveries that reach one sink merge, however they came to it.
                let is_there =
                    |it: &Delivery| it.state == State::Pending && it.place.sink == Some(sink.id);
                place.sink == Some(sink.id)
                    && !self.deliveries.iter().any(is_there)
                    && (place.name == sink.name
                        || !self.deliveries.iter().any(may_merge)
                        || choices.either(self.question("is renamed", place)))
            };
            match outcome {
                Outcome::Stays(sink) if is_same_sink(&sink) => {
                    self.deliveries.push(delivery.moved(&sink, context));
                }
                Outcome::Stays(sink) => self.merge(&sink, &delivery, context, choices),
                Outcome::Moves(sinks) => {
                    self.reroutes.moved += 1;
                    for sink in sinks {
                        self.merge(&sink, &delivery, context, choices);
                    }
                }
                Outcome::Routes(sinks) => self.route(&sinks, &delivery, context, choices),
                Outcome::Directed(sink) => {
                    self.reroutes.moved += usize::from(sink.url != delivery.place.url);
                    self.send_off_route(&sink, choices);
                    self.deliveries.last_mut().unwrap().was_delivered |= delivery.has_succeeded();
                }
                Outcome::Filtered => {
                    self.reroutes.filtered += 1;
                    self.filtered_at.push(delivery.place);
                }
                Outcome::Dead(code) => {
                    self.deliveries.push(Delivery {
                        state: State::Dead(Some(code)),
                        last_name: delivery.last_name.clone(),
                        returns_to: delivery.returns_to.clone(),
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
        let is_taken = |sink: &Sink| self.delivery_at(sink).is_some();
        if sinks.iter().any(is_taken) && choices.either(self.question("second orphan", orphan)) {
            sinks.retain(|sink| !is_taken(sink));
        }
        match sinks.is_empty() {
            true => Outcome::Dead("RouteRemoved"),
            false => Outcome::Moves(sinks),
        }
    }

    /// Those of `sinks` that select the hook, and have no delivery of it, nor had a predecessor.
    pub(super) fn unserved<'a>(
        &self,
        sinks: impl IntoIterator<Item = &'a Sink>,
        context: Context<'_>,
        choices: &mut Choices,
    ) -> Vec<Sink> {
        let mut serves = |place: &Place, sink: &Sink| {
            let readings = context.readings(place);
            let is_paired = |reading: &Successors| reading.paired.as_ref() == Some(sink);
            if place.sink.is_some() && readings.iter().all(is_paired) {
                return true;
            }
            let is_related = place.name == sink.name || context.may_lead_to(place, &sink.name);
            is_related && choices.either(self.question(&format!("serves {}", sink.name), place))
        };
        let mut sinks: Vec<_> = sinks.into_iter().cloned().collect();
        sinks.retain(|sink| {
            sink.selects(self.event) && !self.deliveries.iter().any(|it| serves(&it.place, sink))
        });
        sinks
    }

    fn delivery_at(&self, sink: &Sink) -> Option<usize> {
        let mut deliveries = self.deliveries.iter();
        deliveries.rposition(|delivery| delivery.place.sink == Some(sink.id))
    }

    /// The delivery that counts as this sink's own: the rules are open on whether a sink that took
    /// over a URL is the same as an earlier sink with that URL.
    fn same_delivery(
        &self,
        sink: &Sink,
        context: Context<'_>,
        choices: &mut Choices,
    ) -> Option<usize> {
        let is_certain = |index: &usize| {
            let name = &self.deliveries[*index].place.name;
            *name == sink.name
                || name.starts_with(self.tenant) && sink.name.starts_with(self.tenant)
        };
        self.delivery_at(sink).filter(is_certain).or_else(|| {
            self.deliveries.iter().position(|Delivery { place, .. }| {
                let mut current = context.route.sinks().iter().filter(|it| it.id != sink.id);
                let is_other_sink = current.any(|other| place.sink == Some(other.id))
                    && !context.route.has_switched_since(place);
                place.url == sink.url
                    && (!is_other_sink || place.name == sink.name)
                    && choices.either(self.question(&format!("is {}", sink.name), place))
            })
        })
    }

    /// Moves a delivery to `sink`. It merges with a pending or delivered one, and requeues any other.
    pub(super) fn merge(
        &mut self,
        sink: &Sink,
        moved: &Delivery,
        context: Context<'_>,
        choices: &mut Choices,
    ) {
        let delivery = moved.moved(sink, context);
        let Some(index) = self.same_delivery(sink, context, choices) else {
            return self.deliveries.push(delivery);
        };
        let existing = &mut self.deliveries[index];
        // A delivery outside the route becomes the hook's own, and is no substitute for a replay.
        let is_adopted = existing.routed_place().is_none();
        let is_repeated = existing.state == State::Delivered && is_adopted && moved.is_replayed;
        if is_repeated || !matches!(existing.state, State::Pending | State::Delivered) {
            *existing = delivery.after(existing);
        } else if is_adopted {
            (existing.place, existing.last_name) = (delivery.place, delivery.last_name);
        }
        existing.behind = None;
        existing.was_delivered |= moved.has_succeeded();
    }

    /// Makes the hook pending at a sink of its route, whatever became of it there before.
    pub(super) fn send(&mut self, sink: &Sink, context: Context<'_>, choices: &mut Choices) {
        let delivery = Delivery::replayed(context.route.place(sink));
        match self.same_delivery(sink, context, choices) {
            Some(index) => self.deliveries[index] = delivery.after(&self.deliveries[index]),
            None => self.deliveries.push(delivery),
        }
    }

    /// Makes the hook pending at a sink that a replay chose, without routing it there.
    pub(super) fn send_off_route(&mut self, sink: &Sink, choices: &mut Choices) {
        let place = Place {
            sink: None,
            name: sink.name.clone(),
            url: sink.url,
            list: 0,
            renamed: None,
        };
        let question = self.question("replaces", &place);
        let same = self.deliveries.iter().position(
            |Delivery {
                 place: old, state, ..
             }| {
                let may_be_same = *state != State::Pending && old.url == sink.url;
                let is_same =
                    old.sink.is_none() && (old.label(), old.url) == (&*sink.name, sink.url);
                is_same || may_be_same && choices.either(format!("{question} {old:?}"))
            },
        );
        let mut delivery = Delivery::replayed(place);
        if let Some(earlier) = same.map(|index| self.deliveries.remove(index)) {
            delivery = delivery.after(&earlier);
            delivery.returns_to = earlier.routed_place().cloned();
        }
        self.deliveries.push(delivery);
    }
}
