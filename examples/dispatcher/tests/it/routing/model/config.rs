//! The file and the definitions that the API stored.

use std::collections::BTreeMap;

use super::choices::Choices;
use super::route::{List, Sink, pair};
use crate::routing::operation::{
    API_SOURCE, Entry, File, Filter, Name, Options, Target, Tenant, URLS, placeholder_name,
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Config {
    pub file: File,
    /// The [`Sink::file_id`] of each sink in the file, and how many have been given.
    file_ids: BTreeMap<Name, usize>,
    file_id_count: usize,
    pub tenants: BTreeMap<Tenant, Option<Vec<Entry>>>,
    /// The sinks of each tenant's API-managed source.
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

    /// The sinks that replace those of the tenant's shared sources.
    pub(super) fn own_sinks(&self, tenant: Tenant) -> Option<Vec<Sink>> {
        let in_file = self.file.tenants.get(tenant).and_then(Option::as_ref);
        let entries = in_file.or_else(|| self.tenants.get(tenant)?.as_ref())?;
        Some(self.resolve(tenant, &format!("{tenant}:"), entries))
    }

    pub(super) fn list(&self, tenant: Tenant, source: Name) -> Option<List> {
        let (sinks, is_own) = if source == API_SOURCE {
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
        let all = of_tenants.chain(of_sources).chain([file_sinks(&self.file)]);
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
            Sink {
                file_id: self.file_ids.get(&*name).copied(),
                ..sink(name, options, entry.filter)
            }
        };
        entries.iter().map(resolve).collect()
    }

    /// The configuration with another file, in which references have followed their sinks' renames.
    /// The file takes over the tenants whose sinks it sets.
    pub(super) fn with_file(&self, file: &File, choices: &mut Choices) -> (Self, Verdict) {
        let mut next = Self {
            file: file.clone(),
            ..self.clone()
        };
        next.identify_sinks(&self.file, choices);
        next.tenants
            .retain(|tenant, _| file.tenants.get(tenant).is_none_or(Option::is_none));
        let new_names: Vec<Name> = file.sinks.keys().copied().collect();
        let partners = pair(&file_sinks(&self.file), &file_sinks(file));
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
        (next, verdict)
    }

    /// A new name for a URL that another name has given up is a rename. Among several such names the
    /// rules allow any pairs, but the same ones on all routes.
    fn identify_sinks(&mut self, old: &File, choices: &mut Choices) {
        let is_in =
            |file: &File, name: &str, url| file.sinks.get(name).is_some_and(|it| it.url == url);
        let old_ids = std::mem::take(&mut self.file_ids);
        for url in URLS {
            let only_in = |file: &File, other: &File| {
                let names = file.sinks.keys().copied();
                Vec::from_iter(names.filter(|it| is_in(file, it, url) && !is_in(other, it, url)))
            };
            let (left, joined) = (only_in(old, &self.file), only_in(&self.file, old));
            let mut origins = Vec::from_iter(left.into_iter().map(Some));
            origins.resize(origins.len().max(joined.len()), None);
            for name in joined {
                let mut distinct = origins.clone();
                distinct.dedup();
                let origin = choices.pick(format!("the origin of {name}"), distinct);
                origins.remove(origins.iter().position(|it| *it == origin).unwrap());
                self.file_id_count += 1;
                let id = origin.map_or(self.file_id_count, |origin| old_ids[origin]);
                self.file_ids.insert(name, id);
            }
        }
        for name in self.file.sinks.keys() {
            self.file_ids.entry(name).or_insert_with(|| old_ids[name]);
        }
    }
}

/// The sinks of a file, by name. Their ids are their positions.
pub(super) fn file_sinks(file: &File) -> Vec<Sink> {
    let sinks = file.sinks.iter().enumerate();
    let sinks = sinks.map(|(id, (name, options))| Sink {
        id,
        ..sink((*name).to_owned(), *options, Filter::All)
    });
    sinks.collect()
}

fn sink(name: String, options: Options, filter: Filter) -> Sink {
    Sink {
        id: 0,
        file_id: None,
        name,
        url: options.url,
        is_ordered: options.is_ordered,
        filter,
    }
}
