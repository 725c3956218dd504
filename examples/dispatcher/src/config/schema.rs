//! The JSON schemas from which the configuration reference is generated.

use dispatch_api::__private::DeliveryKeys;
use schemars::{JsonSchema, SchemaGenerator, schema_for};
use serde_json::{Value, json};

use super::dispatch::RawRetry;
use super::file::RawConfig;
use super::routes::{RawSinkReference, RawTenant};
use crate::ingest::RawSource;

/// The schema of the configuration file, without the options of sinks.
pub(crate) fn schema() -> Value {
    let mut generator = SchemaGenerator::default();
    let reference = generator.subschema_for::<RawSinkReference>();
    let sink = json!({"anyOf": [{"type": "string"}, reference]});
    let mut retry = generator.subschema_for::<RawRetry>().to_value();
    retry["description"] = "Overrides keys of `dispatch.retry` for this source's hooks.".into();
    let mut schema = generator.into_root_schema_for::<RawConfig>().to_value();

    // `routes` reads these keys from plain values, which have no schema of their own.
    let source = properties_of::<RawSource>(&mut schema);
    source["sinks"] = json!({
        "description": "The sinks that receive this source's hooks: names, or tables with `name` \
                        and `filter`. Required.",
        "type": "array",
        "items": sink,
    });
    source["forward_headers"] = json!({
        "description": "The request headers that sinks receive: a list of names, each of which may \
                        end in `*`. The sender's credentials are never forwarded. Private headers \
                        must be listed. So must the signature, by its full name, for a tenant other \
                        than `default` at a source without `tenant`: `[\"*\", \"NAME\"]` adds a \
                        header to the default. Default `\"default\"`: all but these and transport \
                        headers.",
        "anyOf": [
            {"type": "string", "const": "default"},
            {"type": "array", "items": {"type": "string"}},
        ],
    });
    source["retry"] = retry;
    properties_of::<RawTenant>(&mut schema)["sinks"]["items"] = sink;
    schema
}

fn properties_of<T: JsonSchema>(root: &mut Value) -> &mut Value {
    &mut root["$defs"][&*T::schema_name()]["properties"]
}

/// The schema of the options that every sink has.
pub(crate) fn sink_options_schema() -> Value {
    let mut schema = schema_for!(DeliveryKeys).to_value();
    schema["properties"]["kind"] = json!({
        "type": "string",
        "description": "The name of the plugin, as listed by `dispatcher plugins`. Required.",
    });
    schema["required"] = json!(["kind"]);
    schema
}
