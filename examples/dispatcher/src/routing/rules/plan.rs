//! Turns new definitions of routes into a change of the active routes: it gives each sink its id,
//! extends the histories, and lists the backlogs that must move.
//!
//! An *id* identifies a sink at one destination. It is the sink's first name, or `NAME#N` if that
//! name was taken. Deliveries and pauses are stored under the id, while the API and the commands
//! use names.
//!
//! A renamed sink keeps its id, and a sink with a new destination gets a new one. A new sink
//! inherits the id of a former sink with the same destination if it replaces that sink in a route,
//! or if the route once had that sink under the same name. It never inherits an id that another
//! sink has.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use dispatch_api::routes::RouteId;

use crate::model::{Lane, Scope, SinkId, Transfer};
use crate::routing::table::active::Active;
use crate::routing::table::lookup::{
    CATALOG, Lineages, Overlay, Resolved, Routes as _, Table, catalog_id,
};
use crate::routing::table::pairing::Pairing;
use crate::routing::table::route::{Former, Member, Route, may_be_equal};
use crate::routing::table::trial;

/// The most former sinks that a route remembers.
const MAX_FORMERS: usize = 64;

/// New definitions. The ids of their sinks are ignored.
pub(crate) type Wanted = BTreeMap<RouteId, Arc<Route>>;

pub(crate) struct Plan {
    /// The routes that change.
    pub(crate) routes: Table,
    /// The sinks that are new or renamed.
    pub(crate) names: BTreeMap<SinkId, Arc<str>>,
    pub(crate) transfers: BTreeSet<Transfer>,
    /// A backlog that is still moving follows this change too, and one without a successor goes to any
    /// sink that lacks its hooks. These transfers keep the ordered sinks from overtaking it.
    pub(crate) late_transfers: BTreeSet<Transfer>,
}

impl Plan {
    pub(crate) fn new(active: &Active, wanted: &Wanted, revision: i64, now: i64) -> Self {
        let ids = assign_ids(active, wanted);
        let mut plan = Self {
            routes: Table::default(),
            names: BTreeMap::new(),
            transfers: BTreeSet::new(),
            late_transfers: BTreeSet::new(),
        };

        for (id, route) in wanted {
            let old = active.table.get(id);
            let members = route.sinks().iter().map(|sink| {
                let id = &ids[&definition(sink)];
                if active.name(id) != Some(&sink.name) {
                    plan.names.insert(id.clone(), Arc::clone(&sink.name));
                }
                stored_member(sink, id, old, active)
            });
            let new = Route {
                members: members.collect(),
                revision,
                ..Route::clone(route)
            };
            let new = advance(old, new, active.epoch.number + 1, now);
            plan.routes.set(id, Arc::new(new));
        }

        plan.copy_sinks_to_followers(active, wanted, now);

        let (mut transfers, mut late_transfers) = (BTreeSet::new(), BTreeSet::new());
        if wanted.contains_key(&catalog_id()) {
            transfers.extend(plan.transfers_outside_routes(active));
        }
        for id in wanted.keys().filter(|id| **id != catalog_id()) {
            plan.add_transfers(active, id, &mut transfers);
            plan.add_late_transfers(active, id, &mut late_transfers);
        }

        Self {
            transfers,
            late_transfers,
            ..plan
        }
    }

    /// Records the sinks of each changed tenant in the sources that follow it, or begin to.
    fn copy_sinks_to_followers(&mut self, active: &Active, wanted: &Wanted, now: i64) {
        let mut sources = BTreeSet::new();
        for id in wanted.keys() {
            match id {
                RouteId::Source(source) => _ = sources.insert(source),
                RouteId::Tenant(tenant) => sources.extend(active.table.replaceable_sources(tenant)),
            }
        }

        for source in sources {
            let (old, routes) = (active.table.source(source), self.after(active));
            let Some(tenant) = routes.source(source).followed_tenant() else {
                continue;
            };
            let members = match routes.tenant(tenant).sinks() {
                [] => old.members.clone(),
                sinks => sinks.iter().cloned().collect(),
            };
            let new = Route {
                members,
                ..Route::clone(routes.source(source))
            };
            let new = advance(old, new, active.epoch.number + 1, now);
            self.routes
                .set(&RouteId::Source(source.clone()), Arc::new(new));
        }
    }

