//! The file and the definitions that the API stored.

use std::collections::{BTreeMap, BTreeSet};

use super::identities::{Identities, ListId};
use super::route::{List, Sink, pair_by_definition};
use crate::routing::operation::{
    API_SOURCE, Entry, File, Filter, Name, Options, Target, Tenant, placeholder_name, source_id,
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Config {
    pub file: File,
    pub identities: Identities,
    pub tenants: BTreeMap<Tenant, Option<Vec<Entry>>>,
    /// The tenants of the API whose sinks a file has replaced.
    pub cleared: BTreeSet<Tenant>,
    /// The sinks of each tenant's API-managed source. Without any, it follows the tenant.
    pub sources: BTreeMap<Tenant, Vec<Entry>>,
}

/// Whether a new file can take effect, given the references of stored definitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Valid,
    /// The rules allow the service to accept or reject it.
    Doubtful,
    Invalid,
}

impl Config {
    /// Whether shared sources accept the tenant's hooks.
    pub(super) fn has_tenant(&self, tenant: Tenant) -> bool {
        self.tenants.contains_key(tenant) || self.file.tenants.contains_key(tenant)
    }

    pub(super) fn has_source(&self, tenant: Tenant, source: Name) -> bool {
        match source {
            API_SOURCE => self.sources.contains_key(tenant),
            _ => self.file.sources.contains_key(source),
        }
    }

    pub(super) fn accepts(&self, tenant: Tenant, source: Name) -> bool {
        self.has_source(tenant, source) && (source == API_SOURCE || self.has_tenant(tenant))
    }

    pub(super) fn has_sinks_in_file(&self, tenant: Tenant) -> bool {
        self.file.tenants.get(tenant).is_some_and(Option::is_some)
    }

    pub(super) fn has_unknown_reference(&self, entries: &[Entry]) -> bool {
        entries.iter().any(|entry| match entry.target {
            Target::File(name) => !self.file.sinks.contains_key(name),
            _ => false,
        })
    }

    pub(super) fn rejects_source(&self, tenant: Tenant, entries: &[Entry]) -> bool {
        self.has_unknown_reference(entries)
            || entries.is_empty()
                && self.own_sinks(tenant).is_none()
                && !self.follows_tenant(tenant, API_SOURCE)
    }

    fn follows_tenant(&self, tenant: Tenant, source: Name) -> bool {
        source == API_SOURCE && self.sources.get(tenant).is_some_and(Vec::is_empty)
    }

    /// Whether the source's hooks wait at the last sinks of the tenant that it follows.
    pub(super) fn awaits_sinks(&self, tenant: Tenant, source: Name) -> bool {
        self.follows_tenant(tenant, source) && self.own_sinks(tenant).is_none()
    }

    /// The sinks that replace those of the tenant's shared sources.
    pub(super) fn own_sinks(&self, tenant: Tenant) -> Option<Vec<Sink>> {
        let in_file = self.file.tenants.get(tenant).and_then(Option::as_ref);
        let entries = in_file.or_else(|| self.tenants.get(tenant)?.as_ref())?;
        Some(self.resolve(tenant, &format!("{tenant}:"), entries))
    }

    pub(super) fn list(&self, tenant: Tenant, source: Name) -> Option<List> {
        let (sinks, is_own) = if self.follows_tenant(tenant, source) {
            (self.own_sinks(tenant)?, false)
        } else if source == API_SOURCE {
            let prefix = format!("{tenant}.{source}.");
            let entries = self.sources.get(tenant)?;
            (self.resolve(tenant, &prefix, entries), false)
        } else if let Some(sinks) = self.own_sinks(tenant) {
            (sinks, true)
        } else {
            let entries = self.file.sources.get(source)?;
            (self.resolve(tenant, "", entries), false)
        };
        Some(List { sinks, is_own })
    }

    /// The sink on each route that has it, with the tenant whose route that is.
    pub(super) fn places(&self, name: &str) -> Vec<(Option<Tenant>, Sink)> {
        let shared = self.file.sources.values();
        let mut lists = Vec::from_iter(shared.map(|entries| (None, self.resolve("", "", entries))));
        for tenant in self.tenants.keys().chain(self.file.tenants.keys()) {
            lists.extend(self.own_sinks(tenant).map(|sinks| (Some(*tenant), sinks)));
        }
        for tenant in self.sources.keys() {
            lists.extend(
                self.list(tenant, API_SOURCE)
                    .map(|list| (Some(*tenant), list.sinks)),
            );
        }
        let named = |(tenant, sinks): (_, Vec<Sink>)| {
            Some((tenant, sinks.into_iter().find(|sink| sink.name == name)?))
        };
        lists.into_iter().filter_map(named).collect()
    }

