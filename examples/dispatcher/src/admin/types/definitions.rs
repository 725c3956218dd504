//! Definitions of tenants and sources. Their keys depend on the linked plugins, so the
//! configuration reader validates them, and the schemas describe only the common keys.
//!
//! They hold secrets, and therefore do not implement `Debug`.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::openapi::schema::SchemaType;
use utoipa::openapi::{ArrayBuilder, ObjectBuilder, RefOr, Schema, Type};
use utoipa::{PartialSchema, ToSchema};

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct TenantDefinition(pub(crate) Map<String, Value>);

impl ToSchema for TenantDefinition {}

impl PartialSchema for TenantDefinition {
    fn schema() -> RefOr<Schema> {
        let sinks = sinks()
            .schema_type(SchemaType::from_iter([Type::Array, Type::Null]))
            .description(Some(
                "With `null`, the tenant uses the sinks of each source.",
            ));
        let keep = "Keeps the stored secrets of each sink that is sent as it was read, apart from its \
                    filter and delivery options.";
        described(
            Type::Object,
            "The sinks that receive all hooks of a tenant.",
        )
        .property("sinks", sinks)
        .property("keep_unchanged", described(Type::Boolean, keep))
        .required("sinks")
        .into()
    }
}

#[derive(Deserialize)]
#[serde(transparent)]
pub(crate) struct SourceDefinition(pub(crate) Map<String, Value>);

impl ToSchema for SourceDefinition {}

impl PartialSchema for SourceDefinition {
    fn schema() -> RefOr<Schema> {
        let source = "The keys of `[sources.NAME]` in the configuration, with inline sinks. \
                      `provider` or `verify` is required.";
        let name = "Required for creation, and ignored otherwise.";
        let name = described(Type::String, name).pattern(Some("^[A-Za-z0-9_-]{1,64}$"));
        let keep = "Keeps the stored secrets of each sink that is sent as it was read, apart from its \
                    filter and delivery options, and those of the source if only its sinks differ.";
        let sinks = sinks()
            .min_items(None)
            .schema_type(SchemaType::from_iter([Type::Array, Type::Null]))
            .description(Some(
                "Without any, the source uses its tenant's own sinks, which must exist.",
            ));
        described(Type::Object, source)
            .property("name", name)
            .property("sinks", sinks)
            .property("keep_unchanged", described(Type::Boolean, keep))
            .into()
    }
}

fn sinks() -> ArrayBuilder {
    let sink =
        "The keys of `[sinks.NAME]`. `dispatcher plugins --json` lists each plugin's options.";
    let name = "Identifies the sink within its tenant or source.";
    let kind = "The plugin, or `configured` for a sink of the configuration file. Also `type`.";
    let filter = "Selects the hooks that the sink receives.";
    let sink = described(Type::Object, sink)
        .property("name", described(Type::String, name))
        .property("kind", described(Type::String, kind))
        .property("filter", described(Type::Object, filter));
    ArrayBuilder::new().items(sink).min_items(Some(1))
}

fn described(kind: Type, description: &str) -> ObjectBuilder {
    ObjectBuilder::new()
        .schema_type(kind)
        .description(Some(description))
}