    /// The active routes after this plan.
    pub(crate) fn after<'a>(&'a self, active: &'a Active) -> Overlay<'a> {
        Overlay {
            base: &active.table,
            changes: &self.routes,
        }
    }

    /// How many routes send hooks to each of the affected sinks afterwards.
    pub(crate) fn routes_to(&self, active: &Active) -> HashMap<SinkId, usize> {
        let mut uses = HashMap::new();
        for id in self.routes.ids().filter(|id| *id != catalog_id()) {
            for (route, change) in [(self.routes.get(&id), 1), (active.table.get(&id), -1)] {
                for sink in route.sinks() {
                    let count = uses
                        .entry(sink.id.clone())
                        .or_insert_with(|| active.routes_to(&sink.id));
                    *count = count.saturating_add_signed(change);
                }
            }
        }
        uses
    }

    /// Each source whose hooks a route affects, with the only tenant that it affects there.
    fn affected<'a>(
        &'a self,
        active: &'a Active,
        id: &'a RouteId,
    ) -> Vec<(&'a str, Option<&'a str>)> {
        match id {
            RouteId::Source(source) => {
                let old = active.table.source(source);
                let route = if old.exists() {
                    old
                } else {
                    self.routes.source(source)
                };
                let mut affected = vec![(&**source, route.source.tenant.as_deref())];

                // Tenants with their own sinks can lose the source, or those sinks' hold on it.
                let reach = |route: &'a Route| {
                    (
                        route.exists(),
                        &route.source.tenant,
                        route.source.keeps_sinks,
                    )
                };
                if old.exists()
                    && old.source.tenant.is_none()
                    && reach(old) != reach(self.routes.source(source))
                {
                    let tenants = active
                        .table
                        .tenants()
                        .filter(|tenant| active.table.tenant(tenant).is_in_use());
                    affected.extend(tenants.map(|tenant| (&**source, Some(&**tenant))));
                }
                affected
            }
            RouteId::Tenant(tenant) => {
                let sources = active.table.replaceable_sources(tenant);
                sources.map(|source| (&**source, Some(&**tenant))).collect()
            }
        }
    }

    fn add_transfers(&self, active: &Active, id: &RouteId, transfers: &mut BTreeSet<Transfer>) {
        let routes = self.after(active);
        for (source, tenant) in self.affected(active, id) {
            let lookup = tenant.unwrap_or_default();
            let after = routes.resolve(source, lookup);
            let lineages = after.lineages();
            for left in active.table.resolve(source, lookup).sinks() {
                if after.member(&left.id).is_none() {
                    let from = Scope {
                        sink: left.id.clone(),
                        tenant: tenant.map(Arc::from),
                    };
                    transfers.extend(transfers_from(&from, after, &lineages));
                }
            }
        }
    }

    /// A sink that no route uses can still have a pause, and the deliveries of a replay with `to`.
    fn transfers_outside_routes(&self, active: &Active) -> Vec<Transfer> {
        let (old, new) = (active.table.source(CATALOG), self.routes.source(CATALOG));
        let pairing = Pairing::of_stored(old.sinks(), new.sinks());
        let left = pairing
            .pairs()
            .filter(|(sink, _)| new.member(&sink.id).is_none() && active.routes_to(&sink.id) == 0);
        let transfers = left.map(|(sink, pair)| Transfer {
            from: Scope::sink(&sink.id),
            successor: pair.map(|pair| pair.id.clone()),
            is_ordered: false,
        });
        transfers.collect()
    }

    fn add_late_transfers(
        &self,
        active: &Active,
        id: &RouteId,
        transfers: &mut BTreeSet<Transfer>,
    ) {
        let routes = self.after(active);
        for (source, tenant) in self.affected(active, id) {
            let lookup = tenant.unwrap_or_default();
            let after = routes.resolve(source, lookup);
            let ordered = after.sinks().iter().filter(|sink| sink.keeps_order);
            if ordered.clone().next().is_none() {
                continue;
            }

            let lineages = after.lineages();
            for former in after.history().filter(|id| after.member(id).is_none()) {
                let successors = lineages.of(former).unwrap_or_default().successors;
                let is_orphan = successors.all().next().is_none();
                let receivers = ordered
                    .clone()
                    .filter(|sink| is_orphan || successors.all().any(|id| *id == sink.id));
                transfers.extend(receivers.map(|sink| Transfer {
                    from: Scope {
                        sink: former.clone(),
                        tenant: tenant.map(Arc::from),
                    },
                    successor: Some(sink.id.clone()),
                    is_ordered: true,
                }));
            }
        }
    }

    /// Holds each new ordered sink until its trial lane is empty. Other trial lanes are emptied as
    /// their deliveries are claimed.
    pub(crate) fn add_trial_transfers(&mut self, active: &Active) {
        let routes = self.after(active);
        let mut transfers = Vec::new();
        for id in self.routes.ids().filter(|id| *id != catalog_id()) {
            let mut affected = self.affected(active, &id);
            if let [(source, None)] = affected[..]
                && !active.table.source(source).exists()
            {
                let tenants = active.table.tenants().chain(self.routes.tenants());
                let tenants = tenants.filter(|tenant| routes.tenant(tenant).is_in_use());
                affected.extend(tenants.map(|tenant| (source, Some(&**tenant))));
            }

            for (source, tenant) in affected {
                let lookup = tenant.unwrap_or_default();
                let before = active.table.resolve(source, lookup);
                let sinks = routes.resolve(source, lookup).sinks();
                for sink in sinks.iter().filter(|sink| sink.keeps_order) {
                    let is_new = before.member(&sink.id).is_none() || before.lacks(lookup);
                    transfers.extend(is_new.then(|| Transfer {
                        from: Scope {
                            sink: trial::lane(source, sinks, sink),
                            tenant: tenant.map(Arc::from),
                        },
                        successor: Some(sink.id.clone()),
                        is_ordered: true,
                    }));
                }
            }
        }
        self.transfers.extend(transfers);
    }
}

