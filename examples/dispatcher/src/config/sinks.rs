//! Builds the sinks of a configuration.

use std::collections::BTreeMap;

use dispatch_api::plugin::{BuildError, BuiltSink, HostServices, Problems, Registry, SinkKey};
use dispatch_api::routes::NamedSink;
use host_common::traces::traced;
use serde_json::{Value, json};

use super::{SinkInfo, delivery};

pub(super) fn build_sinks<'a>(
    sinks: &'a BTreeMap<String, Value>,
    registry: &Registry,
    services: &HostServices,
    problems: &mut Problems,
) -> BTreeMap<&'a str, Option<NamedSink>> {
    let mut built = BTreeMap::new();
    for (name, options) in sinks {
        let path = format!("sinks.{name}");
        let mut options = options.clone();
        let kind = options
            .as_object_mut()
            .and_then(|options| options.remove("kind"));
        let sink = match kind {
            Some(Value::String(kind)) => {
                let mut found = Problems::new();
                let plugin = registry.plugins().find(|plugin| plugin.kind == kind);
                let delivery = plugin
                    .map(|plugin| delivery::extract(&mut options, plugin, &mut found))
                    .unwrap_or_default();
                problems.add_all_under(&path, found);
                // A sink that batches takes its request limit from the services.
                let concurrency = delivery.concurrency.unwrap_or(services.sink_concurrency());
                let services = services.clone().with_sink_concurrency(concurrency);
                match build_sink(name, kind, options, registry, &services) {
                    Ok(sink) => Some(sink.with_options(delivery)),
                    Err(BuildError::UnknownKind { kind, .. }) if kind == "kafka" => {
                        let text = "is not in this program: build it with --features kafka";
                        problems.add(format!("{path}.kind"), text);
                        None
                    }
                    Err(error) => {
                        let mut found = error.into_problems();
                        if let Some(plugin) = plugin {
                            delivery::suggest_keys(plugin, &mut found);
                        }
                        problems.add_all_under(&path, found);
                        None
                    }
                }
            }
            other => {
                let kinds: Vec<&str> = registry.plugins().map(|plugin| plugin.kind).collect();
                let what = match other {
                    None => "is missing",
                    Some(_) => "expected a string",
                };
                let text = format!("{what}: one of {}", kinds.join(", "));
                problems.add(format!("{path}.kind"), text);
                None
            }
        };
        built.insert(name.as_str(), sink);
    }
    built
}

pub(super) fn sink_info(name: &str, options: &Value, sink: &NamedSink) -> SinkInfo {
    let to = sink.describe().map(|described| {
        let region = described.properties.get("region");
        let region = region.map_or_else(String::new, |region| format!(" ({region})"));
        format!("{}{region}", described.address)
    });
    // That of a template names no queue.
    let template = options["queue_url"].as_str();
    let template = template.and_then(|url| url.rsplit('/').next());
    SinkInfo {
        name: name.to_owned(),
        kind: options["kind"].as_str().unwrap_or_default().to_owned(),
        to: to.unwrap_or_else(|| template.unwrap_or_default().to_owned()),
    }
}

/// An SQS sink whose `queue_url` holds this is a template: each tenant has a sink of its own.
const TENANT: &str = "{tenant_id}";

fn build_sink(
    name: &str,
    kind: String,
    options: Value,
    registry: &Registry,
    services: &HostServices,
) -> Result<NamedSink, BuildError> {
    let template = options["queue_url"].as_str().filter(|_| kind == "sqs");
    let Some(template) = template
        .filter(|url| url.contains(TENANT))
        .map(str::to_owned)
    else {
        let built = instantiate(&kind, &options, registry, services)?;
        return Ok(NamedSink::new(name, built));
    };
    let (registry, services) = (registry.clone(), services.clone());
    let build = move |tenant: &str| {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        if !tenant.bytes().all(is_plain) {
            let mut problems = Problems::new();
            let text =
                "this tenant cannot stand in a queue's name: only letters, digits, - and _ can";
            problems.add("queue_url", text);
            return Err(BuildError::Options(problems));
        }
        let mut options = options.clone();
        options["queue_url"] = template.replace(TENANT, tenant).into();
        instantiate(&kind, &options, &registry, &services)
    };
    // Whatever is wrong with the options is found now, and not at a tenant's first hook.
    let key = build("tenant")?.key;
    Ok(NamedSink::per_tenant(name, key, build))
}

fn instantiate(
    kind: &str,
    options: &Value,
    registry: &Registry,
    services: &HostServices,
) -> Result<BuiltSink, BuildError> {
    let mut built = registry.build(kind, options, services)?;
    if built.sink.guarantees().batches
        && let Some(plugin) = registry.plugins().find(|plugin| plugin.kind == kind)
    {
        // A reload reuses a sink with the same key, so the key must cover its request limit.
        let identity = json!([options, services.sink_concurrency()]);
        built.key = SinkKey::new(kind, &identity, (plugin.credentials)(options, services));
    }
    Ok(traced(built))
}
