//! `[sources]` and `[tenants]`: which sinks receive which hooks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::__private::prelude::*;
use dispatch_api::__private::{add_hazard, with_event_id, with_signature_headers};
use dispatch_api::filter::Filter;
use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::{Problems, read_options, unknown};
use dispatch_api::retry::RetryPolicy;
use dispatch_api::routes::{NamedSink, RouteTable};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use super::dispatch::RawRetry;
use super::sinks::ConfiguredSink;
use super::under;
use crate::ingest::{HttpSettings, OnUnreadable, RawSource, Source, Sources};
use crate::routing::{Addresses, File, RenameCache};

pub(super) const NO_SINKS: &str = "name at least one sink";
pub(crate) const NO_EVENT_TYPE: &str =
    "tests `event_type`, which these hooks never have; set `event_type` on their source";

/// Whether the hooks that reach a list of sinks can have an event type.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EventTypes {
    Read,
    /// The list belongs to a tenant, which may yet get a source that reads them.
    NotYet,
    Never,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct RawTenant {
    /// The sinks of this tenant, which replace those of every source in this file. Default: the
    /// sinks set through the admin API, or else those of the source.
    sinks: Option<Vec<Value>>,
}

/// A sink of the file, with the hooks that it receives.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["name"]))]
pub(super) struct RawSinkReference {
    /// The name of a sink under `[sinks]`. Required.
    name: String,
    /// Selects the hooks that the sink receives. Default: all.
    #[schemars(with = "Option<Filter>")]
    filter: Option<Value>,
}

/// The settings from other sections that apply to every source.
pub(super) struct SourceDefaults {
    pub(super) retry: RetryPolicy,
    pub(super) http: HttpSettings,
    /// How long the store keeps a delivered hook.
    pub(super) keep: Duration,
    pub(super) private_headers: Arc<[String]>,
}

/// A webhook source and its route.
#[derive(Clone)]
pub(crate) struct RoutedSource {
    pub(crate) source: Arc<Source>,
    pub(crate) route: RouteTable,
}

/// Warns of endpoints that may verify the provider's signature, for lack of one of their sink.
pub(super) fn warn_of_expiry<'a>(
    expiring_header: Option<&str>,
    unsigned_sinks: impl IntoIterator<Item = &'a str>,
    problems: &mut Problems,
) {
    let Some(header) = expiring_header else {
        return;
    };
    for sink in unsigned_sinks {
        let text = format!(
            "`{sink}` does not sign its requests, and the forwarded `{header}` expires within \
             minutes, so an endpoint that verifies it rejects late hooks and replays: set the \
             sink's secret and verify that signature, or omit the header from forward_headers"
        );
        problems.warn("sinks", text);
    }
}

fn unsigned<'a>(
    route: &'a [NamedSink],
    sinks: &BTreeMap<String, ConfiguredSink>,
) -> impl Iterator<Item = &'a str> {
    let names = route.iter().map(NamedSink::name);
    names.filter(|name| sinks.get(*name).is_some_and(|sink| sink.is_unsigned))
}

/// A tenant that the file names, in `[tenants]` or as the `tenant` of a source.
#[derive(Default)]
pub(crate) struct FileTenant {
    /// Whether it has a `[tenants.NAME]` table, which admits it to shared sources.
    pub(crate) is_declared: bool,
    pub(crate) sinks: Option<Vec<String>>,
    /// Empty unless it is declared.
    pub(crate) route: RouteTable,
}

/// The sources and tenants of the file.
#[derive(Default)]
pub(crate) struct FileRoutes {
    pub(crate) sources: BTreeMap<String, RoutedSource>,
    pub(crate) tenants: BTreeMap<String, FileTenant>,
    pub(super) table: RouteTable,
    /// All sinks of the file, whether or not a route has them.
    pub(crate) sinks: Vec<NamedSink>,
    addresses: Addresses,
    pub(crate) renames: RenameCache,
    /// Whether any source has an event type.
    has_event_type: bool,
    /// Whether any source says how requests to its URL are verified, which only a service needs.
    pub(crate) has_verified_source: bool,
    /// The only tenant of each routed sink, or `None` if it may have several.
    owners: BTreeMap<String, Option<String>>,
    /// A timestamped signature that a source forwards, by the source's tenant.
    expiring_headers: BTreeMap<String, String>,
    /// The sources without a tenant that verify such a signature.
    shared_expiring: Vec<Arc<Source>>,
}