/// Extends the holds of [`Plan::add_trial_transfers`] to the lanes that earlier versions have left.
pub(crate) fn transfers_from_earlier_trials(
    transfers: &[Transfer],
    pending: &[Lane],
) -> Vec<Transfer> {
    let mut by_route = HashMap::<_, Vec<&Transfer>>::new();
    for transfer in transfers {
        if let Some(trial) = transfer.from.sink.as_trial() {
            let route = (trial.source, transfer.from.tenant.as_deref());
            by_route.entry(route).or_default().push(transfer);
        }
    }

    let mut added = Vec::new();
    for Lane { sink, tenant } in pending {
        let Some(trial) = sink.as_trial() else {
            continue;
        };
        let of_route = |tenant| by_route.get(&(trial.source, tenant));
        let held = of_route(Some(&**tenant)).or_else(|| of_route(None));
        if let Some(held) = held.filter(|held| held.iter().all(|held| held.from.sink != *sink)) {
            added.extend(held.iter().map(|held| Transfer {
                from: Scope::lane(sink, tenant),
                ..Transfer::clone(held)
            }));
        }
    }
    added
}

/// One transfer for each successor of a sink that has left a route.
fn transfers_from(from: &Scope, after: Resolved<'_>, lineages: &Lineages<'_>) -> Vec<Transfer> {
    let transfer = |successor: Option<&Member>| Transfer {
        from: from.clone(),
        successor: successor.map(|sink| sink.id.clone()),
        is_ordered: successor.is_some_and(|sink| sink.keeps_order),
    };
    let lineage = lineages.of(&from.sink);
    let lineage = lineage.filter(|lineage| !lineage.is_of_tenant || after.tenant.exists());
    let successors = lineage.unwrap_or_default().successors;
    let mut transfers = Vec::from_iter(successors.all().map(|id| transfer(after.member(id))));
    if transfers.is_empty() {
        transfers.push(transfer(None));
    }
    transfers
}

type Definition<'a> = (&'a Arc<str>, Option<&'a Arc<str>>);

fn definition(sink: &Member) -> Definition<'_> {
    (&sink.name, sink.destination.as_ref())
}

