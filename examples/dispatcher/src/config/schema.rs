//! The JSON schemas from which the configuration reference is generated.

use schemars::schema_for;
use serde_json::{Value, json};

use super::RawConfig;
use super::delivery::RawOptions;

/// The schema of the configuration file, without the options of sinks.
pub(crate) fn schema() -> Value {
    schema_for!(RawConfig).to_value()
}

/// The schema of the options that every sink has.
pub(crate) fn sink_options_schema() -> Value {
    let mut schema = schema_for!(RawOptions).to_value();
    schema["properties"]["kind"] = json!({
        "type": "string",
        "description": "The name of the plugin, as listed by `dispatcher sinks`. Required.",
    });
    schema["required"] = json!(["kind"]);
    schema
}