impl FileRoutes {
    /// Whether only the routes of one tenant have this sink.
    pub(super) fn is_of_one_tenant(&self, sink: &str) -> bool {
        self.only_tenant(sink).is_some()
    }

    pub(super) fn only_tenant(&self, sink: &str) -> Option<&str> {
        self.owners.get(sink)?.as_deref()
    }

    /// The sinks that only the routes of this tenant have.
    pub(crate) fn sinks_of_only(&self, tenant: &str) -> impl Iterator<Item = &String> {
        let owners = self.owners.iter();
        owners.filter_map(move |(sink, owner)| (owner.as_deref() == Some(tenant)).then_some(sink))
    }

    /// Whether any route has this sink.
    pub(super) fn uses(&self, sink: &str) -> bool {
        self.owners.contains_key(sink)
    }

    pub(super) fn set_sinks(&mut self, built: &BTreeMap<String, ConfiguredSink>) {
        for (name, built) in built {
            self.sinks.push(built.sink.clone());
            self.addresses.insert(name.clone(), built.address.clone());
        }
    }

    fn record_use(&mut self, sink: &str, tenant: Option<&str>) {
        let owner = self.owners.entry(sink.to_owned());
        let owner = owner.or_insert_with(|| tenant.map(str::to_owned));
        owner.take_if(|owner| Some(owner.as_str()) != tenant);
    }

    pub(super) fn add_source(
        &mut self,
        id: &str,
        raw: &RawSource,
        sinks: &BTreeMap<String, ConfiguredSink>,
        defaults: &SourceDefaults,
        problems: &mut Problems,
    ) {
        let path = format!("sources.{id}");
        // `TENANT.NAME` is how a source of one tenant gets the URL `/TENANT/NAME`.
        let own_name = id
            .split_once('.')
            .filter(|(tenant, _)| raw.tenant.as_deref() == Some(tenant));
        problems.check_name(&path, own_name.map_or(id, |(_, name)| name));

        let routed = under(&path, problems, |problems| {
            let mut own = Vec::new();
            let routed = route_source(id, raw, defaults, problems, |event_types, problems| {
                self.has_event_type |= event_types == EventTypes::Read;
                own = resolve_sinks(&raw.sinks, sinks, event_types, problems);
                own.clone()
            });
            warn_of_expiry(
                routed.source.expiring_header(None),
                unsigned(&own, sinks),
                problems,
            );
            for sink in &own {
                self.record_use(sink.name(), raw.tenant.as_deref());
            }
            routed
        });

        self.has_verified_source |= routed.source.has_url() && !raw.omits_verification();
        if let Some(tenant) = &raw.tenant {
            self.tenants.entry(tenant.clone()).or_default();
            if let Some(header) = routed.source.expiring_header(None) {
                let known = self.expiring_headers.entry(tenant.clone());
                known.or_insert_with(|| header.to_owned());
            }
        } else if routed.source.verifies_timestamp() {
            self.shared_expiring.push(Arc::clone(&routed.source));
        }
        self.table = std::mem::take(&mut self.table).merge(routed.route.clone());
        self.sources.insert(id.to_owned(), routed);
    }

