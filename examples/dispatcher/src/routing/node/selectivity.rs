//! Notices the sources and tenants whose filters have rejected every hook since their route last changed.

use std::collections::{BTreeMap, HashMap};

use dispatch_api::routes::RouteId;

use super::{RouterState, lock};
use crate::routing::table::route::Route;

/// Fewer hooks say nothing about a filter.
const MIN_HOOKS: u64 = 10;
/// Senders may be able to invent tenants.
const MAX_TENANTS: usize = 100_000;

#[derive(Debug, Default)]
pub(super) struct Selectivity {
    sources: HashMap<String, Seen>,
    tenants: HashMap<String, Seen>,
}

#[derive(Clone, Copy, Debug)]
enum Seen {
    OnlyFiltered(u64),
    Selected,
}

/// The names, with the number of their hooks.
#[derive(Debug, Default)]
pub(crate) struct AllFiltered {
    pub(crate) sources: BTreeMap<String, u64>,
    pub(crate) tenants: BTreeMap<String, u64>,
}

impl Selectivity {
    pub(super) fn record(&mut self, source: &str, tenant: &str, is_filtered: bool) {
        let after = |seen| match seen {
            Seen::OnlyFiltered(count) if is_filtered => Seen::OnlyFiltered(count + 1),
            _ => Seen::Selected,
        };
        for (all, name) in [(&mut self.sources, source), (&mut self.tenants, tenant)] {
            if let Some(seen) = all.get_mut(name) {
                *seen = after(*seen);
            } else if all.len() < MAX_TENANTS {
                all.insert(name.to_owned(), after(Seen::OnlyFiltered(0)));
            }
        }
    }

    pub(super) fn reset(&mut self, id: &RouteId, route: &Route) {
        match id {
            RouteId::Source(source) => drop(self.sources.remove(source)),
            // Its filters may have been the cause at any source.
            RouteId::Tenant(tenant) => {
                if matches!(self.tenants.get(tenant), Some(Seen::OnlyFiltered(_))) {
                    self.sources
                        .retain(|_, seen| matches!(seen, Seen::Selected));
                }
            }
        }
        match (id, &route.source.tenant) {
            (RouteId::Tenant(tenant), _) | (_, Some(tenant)) => drop(self.tenants.remove(tenant)),
            (RouteId::Source(_), None) => self.tenants.clear(),
        }
    }
}

impl RouterState {
    /// What this node has seen, with the sources that other nodes report unless it knows better.
    pub(crate) fn all_filtered<'a>(
        &self,
        reported: impl IntoIterator<Item = (&'a String, &'a u64)>,
    ) -> AllFiltered {
        let listed = |all: &HashMap<String, Seen>| {
            let counts = all.iter().filter_map(|(name, seen)| match *seen {
                Seen::OnlyFiltered(count) if count >= MIN_HOOKS => Some((name.clone(), count)),
                _ => None,
            });
            counts.collect()
        };

        let selectivity = lock(&self.selectivity);
        let mut all = AllFiltered {
            sources: listed(&selectivity.sources),
            tenants: listed(&selectivity.tenants),
        };
        for (source, count) in reported {
            if !matches!(selectivity.sources.get(source), Some(Seen::Selected)) {
                *all.sources.entry(source.clone()).or_default() += count;
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_listed_until_its_own_routes_change_or_a_node_knows_better() {
        let state = RouterState::default();
        let change = |tenant: &str| {
            lock(&state.selectivity).reset(&RouteId::Tenant(tenant.into()), &Route::default());
        };
        for _ in 0..MIN_HOOKS {
            lock(&state.selectivity).record("github", "acme", true);
            change("globex");
        }
        lock(&state.selectivity).record("shop", "globex", false);
        let reported = BTreeMap::from(["shop", "stripe"].map(|it| (it.to_owned(), MIN_HOOKS)));
        let listed = || Vec::from_iter(state.all_filtered(&reported).sources.into_keys());
        assert_eq!(listed(), ["github", "stripe"]);
        change("acme");
        assert_eq!(listed(), ["stripe"]);
    }
}
