//! A set of routes, and the lookup of a hook's route in it.

use std::cell::OnceCell;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, LazyLock};

use dispatch_api::__private::{Denial, Membership, check_shared};
use dispatch_api::routes::RouteId;

use super::pairing::Pairing;
use super::route::{Member, Route, State, Successors};
use crate::model::SinkId;
use crate::tenant::TenantKey;

/// The id of a source that accepts no hooks, and lists every sink of the file. It gives an id to
/// the sinks that no route uses, and shows which were renamed.
pub(crate) const CATALOG: &str = "(all sinks)";

pub(crate) fn catalog_id() -> RouteId {
    RouteId::Source(CATALOG.to_owned())
}

static ABSENT: LazyLock<Arc<Route>> = LazyLock::new(Arc::default);

#[derive(Debug, Default)]
pub(crate) struct Table {
    sources: HashMap<String, Arc<Route>>,
    tenants: HashMap<String, Arc<Route>>,
    /// The sources whose sinks a tenant's own sinks replace, by their only tenant.
    replaceable: HashMap<Option<String>, BTreeSet<String>>,
}

/// Routes by id. One that was never set is `Removed`.
pub(crate) trait Routes {
    fn source(&self, id: &str) -> &Arc<Route>;

    fn tenant(&self, id: &str) -> &Arc<Route>;

    fn get(&self, id: &RouteId) -> &Arc<Route> {
        match id {
            RouteId::Source(id) => self.source(id),
            RouteId::Tenant(id) => self.tenant(id),
        }
    }

    /// The routes of a hook. Its tenant is empty if it has none.
    fn resolve(&self, source: &str, tenant: &str) -> Resolved<'_> {
        let source = self.source(source);
        let only_tenant = source.source.tenant.as_deref();
        Resolved {
            source,
            tenant: if source.source.keeps_sinks {
                &ABSENT
            } else {
                self.tenant(source.followed_tenant().unwrap_or(tenant))
            },
            is_served: source.exists()
                && (tenant.is_empty() || only_tenant.is_none_or(|only| only == tenant)),
        }
    }
}

impl Routes for Table {
    fn source(&self, id: &str) -> &Arc<Route> {
        self.sources.get(id).unwrap_or(&ABSENT)
    }

    fn tenant(&self, id: &str) -> &Arc<Route> {
        self.tenants.get(id).unwrap_or(&ABSENT)
    }
}

impl Table {
    /// Returns the previous route.
    pub(crate) fn set(&mut self, id: &RouteId, route: Arc<Route>) -> Arc<Route> {
        let previous = Arc::clone(self.get(id));
        let (routes, name) = match id {
            RouteId::Source(name) => {
                if let Some(ids) = self.replaceable.get_mut(&previous.source.tenant) {
                    ids.remove(name);
                }
                if route.exists() && !route.source.keeps_sinks {
                    let ids = self.replaceable.entry(route.source.tenant.clone());
                    ids.or_default().insert(name.clone());
                }
                (&mut self.sources, name)
            }
            RouteId::Tenant(name) => (&mut self.tenants, name),
        };
        routes.insert(name.clone(), route);
        previous
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = RouteId> {
        let sources = self.sources.keys().cloned().map(RouteId::Source);
        sources.chain(self.tenants.keys().cloned().map(RouteId::Tenant))
    }

    pub(crate) fn tenants(&self) -> impl Iterator<Item = &String> {
        self.tenants.keys()
    }

    /// The current and removed sources that only this tenant has. Examines all sources.
    pub(crate) fn sources_of(&self, tenant: &str) -> impl Iterator<Item = &Arc<Route>> {
        let sources = self.sources.values();
        sources.filter(move |route| route.source.tenant.as_deref() == Some(tenant))
    }

    /// The ids of the sources whose sinks this tenant's own sinks replace.
    pub(crate) fn replaceable_sources(&self, tenant: &str) -> impl Iterator<Item = &String> {
        let owners = [None, Some(tenant.to_owned())].into_iter();
        owners
            .filter_map(|owner| self.replaceable.get(&owner))
            .flatten()
    }
}

/// A table with changes that are not applied to it.
pub(crate) struct Overlay<'a> {
    pub(crate) base: &'a Table,
    pub(crate) changes: &'a Table,
}