    /// Call this after all sources have been added.
    pub(super) fn add_tenant(
        &mut self,
        id: &str,
        raw: &RawTenant,
        sinks: &BTreeMap<String, ConfiguredSink>,
        problems: &mut Problems,
    ) {
        let path = format!("tenants.{id}");
        problems.check_name(&path, id);

        let expiring_header = self.expiring_header(id).map(str::to_owned);
        let event_types = self.event_types_of_tenant();
        let tenant = self.tenants.entry(id.to_owned()).or_default();
        tenant.is_declared = true;

        let route = match &raw.sinks {
            Some(entries) => {
                let own = under(&path, problems, |problems| {
                    let own = resolve_sinks(entries, sinks, event_types, problems);
                    warn_of_expiry(expiring_header.as_deref(), unsigned(&own, sinks), problems);
                    own
                });
                tenant.sinks = Some(own.iter().map(|sink| sink.name().to_owned()).collect());
                for sink in &own {
                    self.record_use(sink.name(), Some(id));
                }
                RouteTable::new().with_tenant(id, own)
            }
            None => RouteTable::new().with_shared_tenant(id),
        };
        self.table = std::mem::take(&mut self.table).merge(route.clone());
        self.tenants.entry(id.to_owned()).or_default().route = route;
    }

    pub(super) fn event_types_of_tenant(&self) -> EventTypes {
        match self.has_event_type {
            true => EventTypes::Read,
            false => EventTypes::NotYet,
        }
    }

    /// A timestamped signature that one of the file's sources forwards to this tenant's sinks.
    pub(super) fn expiring_header(&self, tenant: &str) -> Option<&str> {
        let own = self.expiring_headers.get(tenant).map(String::as_str);
        let mut shared = self.shared_expiring.iter();
        own.or_else(|| shared.find_map(|source| source.expiring_header(Some(tenant))))
    }

    pub(super) fn source_table(&self) -> Sources {
        let declared = self.tenants.keys().filter(|id| self.declares(id));
        let sources = Sources::new([], declared.cloned());
        for routed in self.sources.values() {
            sources.insert(Arc::clone(&routed.source));
        }
        sources
    }

    pub(crate) fn for_routing(&self) -> File {
        File::new(&self.table, self.sinks.clone(), self.addresses.clone())
    }

    pub(crate) fn declares(&self, tenant: &str) -> bool {
        self.tenants.get(tenant).is_some_and(|it| it.is_declared)
    }

    /// The names in `[tenants.NAME] sinks`.
    pub(crate) fn sinks_of(&self, tenant: &str) -> Option<&[String]> {
        self.tenants.get(tenant)?.sinks.as_deref()
    }
}

/// Validates a source. `sinks` returns its sinks, and is told whether the source has an event type.
pub(super) fn route_source(
    id: &str,
    raw: &RawSource,
    defaults: &SourceDefaults,
    problems: &mut Problems,
    sinks: impl FnOnce(EventTypes, &mut Problems) -> Vec<NamedSink>,
) -> RoutedSource {
    let mut source = raw.validate(id, problems);
    source.check_public_url(&defaults.http, problems);
    source.check_retention(defaults.keep, problems);

    let event_types = match source.event_type() {
        [] => EventTypes::Never,
        _ => EventTypes::Read,
    };
    let sinks = sinks(event_types, problems);
    let forwarding = header_forwarding(raw.forward_headers.as_ref(), problems);
    source.headers.forwarding = forwarding.clone();
    source.headers.private = Arc::clone(&defaults.private_headers);

    let mut route = RouteTable::new()
        .with_source(id, sinks, forwarding)
        .with_event_type(id, source.event_type().iter().cloned());
    route = with_event_id(route, id, source.event_id());
    if let Some(signatures) = &source.headers.signatures {
        route = with_signature_headers(route, id, Arc::clone(signatures));
    }
    if let Some(tenant) = &raw.tenant {
        route = route.with_only_tenant(id, tenant);
    }
    if raw.trust_url_tenant {
        route = route.with_any_tenant(id);
    }
    if raw.on_unreadable == Some(OnUnreadable::Deliver) {
        route = route.with_unreadable_delivered(id);
    }
    if let Some(retry) = &raw.retry {
        let retry = under("retry", problems, |problems| {
            read_options::<RawRetry>(retry, problems).validate(defaults.retry, problems)
        });
        route = route.with_retry(id, retry);
    }

    RoutedSource {
        source: Arc::new(source),
        route,
    }
}

