//! Records which sinks replaced the former sinks of a route, so that a backlog can follow them.
//!
//! This module is a fallback for custom outboxes: the dispatcher's own store does not need it. Do
//! not add routing rules here.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::NamedSink;

/// The maximum number of former sinks in a route's history.
const MAX_FORMER_SINKS: usize = 64;

/// Identifies a list of sinks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RouteId {
    /// The sinks of a source.
    Source(String),
    /// The sinks that a tenant has in place of its sources' sinks.
    Tenant(String),
}

/// The current and former sinks of a route.
///
/// For backlogs to follow changes across a restart, store the histories of each
/// [`RoutePlan`](super::RoutePlan), and pass them to
/// [`TenantRoutes::restore`](super::TenantRoutes::restore).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteHistory {
    /// Whether the route still exists. If it does not, `sinks` holds the last sinks that it had.
    pub(super) is_active: bool,
    /// The only tenant that uses the route.
    pub(super) tenant: Option<String>,
    pub(super) sinks: Vec<Member>,
    /// The sinks that have left the route, most recent first.
    former: Vec<Former>,
}

/// A current sink of a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) name: String,
    destination: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Former {
    name: String,
    /// The sinks that replaced this one. They are always current sinks, so that no chain needs to
    /// be followed.
    successors: Vec<String>,
}

impl Member {
    pub(super) fn has_destination_of(&self, sink: &NamedSink) -> bool {
        let is_former_default = || {
            self.destination == sink.slot.former_default_destination()
                && sink.destination == sink.slot.default_destination()
        };
        self.destination.is_some()
            && (self.destination.as_deref() == sink.destination.as_deref() || is_former_default())
    }
}

/// Finds a sink by its stored name, which is also the name that histories record.
pub(super) fn find<'a>(sinks: &'a [NamedSink], name: &str) -> Option<&'a NamedSink> {
    sinks.iter().find(|sink| **sink.stored_name() == *name)
}

impl RouteHistory {
    /// Returns the history after the route's sinks have changed to `next`.
    pub(super) fn advance(&self, next: &[NamedSink], tenant: Option<&str>) -> Self {
        let former = self.names().filter(|name| find(next, name).is_none());
        let former = former.take(MAX_FORMER_SINKS).map(|name| Former {
            name: name.to_owned(),
            successors: self
                .successors(name, next)
                .iter()
                .map(ToString::to_string)
                .collect(),
        });

        let sinks = next.iter().map(|sink| Member {
            name: sink.stored_name().to_string(),
            destination: match &sink.destination {
                Some(destination) => Some(destination.to_string()),
                None => self
                    .member(sink.stored_name())
                    .and_then(|known| known.destination.clone()),
            },
        });

        Self {
            is_active: true,
            tenant: tenant.map(str::to_owned),
            sinks: sinks.collect(),
            former: former.collect(),
        }
    }

    /// The names of the current and former sinks.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        let current = self.sinks.iter().map(|member| &*member.name);
        current.chain(self.former.iter().map(|former| &*former.name))
    }

    pub(super) fn knows(&self, sink: &str) -> bool {
        self.names().any(|name| name == sink)
    }

    /// Returns the sinks in `next` that replace a current or former sink.
    pub(super) fn successors(&self, sink: &str, next: &[NamedSink]) -> BTreeSet<Arc<str>> {
        let former = self.former.iter().find(|former| former.name == sink);
        let current = self.sinks.iter().filter(|member| match former {
            Some(former) => former.successors.contains(&member.name),
            None => member.name == sink,
        });
        current
            .flat_map(|member| self.replacements(member, next))
            .map(|sink| Arc::clone(sink.stored_name()))
            .collect()
    }

    /// Returns the sinks in `next` that replace any sink whose name is not in `next`.
    pub(super) fn all_successors(&self, next: &[NamedSink]) -> BTreeSet<Arc<str>> {
        self.names()
            .filter(|name| find(next, name).is_none())
            .flat_map(|name| self.successors(name, next))
            .collect()
    }

    /// Returns the sinks in `next` that replace `member`: the sink with the same name, or else a
    /// new one with the same destination, or else all new sinks that are not renamed ones.
    fn replacements<'a>(&self, member: &Member, next: &'a [NamedSink]) -> Vec<&'a NamedSink> {
        if let Some(kept) = find(next, &member.name) {
            return vec![kept];
        }

        let mut joined: Vec<_> = next
            .iter()
            .filter(|sink| self.member(sink.stored_name()).is_none())
            .collect();

        // Several sinks with one destination are paired in the order of the configuration.
        for left in self
            .sinks
            .iter()
            .filter(|left| find(next, &left.name).is_none())
        {
            if let Some(index) = joined.iter().position(|sink| left.has_destination_of(sink)) {
                let renamed = joined.remove(index);
                if left.name == member.name {
                    return vec![renamed];
                }
            }
        }

        joined
    }

    pub(super) fn member(&self, name: &str) -> Option<&Member> {
        self.sinks.iter().find(|member| member.name == name)
    }
}
