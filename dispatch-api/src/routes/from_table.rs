//! Builds a sink from a table of a configuration file.

use std::sync::Arc;

use serde::Serialize;
use serde_json::Value;

use super::delivery_keys::DeliveryKeys;
use super::sink::NamedSink;
use crate::contract::sink::Sink;
use crate::filter::Filter;
use crate::plugin::built::Identity;
use crate::plugin::options::problems::take_hazards;
use crate::plugin::options::{split_kind, suggest_keys};
use crate::plugin::{BuildError, BuiltSink, HostServices, OptionsSchema, Problems, Registry};
use crate::routes::sink::TemplateExt as _;

impl NamedSink {
    /// Builds a sink from a table of TOML, JSON or another serde format.
    ///
    /// | Key | Meaning |
    /// |---|---|
    /// | `kind` | Selects the plugin. Required |
    /// | `filter` | A [`Filter`], such as `{ event_type = "paid" }` |
    /// | `ordering_key` | `{ header = "x-customer" }` or `{ json = "data.customer" }` |
    /// | `ordered` | `true` for strict order |
    /// | `concurrency` | 1 to 1024, or `"auto"` |
    /// | `rate_limit` | `{ rate = 50, burst = 100 }`, in attempts per second |
    ///
    /// The last four are the [`DeliveryOptions`](super::DeliveryOptions), which a
    /// [`Dispatcher`](crate::dispatch::Dispatcher) and a [`Sender`](crate::Sender::for_routes)
    /// apply. All other keys are the plugin's
    /// options, as is any of these that the plugin defines itself. With `{tenant_id}` in an option
    /// that expands it, such as an address or a role, the result is a
    /// [template](NamedSink::per_tenant).
    ///
    /// A filter does not read a message's attributes: see
    /// [`Outgoing::event_type`](crate::Outgoing::event_type). Placeholders such as `${NAME}` are not
    /// expanded, and a secret that contains one is rejected.
    ///
    /// # Errors
    ///
    /// [`BuildError`] if the kind is missing or unknown, or with every problem of the options.
    pub fn from_table(
        name: impl Into<Arc<str>>,
        table: &impl Serialize,
        registry: &Registry,
        services: &HostServices,
    ) -> Result<Self, BuildError> {
        let mut problems = Problems::new();
        let kinds = registry.plugins().map(|plugin| plugin.kind);
        let (kind, mut options) = split_kind(table, kinds).map_err(BuildError::Options)?;
        let unknown_plugin = OptionsSchema::default();
        let schema = registry.schema(&kind).unwrap_or(&unknown_plugin);

        let delivery = DeliveryKeys::extract(&mut options, schema, &mut problems);
        let filter = take_filter(&mut options, schema, &mut problems);
        let hazards = take_hazards(&mut problems);
        problems.add_all_under("", hazards);
        let services = DeliveryKeys::services_for(&delivery, services);

        let mut sink = match build(name.into(), kind, options, registry, services) {
            Ok(sink) => sink,
            Err(BuildError::Options(mut found)) => {
                let keys = [&DeliveryKeys::NAMES[..], &["filter"]].concat();
                suggest_keys(schema.as_json(), &keys, &mut found);
                found.add_all_under("", problems);
                return Err(BuildError::Options(found));
            }
            Err(error) => return Err(error),
        };

        for warning in problems.warnings() {
            tracing::warn!(sink = sink.name(), "{warning}");
        }

        sink.filter = filter;
        let sink = sink.with_options(delivery);
        problems.into_result(sink).map_err(BuildError::Options)
    }
}

fn take_filter(
    options: &mut Value,
    schema: &OptionsSchema,
    problems: &mut Problems,
) -> Option<Filter> {
    if schema.has_option("filter") {
        return None;
    }
    let filter = options.as_object_mut()?.remove("filter");
    Filter::parse(&filter.filter(|it| !it.is_null())?)
        .map_err(|found| problems.add_all_under("filter", found))
        .ok()
}

fn build(
    name: Arc<str>,
    kind: String,
    options: Value,
    registry: &Registry,
    services: HostServices,
) -> Result<NamedSink, BuildError> {
    let schema = registry.schema(&kind);
    let Some(schema) = schema.filter(|it| it.is_per_tenant(&options)).cloned() else {
        return Ok(NamedSink::new(
            name,
            registry.build(&kind, &options, &services)?,
        ));
    };

    let key = registry.key(&kind, &options, &services)?;
    let identity = Identity::of_registry(&key, &services);
    let registry = registry.clone();
    let build = move |tenant: &str| {
        let options = schema.for_tenant(&options, tenant);
        registry.build(&kind, &options.map_err(BuildError::Options)?, &services)
    };

    let sample = build_sample("default", &build)?.sink;
    let build = keeping_sample(&sample, build);
    Ok(NamedSink::template(name, key, identity, build)
        .with_instance_ordering(sample.guarantees().ordering)
        .with_instance_durability(sample.durable()))
}

/// Builds a template for a sample tenant, so that its problems are reported before the first hook.
///
/// # Errors
///
/// Fails if the template accepts neither `tenant` nor an account number as the tenant id.
pub fn build_sample(
    tenant: &str,
    build: impl Fn(&str) -> Result<BuiltSink, BuildError>,
) -> Result<BuiltSink, BuildError> {
    build(tenant).or_else(|error| build("123456789012").map_err(|_| error))
}

/// Wraps `build` so that it owns the template's sample sink. Resources that the instances share
/// through the pool, such as root certificates and credentials, then stay cached when all instances
/// have been dropped as idle.
pub fn keeping_sample<F: Fn(&str) -> Result<BuiltSink, BuildError>>(
    sample: &Arc<dyn Sink>,
    build: F,
) -> impl Fn(&str) -> Result<BuiltSink, BuildError> + use<F> {
    let sample = Arc::clone(sample);
    move |tenant| {
        let _kept = &sample;
        build(tenant)
    }
}