/// Resolves a `sinks` list, whose entries are names or [`RawSinkReference`] tables.
fn resolve_sinks(
    entries: &[Value],
    sinks: &BTreeMap<String, ConfiguredSink>,
    event_types: EventTypes,
    problems: &mut Problems,
) -> Vec<NamedSink> {
    if entries.is_empty() {
        problems.add("sinks", NO_SINKS);
    }

    let mut resolved: Vec<NamedSink> = Vec::new();
    for (index, entry) in entries.iter().enumerate() {
        let path = format!("sinks[{index}]");
        let RawSinkReference { name, filter } =
            under(&path, problems, |problems| read_reference(entry, problems));
        let filter = under(&path, problems, |problems| {
            read_filter(filter, event_types, problems)
        });

        match sinks.get(&name) {
            None => {
                let known = sinks.keys().map(String::as_str);
                problems.add("sinks", unknown("sink", &name, known));
            }
            Some(_) if resolved.iter().any(|sink| sink.name() == name) => {
                problems.add("sinks", format!("names `{name}` twice"));
            }
            Some(configured) => resolved.push(with_filter(configured.sink.clone(), filter)),
        }
    }

    let durable = |sink: &NamedSink| sinks.get(sink.name())?.info.durable;
    warn_if_volatile(&Vec::from_iter(resolved.iter().map(durable)), problems);
    resolved
}

/// `durable` has the [`SinkInfo::durable`](super::SinkInfo::durable) of each sink of a route.
pub(super) fn warn_if_volatile(durable: &[Option<bool>], problems: &mut Problems) {
    if !durable.is_empty() && durable.iter().all(|it| *it == Some(false)) {
        let text = "none of these sinks is durable, so hooks count as delivered although no \
                    destination has stored them: add a sink that stores them, such as a queue";
        problems.warn("sinks", text);
    }
}

fn read_reference(entry: &Value, problems: &mut Problems) -> RawSinkReference {
    match entry {
        Value::String(name) => RawSinkReference {
            name: name.clone(),
            filter: None,
        },
        Value::Object(_) => read_options(entry, problems),
        _ => {
            let text = "expected the name of a sink, or a table with `name` and `filter`";
            problems.add_unreadable("", text);
            RawSinkReference::default()
        }
    }
}

pub(super) fn read_filter(
    value: Option<Value>,
    event_types: EventTypes,
    problems: &mut Problems,
) -> Option<Filter> {
    let filter = Filter::parse(&value.filter(|value| !value.is_null())?)
        .map_err(|found| problems.add_all_under("filter", found))
        .ok()?;
    if event_types == EventTypes::Never && filter.requires_event_type() {
        add_hazard(problems, "filter", NO_EVENT_TYPE);
    } else if event_types != EventTypes::Read && filter.uses_event_type() {
        problems.warn("filter", NO_EVENT_TYPE);
    }
    Some(filter)
}

pub(super) fn with_filter(sink: NamedSink, filter: Option<Filter>) -> NamedSink {
    match filter {
        Some(filter) => sink.with_filter(filter),
        None => sink,
    }
}

fn header_forwarding(value: Option<&Value>, problems: &mut Problems) -> HeaderForwarding {
    let Some(value) = value.filter(|value| *value != "default") else {
        return HeaderForwarding::Default;
    };
    let Ok(names) = Vec::<String>::deserialize(value) else {
        let text = "expected \"default\", or a list of header names, or []";
        problems.add("forward_headers", text);
        return HeaderForwarding::none();
    };

    if names.iter().any(|name| name == "default") {
        let text = "\"default\" in a list is a header's name: write \"*\" for the default headers";
        problems.warn("forward_headers", text);
    }

    let forwarding = HeaderForwarding::Only(names);
    for name in forwarding.unmatchable() {
        problems.warn(
            "forward_headers",
            format!(
                "{name:?} is never forwarded: it is a credential, a reserved header or not a \
                 header name"
            ),
        );
    }
    forwarding
}
