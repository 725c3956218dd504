//! Computes how a change of the routes affects pending deliveries.
//!
//! This module is a fallback for custom outboxes: the dispatcher's own store does not need it. Do
//! not add routing rules here.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::history::{RouteHistory, RouteId, find};
use super::table::TenantRoute;
use super::{NamedSink, RouteChange, RouteSnapshot, RouteTable};

/// The effects of a [`RouteChange`], for an outbox that moves backlogs itself.
#[derive(Debug)]
#[non_exhaustive]
pub struct RoutePlan {
    /// The routes after the change.
    pub routes: RouteSnapshot,
    /// The routes whose sinks change.
    pub updates: Vec<RouteUpdate>,
    /// The sinks that keep their name and get other options. Their backoffs no longer apply.
    pub rebuilt: BTreeSet<Arc<str>>,
}

/// The change of one route.
#[derive(Debug)]
#[non_exhaustive]
pub struct RouteUpdate {
    /// The route.
    pub id: RouteId,
    /// Its history after the change.
    pub history: RouteHistory,
    /// The backlogs that leave their sinks.
    pub transfers: BTreeSet<Transfer>,
}

/// A backlog that leaves a sink. [`RouteSnapshot::reroute`] decides for each of its deliveries.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Transfer {
    /// The sink that left a route. Other routes may still use it.
    pub sink: Arc<str>,
    /// The only tenant that is affected.
    pub tenant: Option<Arc<str>>,
    /// A sink that replaces `sink`, if there is one. If there are several successors, each has a
    /// transfer of its own.
    pub successor: Option<Arc<str>>,
    /// Whether the successor may preserve order, so that its new hooks must wait for the backlog.
    pub is_ordered: bool,
    /// Whether any route had the successor before the change.
    pub is_successor_in_use: bool,
}

impl RouteSnapshot {
    /// Computes the effects of a change without applying it.
    #[must_use]
    pub fn plan(&self, change: &RouteChange) -> RoutePlan {
        let mut routes = self.clone();
        routes.apply(change, &mut |_| ());
        routes.is_planned = true;

        let affected = self.affected_by(change);
        let histories = affected.iter().filter_map(|id| self.active_history(id));
        let members = histories.flat_map(|history| &history.sinks);
        let rebuilt = routes.changed_sinks(self).into_iter().filter(|sink| {
            self.entry(sink)
                .zip(routes.entry(sink))
                .is_some_and(|(old, new)| {
                    let (old, new) = (&old.profile.definition, &new.profile.definition);
                    old.key != new.key || old.identity != new.identity
                })
        });
        let mut planner = Planner {
            before: self,
            after: &routes,
            recorded: members.map(|member| &*member.name).collect(),
            rebuilt: rebuilt.map(|sink| sink.stored).collect(),
        };

        let updates = affected
            .iter()
            .filter_map(|id| planner.update(id))
            .collect();
        let rebuilt = planner.rebuilt;
        RoutePlan {
            routes,
            updates,
            rebuilt,
        }
    }

    /// Returns a change that brings outdated stored histories up to date when it is planned. A
    /// history is outdated if its sinks differ from the sinks of its route in this snapshot. The
    /// change sets each such route again, or removes it if the snapshot does not have it.
    #[must_use]
    pub fn reassert(
        &self,
        stored: impl IntoIterator<Item = (RouteId, RouteHistory)>,
    ) -> RouteChange {
        let (mut table, mut outdated) = (RouteTable::new(), Vec::new());
        for (id, history) in stored {
            let members = history.sinks.iter().filter(|_| history.is_active);
            let recorded: BTreeSet<_> = members.map(|member| &*member.name).collect();
            let current = self.sinks_of(&id).iter().map(|sink| &**sink.stored_name());
            if recorded == current.collect() {
                continue;
            }

            self.copy_route(&id, &mut table);
            outdated.push(id);
        }

        // Mark every outdated route for removal. The change removes only the routes that its table
        // does not set.
        outdated
            .into_iter()
            .fold(RouteChange::set(table), |change, id| match id {
                RouteId::Source(id) => change.without_source(id),
                RouteId::Tenant(id) => change.without_tenant(id),
            })
    }

