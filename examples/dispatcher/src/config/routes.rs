//! `[sources]` and `[tenants]`: which sinks receive which hooks.

use std::collections::BTreeMap;

use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::{Problems, read_options, unknown};
use dispatch_api::retry::RetryPolicy;
use dispatch_api::routes::{NamedSink, RouteTable};
use serde_json::Value;

use super::RawConfig;
use super::dispatch::RawRetry;
use crate::ingest::Sources;

impl RawConfig {
    pub(super) fn require_some(&self, problems: &mut Problems) {
        let hint = "; or leave an empty table for those that the API makes";
        if self.sinks.is_none() {
            let text = "name at least one sink: [sinks.NAME] with kind = \"…\"";
            problems.add("sinks", format!("{text}{hint}"));
        }
        if self.sources.is_none() {
            let text = "name at least one source: [sources.NAME] with sinks = [\"…\"]";
            problems.add("sources", format!("{text}{hint}"));
        }
    }

    pub(super) fn routes(
        &self,
        sinks: &BTreeMap<&str, Option<NamedSink>>,
        retry: RetryPolicy,
        problems: &mut Problems,
    ) -> RouteTable {
        let mut table = RouteTable::new();
        for (source, route) in self.sources.iter().flatten() {
            let path = format!("sources.{source}");
            let forwarding = forwarding(route.forward_headers.as_ref(), &path, problems);
            let receivers = receivers(&route.sinks, sinks, &path, problems);
            table = table.with_source(source, receivers, forwarding);
            if let Some(tenant) = &route.tenant {
                table = table.with_only_tenant(source, tenant);
            }
            if let Some(own) = &route.retry {
                let mut found = Problems::new();
                let own: RawRetry = read_options(own, &mut found);
                table = table.with_retry(source, own.validate(retry, &mut found));
                problems.add_all_under(&format!("{path}.retry"), found);
            }
        }
        for (tenant, route) in &self.tenants {
            let path = format!("tenants.{tenant}");
            if let Some(names) = &route.sinks {
                table = table.with_tenant(tenant, receivers(names, sinks, &path, problems));
            } else {
                table = table.with_shared_tenant(tenant);
            }
        }
        table
    }

    pub(super) fn sources(&self, problems: &mut Problems) -> Sources {
        let sources = self.sources.iter().flatten().map(|(id, source)| {
            let mut found = Problems::new();
            let source = source.validate(id, &mut found);
            problems.add_all_under(&format!("sources.{id}"), found);
            source
        });
        Sources::new(sources, self.tenants.keys().cloned())
    }
}

fn receivers(
    names: &[String],
    sinks: &BTreeMap<&str, Option<NamedSink>>,
    path: &str,
    problems: &mut Problems,
) -> Vec<NamedSink> {
    let path = format!("{path}.sinks");
    if names.is_empty() {
        problems.add(&path, "name at least one sink, or the hooks reach nobody");
    }
    let mut receivers: Vec<NamedSink> = Vec::new();
    for (index, name) in names.iter().enumerate() {
        match sinks.get(name.as_str()) {
            None => problems.add(&path, unknown("sink", name, sinks.keys().copied())),
            Some(_) if names[..index].contains(name) => {
                problems.add(&path, format!("names `{name}` twice"));
            }
            // One that could not be built has its own problems.
            Some(built) => receivers.extend(built.clone()),
        }
    }
    receivers
}

fn forwarding(value: Option<&Value>, path: &str, problems: &mut Problems) -> HeaderForwarding {
    let names = match value {
        None => return HeaderForwarding::Default,
        Some(Value::String(word)) if word == "default" => return HeaderForwarding::Default,
        Some(Value::Array(names)) => names
            .iter()
            .map(|name| name.as_str().map(str::to_owned))
            .collect(),
        Some(_) => None,
    };
    match names {
        Some(names) => HeaderForwarding::Only(names),
        None => {
            problems.add(
                format!("{path}.forward_headers"),
                "expected \"default\", or a list of header names, or []",
            );
            HeaderForwarding::none()
        }
    }
}