/// Gives each wanted sink the id of, in this order: the sink in use with its name and destination;
/// the sink that it renames; the same sink as the route had it earlier; or no other.
fn assign_ids<'a>(active: &Active, wanted: &'a Wanted) -> HashMap<Definition<'a>, SinkId> {
    // The catalog is last, so that the order within a route decides between equal destinations.
    let mut routes = Vec::from_iter(wanted);
    routes.sort_by_key(|(id, _)| **id == catalog_id());
    let all_sinks = || routes.iter().flat_map(|(_, route)| route.sinks());

    let mut ids = HashMap::new();
    for sink in all_sinks() {
        ids.extend(active.find(sink).map(|id| (definition(sink), id.clone())));
    }

    // Another sink can take an id only if this change replaces every route that uses it.
    let mut taken: HashSet<SinkId> = ids.values().cloned().collect();
    let mut released = HashMap::<&SinkId, usize>::new();
    for old in routes
        .iter()
        .flat_map(|(id, _)| active.table.get(id).sinks())
    {
        *released.entry(&old.id).or_default() += 1;
    }
    let mut assign = |sink: &'a Member, id: &SinkId| {
        let is_free = active.uses(id) == released.get(id).copied().unwrap_or(0);
        if is_free && !ids.contains_key(&definition(sink)) && taken.insert(id.clone()) {
            ids.insert(definition(sink), id.clone());
        }
        ids.contains_key(&definition(sink))
    };

    // A renamed sink keeps its id, so that its backlog need not move.
    for (id, route) in &routes {
        let old = &active.table.get(id).members;
        for (old, new) in Pairing::by_definition(old, route.sinks()).pairs() {
            let renamed = new.filter(|new| new.has_destination_of(old));
            if let Some(new) = renamed.and_then(|new| route.named(&new.name)) {
                assign(new, &old.id);
            }
        }
    }

    // A sink that returns to a route gets its former id back.
    for (id, route) in &routes {
        for sink in route.sinks() {
            for former in &active.table.get(id).formers {
                if active.name(&former.id) == Some(&sink.name)
                    && may_be_equal(former.destination.as_ref(), sink.destination.as_ref())
                {
                    assign(sink, &former.id);
                }
            }
        }
    }

    // Any other sink gets the first unused id of `NAME`, `NAME#2`, `NAME#3` and so on.
    for sink in all_sinks() {
        let numbered = (2..).map(|number| SinkId::from_text(format!("{}#{number}", sink.name)));
        for id in std::iter::once(SinkId::first_named(&sink.name)).chain(numbered) {
            if active.name(&id).is_none() && assign(sink, &id) {
                break;
            }
        }
    }
    ids
}

/// A sink that could not be built keeps what the store knows about it.
fn stored_member(sink: &Member, id: &SinkId, old: &Route, active: &Active) -> Member {
    let known = old.member(id).filter(|_| sink.instance.is_none());
    let order = known.unwrap_or(sink);
    Member {
        id: id.clone(),
        destination: sink
            .destination
            .as_ref()
            .or(active.destination(id))
            .cloned(),
        keeps_order: order.keeps_order,
        is_strict: order.is_strict,
        instance: None,
        ..sink.clone()
    }
}

/// Adds the history of `old` to its next definition.
fn advance(old: &Route, mut new: Route, epoch: i64, now: i64) -> Route {
    new.began = if new.exists() && !old.exists() {
        epoch
    } else {
        old.began
    };
    let has_switched = old.is_in_use() != new.is_in_use() || old.since == 0;
    new.since = if has_switched { epoch } else { old.since };
    let has_same_sinks = old
        .members
        .iter()
        .map(|sink| &sink.id)
        .eq(new.members.iter().map(|sink| &sink.id));
    new.changed = if has_same_sinks { old.changed } else { epoch };

    if !new.is_in_use() && new.followed_tenant().is_none() {
        // A filter may quote the data of a tenant that is being erased.
        let last = old.members.iter().map(|member| Member {
            filter: None,
            ..member.clone()
        });
        new.members = last.collect();
        new.formers.clone_from(&old.formers);
        new.used_until = old.is_in_use().then_some(now).or(old.used_until);
        new.source.keeps_sinks = old.source.keeps_sinks || old.followed_tenant().is_some();
        new.source.tenant.clone_from(&old.source.tenant);
        // A replay can still send its hooks through the filter of another sink.
        new.source.event_type.clone_from(&old.source.event_type);
        return new;
    }

    let pairing = Pairing::of_stored(&old.members, &new.members);
    let leaving = old.members.iter().map(|member| Former {
        id: member.id.clone(),
        destination: member.destination.clone(),
        successors: pairing.successors(&member.id),
        left: if old.is_in_use() { epoch } else { old.since },
    });
    let earlier = old.formers.iter().map(|former| Former {
        successors: pairing.follow(&former.successors),
        ..former.clone()
    });
    let formers = leaving.chain(earlier);
    let formers = formers.filter(|former| new.member(&former.id).is_none());
    new.formers = formers.take(MAX_FORMERS).collect();
    new
}