impl Routes for Overlay<'_> {
    fn source(&self, id: &str) -> &Arc<Route> {
        let changed = self.changes.sources.get(id);
        changed.unwrap_or_else(|| self.base.source(id))
    }

    fn tenant(&self, id: &str) -> &Arc<Route> {
        let changed = self.changes.tenants.get(id);
        changed.unwrap_or_else(|| self.base.tenant(id))
    }
}

/// The source and the tenant of a hook.
#[derive(Clone, Copy)]
pub(crate) struct Resolved<'a> {
    pub(crate) source: &'a Route,
    /// Absent if the source keeps its sinks.
    pub(crate) tenant: &'a Route,
    is_served: bool,
}

/// What became of a sink that a hook's route had.
#[derive(Default)]
pub(crate) struct Lineage {
    pub(crate) destination: Option<Arc<str>>,
    /// Among the current sinks of the route.
    pub(crate) successors: Successors,
    /// It was one of the tenant's own sinks.
    pub(crate) is_of_tenant: bool,
}

impl<'a> Resolved<'a> {
    /// The route whose sinks receive the hook.
    pub(crate) fn route(self) -> Option<&'a Route> {
        let route = if self.tenant.is_in_use() {
            self.tenant
        } else {
            self.source
        };
        self.is_served.then_some(route)
    }

    pub(crate) fn sinks(self) -> &'a [Member] {
        self.route().map_or(&[], |route| &route.members)
    }

    pub(crate) fn member(self, id: &SinkId) -> Option<&'a Member> {
        self.route()?.member(id)
    }

    /// Whether the admin API has set its sinks.
    pub(crate) fn is_managed(self) -> bool {
        self.route().is_some_and(|route| route.is_managed)
    }

    pub(crate) fn is_suspended(self) -> bool {
        self.is_served && [self.source.state, self.tenant.state].contains(&State::Suspended)
    }

    fn follows_tenant(self) -> bool {
        self.source.followed_tenant().is_some()
    }

    /// Whether the source follows a tenant that has no sinks. Its hooks then wait at the last ones.
    pub(crate) fn awaits_sinks(self) -> bool {
        self.is_served && self.follows_tenant() && !self.tenant.is_in_use()
    }

    /// Whether `self`, the stored routes, have a working version of a node's suspended ones.
    pub(crate) fn stands_in_for(self, own: Self) -> bool {
        let has_tenant = own.tenant.state != State::Suspended || self.tenant.is_in_use();
        (has_tenant || self.follows_tenant()) && !self.sinks().is_empty()
    }

    /// Whether a node with these routes accepts requests for this tenant at the source.
    pub(crate) fn admits(self, tenant: &str) -> bool {
        self.is_served && self.check_tenant(tenant, || Membership::Undeclared).is_ok()
    }

    /// Checks that a hook may take this route. `if_absent` describes a tenant that the routes lack.
    pub(crate) fn check_tenant(
        self,
        tenant: &str,
        if_absent: impl FnOnce() -> Membership,
    ) -> Result<(), Denial> {
        let options = &self.source.source;
        let membership = match self.tenant.exists() || options.tenant.is_some() {
            true => Membership::Declared,
            false => if_absent(),
        };
        // A source that keeps its sinks does not look at the tenants.
        let admits_any = options.admits_any_tenant || options.keeps_sinks;
        check_shared(TenantKey::of_lane(tenant).name(), membership, admits_any)
    }

    /// Whether `self`, a node's own routes, select the same sinks as the stored ones.
    pub(crate) fn selects_as(self, stored: Self) -> bool {
        let (own, other) = (self.sinks(), stored.sinks());
        self.source.source == stored.source.source
            && own.len() == other.len()
            && own
                .iter()
                .zip(other)
                .all(|(own, other)| own.is_defined_as(other))
    }

    /// Whether the tenant had sinks of its own, and has been removed. A source that follows it
    /// [awaits sinks](Self::awaits_sinks) instead.
    pub(crate) fn has_lost_tenant(self) -> bool {
        let had_sinks = !self.tenant.members.is_empty() || !self.tenant.formers.is_empty();
        had_sinks && !self.tenant.exists() && !self.follows_tenant()
    }

    /// Whether a new hook would have gone to its tenant's own sinks, had the tenant not been removed.
    pub(crate) fn is_lost(self, tenant: &str) -> bool {
        // Every shared source serves the default tenant, declared or not.
        self.has_lost_tenant()
            && self.source.source.tenant.is_none()
            && !TenantKey::of_lane(tenant).is_default()
    }

    /// Whether the routes reject this tenant's new hooks, or have lost its own sinks.
    pub(crate) fn lacks(self, tenant: &str) -> bool {
        !self.admits(tenant) || self.is_lost(tenant)
    }

    /// The sinks that the source and the tenant have or had.
    pub(crate) fn history(self) -> impl Iterator<Item = &'a SinkId> {
        [self.source, self.tenant]
            .into_iter()
            .flat_map(Route::history)
    }

    /// See [`Lineages::of`].
    pub(crate) fn lineage(self, id: &SinkId) -> Option<Lineage> {
        self.lineages().of(id)
    }

    pub(crate) fn lineages(self) -> Lineages<'a> {
        // The source's copy has the whole history, unless release 0.1.3 has changed the tenant.
        let has_copy = self.follows_tenant()
            && !self.tenant.members.is_empty()
            && *self.source.members == *self.sinks();
        let tenant = if has_copy { &ABSENT } else { self.tenant };
        Lineages {
            route: Self { tenant, ..self },
            pairings: Default::default(),
        }
    }
}

