//! What the configuration says about the sinks, sources and tenants that a problem names.

use std::fmt;

use crate::config::NotifySettings;
use crate::status::{Inspector, Problem};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Name<'a> {
    Sink(&'a str),
    Source(&'a str),
    Tenant(&'a str),
}

/// The stored book has this text.
impl fmt::Display for Name<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sink(name) => write!(f, "sink {name}"),
            Self::Source(name) => write!(f, "source {name}"),
            Self::Tenant(name) => write!(f, "tenant {name}"),
        }
    }
}

pub(super) fn names_in(problem: &Problem) -> impl Iterator<Item = Name<'_>> {
    let sinks = problem.sinks.iter().map(|it| Name::Sink(it));
    let sources = problem.sources.iter().map(|it| Name::Source(it));
    let tenants = problem.tenants.iter().map(|it| Name::Tenant(it));
    sinks.chain(sources).chain(tenants)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// A source of the file, or a sink of the file that no tenant has to itself.
    Shared,
    /// Such a sink, with a destination per tenant.
    Template,
    /// A tenant, or its own sink or source. There may be thousands.
    Customer,
    Deleted,
}

pub(super) fn role_of(name: Name<'_>, inspector: &Inspector, settings: &NotifySettings) -> Role {
    let live = &inspector.live;
    let exists = match name {
        Name::Sink(sink) if settings.shared_sinks.contains(sink) => {
            return if live.is_template(sink) {
                Role::Template
            } else {
                Role::Shared
            };
        }
        Name::Sink(sink) => live.sink(sink).is_some(),
        Name::Tenant(tenant) => !inspector.store.router().state.is_vacant(tenant),
        Name::Source(id) => {
            // The id of an API-managed source is `TENANT.NAME`, and a 404 has the path `TENANT/NAME`.
            let (sources, owner) = (live.sources().load(), id.split_once('.').map(|it| it.0));
            let found = sources.get(None, id);
            if found.is_ok_and(|it| owner.is_none() || owner != it.source.tenant()) {
                return Role::Shared;
            }
            match id.split_once('/') {
                Some((tenant, name)) => sources.find(Some(tenant), name).is_ok(),
                None => sources.has(id),
            }
        }
    };
    if exists {
        Role::Customer
    } else {
        Role::Deleted
    }
}