    /// Every sink that can be named, without filters.
    pub(super) fn sinks(&self) -> BTreeMap<String, Sink> {
        let of_tenants = self.tenants.keys().filter_map(|it| self.own_sinks(it));
        let of_sources = self.sources.keys();
        let of_sources = of_sources.filter_map(|tenant| Some(self.list(tenant, API_SOURCE)?.sinks));
        let all = of_tenants.chain(of_sources).chain([self.file_sinks()]);
        let unfiltered = all.flatten().map(|sink| Sink {
            filter: Filter::All,
            ..sink
        });
        unfiltered.map(|sink| (sink.name.clone(), sink)).collect()
    }

    fn resolve(&self, tenant: Tenant, prefix: &str, entries: &[Entry]) -> Vec<Sink> {
        let resolve = |entry: &Entry| {
            let (name, options) = match entry.target {
                Target::File(name) => (name.to_owned(), self.file.sinks[name]),
                Target::Own(name, options) => (format!("{prefix}{name}"), options),
                Target::Unnamed(url) => {
                    let is_ordered = false;
                    (placeholder_name(tenant, url), Options { url, is_ordered })
                }
            };
            self.sink(name, options, entry.filter)
        };
        entries.iter().map(resolve).collect()
    }

    /// The configuration with another file, in which references have followed their sinks' renames.
    /// The file takes over the tenants whose sinks it sets.
    pub(super) fn with_file(&self, file: &File) -> (Self, Verdict) {
        let mut next = Self {
            file: file.clone(),
            ..self.clone()
        };
        let is_taken =
            |tenant: &Tenant, _: &mut _| file.tenants.get(tenant).is_some_and(Option::is_some);
        let taken = next.tenants.extract_if(.., is_taken);
        next.cleared.extend(taken.map(|(tenant, _)| tenant));
        let new_names: Vec<Name> = file.sinks.keys().copied().collect();
        let partners = pair_by_definition(&self.file_sinks(), &next.file_sinks());
        let partners: BTreeMap<_, _> = self.file.sinks.keys().copied().zip(partners).collect();
        let mut verdict = Verdict::Valid;
        let lists = next.tenants.values_mut().flatten();
        for entries in lists.chain(next.sources.values_mut()) {
            let mut referenced = Vec::new();
            for entry in entries {
                let Target::File(name) = &mut entry.target else {
                    continue;
                };
                let partner = partners[name].map(|index| new_names[index]);
                verdict = verdict.max(match (partner, new_names.contains(name)) {
                    (Some(partner), true) if partner != *name => Verdict::Invalid,
                    (Some(_), _) => Verdict::Valid,
                    // The sink is gone, and a renamed one has taken its name.
                    (None, true) => Verdict::Doubtful,
                    (None, false) => Verdict::Invalid,
                });
                *name = partner.unwrap_or(name);
                if referenced.contains(name) {
                    verdict = Verdict::Invalid;
                }
                referenced.push(*name);
            }
        }
        if verdict != Verdict::Invalid {
            next.identify_sinks();
        }
        (next, verdict)
    }

    /// Call this after every change.
    pub(super) fn identify_sinks(&mut self) {
        let mut lists = BTreeMap::from([(ListId::File, self.file_sinks())]);
        for (source, entries) in &self.file.sources {
            let list = ListId::Source((*source).to_owned());
            lists.insert(list, self.resolve("", "", entries));
        }
        let (followers, others): (Vec<Tenant>, Vec<Tenant>) = self
            .sources
            .keys()
            .copied()
            .partition(|it| self.follows_tenant(it, API_SOURCE));
        for tenant in others {
            let list = ListId::Source(source_id(tenant, API_SOURCE));
            lists.insert(list, self.list(tenant, API_SOURCE).unwrap().sinks);
        }
        for tenant in self.tenants.keys().chain(self.file.tenants.keys()) {
            let sinks = self.own_sinks(tenant);
            lists.extend(sinks.map(|sinks| (ListId::Tenant(tenant), sinks)));
        }
        self.identities.assign(lists);

        for tenant in followers {
            if let Some(sinks) = self.own_sinks(tenant) {
                let list = ListId::Source(source_id(tenant, API_SOURCE));
                self.identities.record(list, sinks);
            }
        }
    }

    /// The sinks of the file, by name.
    pub(super) fn file_sinks(&self) -> Vec<Sink> {
        let sinks = self.file.sinks.iter();
        let sinks = sinks.map(|(name, options)| self.sink((*name).into(), *options, Filter::All));
        sinks.collect()
    }

    fn sink(&self, name: String, options: Options, filter: Filter) -> Sink {
        Sink {
            id: self.identities.id(&name, options.url),
            name,
            url: options.url,
            is_ordered: options.is_ordered,
            filter,
        }
    }
}