    fn active_history(&self, id: &RouteId) -> Option<&RouteHistory> {
        self.histories.get(id).filter(|history| history.is_active)
    }
}

struct Planner<'a> {
    before: &'a RouteSnapshot,
    after: &'a RouteSnapshot,
    /// The previous sinks of the affected routes. After a restart, only the histories contain them.
    recorded: BTreeSet<&'a str>,
    rebuilt: BTreeSet<Arc<str>>,
}

impl<'a> Planner<'a> {
    fn update(&mut self, id: &RouteId) -> Option<RouteUpdate> {
        let history = self.after.histories.get(id)?;
        if self.before.histories.get(id) == Some(history) {
            return None;
        }

        let mut transfers = BTreeSet::new();
        for previous in self.previous(id) {
            let tenant = match id {
                RouteId::Source(_) => previous.tenant.as_deref(),
                RouteId::Tenant(tenant) => Some(&**tenant),
            };
            for next in self.next(id) {
                self.compare(previous, next, tenant, &mut transfers);
            }
        }

        Some(RouteUpdate {
            id: id.clone(),
            history: history.clone(),
            transfers,
        })
    }

    /// Returns the histories whose sinks received the route's hooks before the change.
    fn previous(&self, id: &RouteId) -> Vec<&'a RouteHistory> {
        match (self.before.active_history(id), id) {
            (Some(history), _) => vec![history],
            (None, RouteId::Source(_)) => Vec::new(),
            (None, RouteId::Tenant(tenant)) => self
                .replaceable_sources(tenant)
                .filter_map(|source| self.before.active_history(&source))
                .collect(),
        }
    }

    /// Returns the lists of sinks that receive the route's hooks after the change. A removed route
    /// has an empty list.
    fn next(&self, id: &RouteId) -> Vec<&'a [NamedSink]> {
        match id {
            RouteId::Source(id) => {
                let source = self.after.sources.get(id);
                vec![source.map(|source| &*source.sinks).unwrap_or_default()]
            }
            RouteId::Tenant(tenant) => match self.after.tenants.get(tenant) {
                Some(TenantRoute::Shared) => self
                    .replaceable_sources(tenant)
                    .flat_map(|source| self.next(&source))
                    .collect(),
                own => vec![own.map(TenantRoute::sinks).unwrap_or_default()],
            },
        }
    }

    /// The sources whose sinks a tenant's own sinks replace.
    fn replaceable_sources(&self, tenant: &str) -> impl Iterator<Item = RouteId> {
        self.after
            .sources_of(tenant)
            .filter(|id| {
                self.after
                    .sources
                    .get(*id)
                    .is_some_and(|source| !source.keeps_sinks)
            })
            .map(|id| RouteId::Source(id.clone()))
    }

    fn compare(
        &mut self,
        previous: &RouteHistory,
        next: &[NamedSink],
        tenant: Option<&str>,
        transfers: &mut BTreeSet<Transfer>,
    ) {
        for member in &previous.sinks {
            if let Some(kept) = find(next, &member.name) {
                if !member.has_destination_of(kept) {
                    self.rebuilt.insert(Arc::clone(kept.stored_name()));
                }
                continue;
            }

            let transfer = |successor: Option<Arc<str>>| Transfer {
                sink: member.name.as_str().into(),
                tenant: tenant.map(Arc::from),
                is_ordered: successor
                    .as_deref()
                    .and_then(|sink| self.after.entry(&find(next, sink)?.id))
                    .is_some_and(|entry| entry.profile.may_order),
                is_successor_in_use: successor
                    .as_deref()
                    .is_some_and(|sink| self.before.has_sink(sink) || self.recorded.contains(sink)),
                successor,
            };

            let successors = previous.successors(&member.name, next);
            if successors.is_empty() {
                transfers.insert(transfer(None));
            }
            transfers.extend(successors.into_iter().map(Some).map(transfer));
        }
    }
}
