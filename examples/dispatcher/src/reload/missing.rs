//! The error for a name or id that matches nothing.

use std::fmt;

use dispatch_api::__private::nearest;
use dispatch_api::plugin::shown;

use super::Live;
use crate::config::managed::source_id;
use crate::model::ConfigKey;

const MAX_SHOWN_CHARS: usize = 200;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Subject {
    Hook,
    Replay,
    Request,
    Sink,
    Source,
    Tenant,
}

#[derive(Debug, thiserror::Error)]
pub(crate) struct Missing {
    pub(crate) subject: Subject,
    name: String,
    /// Replaces the general advice. It may name another tenant, or the sink of one.
    pub(crate) hint: Option<String>,
}

impl Missing {
    pub(crate) fn new(subject: Subject, name: &str) -> Self {
        Self {
            subject,
            name: name.to_owned(),
            hint: None,
        }
    }

    pub(crate) fn with_hint(self, hint: impl Into<String>) -> Self {
        Self {
            hint: Some(hint.into()),
            ..self
        }
    }

    /// Suggests the closest of these names, if any is close.
    pub(crate) fn among<'a>(self, known: impl IntoIterator<Item = &'a str>) -> Self {
        match nearest(&self.name, known) {
            Some(similar) => self.with_hint(format!("did you mean `{similar}`?")),
            None => self,
        }
    }
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (subject, advice) = match self.subject {
            Subject::Hook => (
                "hook with the id",
                "finished hooks are deleted after store.keep",
            ),
            Subject::Replay => ("replay with the id", "`dispatcher replays` lists them"),
            Subject::Request => (
                "quarantined request with the id",
                "`dispatcher quarantine list` lists them",
            ),
            Subject::Sink => ("sink named", "`dispatcher status` lists them"),
            Subject::Source => ("source named", "`dispatcher sources` lists them"),
            Subject::Tenant => ("tenant named", "`dispatcher tenants list` lists them"),
        };
        let name = shown(&self.name, MAX_SHOWN_CHARS);
        let advice = self.hint.as_deref().unwrap_or(advice);
        write!(f, "there is no {subject} `{name}`; {advice}")
    }
}

impl Live {
    pub(crate) fn missing_sink(&self, name: &str) -> Missing {
        let (catalog, missing) = (self.catalog(), Missing::new(Subject::Sink, name));
        if !catalog.has_tenant(name) {
            return missing.among(catalog.sinks.keys().map(String::as_str));
        }

        let sink = catalog.sinks_of(name).first();
        let sink = sink.map(|sink| format!(" with the sink `{sink}`"));
        missing.with_hint(format!(
            "that is a tenant{}, which `dispatcher tenants pause` and `tenants resume` take",
            sink.unwrap_or_default()
        ))
    }

    pub(super) fn missing_tenant(&self, name: &str) -> Missing {
        let (catalog, missing) = (self.catalog(), Missing::new(Subject::Tenant, name));
        if catalog.sinks.contains_key(name) {
            return missing.with_hint("that is a sink, which `dispatcher pause` and `resume` take");
        }

        let stored = catalog.entries().keys().map(|key| &key.tenant);
        let known = stored.chain(catalog.file.routes.tenants.keys());
        missing.among(known.map(String::as_str))
    }

    /// Suggests only the sources of the same tenant.
    pub(super) fn missing_source(&self, key: &ConfigKey) -> Missing {
        let (catalog, id) = (self.catalog(), source_id(key).unwrap_or_default());
        let missing = Missing::new(Subject::Source, &id);
        if catalog.file.routes.sources.contains_key(&id) {
            return missing.with_hint("the API does not manage the one in the configuration file");
        }

        let entries = catalog.entries_of(&key.tenant);
        let known = Vec::from_iter(entries.filter_map(|(key, _)| source_id(key)));
        missing.among(known.iter().map(String::as_str).filter(|it| *it != id))
    }
}