/// Follows many sinks of one route, and pairs each of its lists only once.
pub(crate) struct Lineages<'a> {
    route: Resolved<'a>,
    /// The source's list and the tenant's, each with the current sinks.
    pairings: [OnceCell<Pairing<'a>>; 2],
}

impl Lineages<'_> {
    /// Follows a sink from the list that lost it last, which is the source's or the tenant's.
    pub(crate) fn of(&self, id: &SinkId) -> Option<Lineage> {
        let route = self.route;
        let current = route.route();
        let candidates = [(route.source, false), (route.tenant, true)].into_iter();
        let candidates = candidates.filter_map(|(list, is_of_tenant)| {
            let is_current = current.is_some_and(|current| std::ptr::eq(current, list));
            let (destination, successors, mut left) = match list.member(id) {
                Some(member) => {
                    let itself = Successors {
                        pair: Some(id.clone()),
                        heirs: Vec::new(),
                    };
                    (&member.destination, itself, i64::MAX)
                }
                None => {
                    let former = list.formers.iter().find(|former| former.id == *id)?;
                    (&former.destination, former.successors.clone(), former.left)
                }
            };

            let successors = if is_current {
                successors
            } else {
                // The hook left this list when its tenant switched between own and shared sinks.
                left = left.min(route.tenant.since);
                let pairing = self.pairings[usize::from(is_of_tenant)]
                    .get_or_init(|| Pairing::of_stored(&list.members, route.sinks()));
                let successors = pairing.follow(&successors);
                // The source's list is no longer the one that the tenant left, and pairing with it
                // must not take a backlog away from a destination that is on the route.
                let is_outdated = !is_of_tenant && list.changed >= route.tenant.since;
                let has_destination =
                    |sink: &&Member| destination.is_some() && sink.destination == *destination;
                let pair = successors.pair.as_ref().and_then(|id| route.member(id));
                match route.sinks().iter().find(has_destination) {
                    Some(sink) if is_outdated && pair.filter(has_destination).is_none() => {
                        Successors {
                            pair: Some(sink.id.clone()),
                            heirs: Vec::new(),
                        }
                    }
                    _ => successors,
                }
            };

            let lineage = Lineage {
                destination: destination.clone(),
                successors,
                is_of_tenant,
            };
            Some((left, lineage))
        });

        candidates
            .max_by_key(|(left, _)| *left)
            .map(|(_, lineage)| lineage)
    }
}
