//! The `format` option, which queue sinks have in addition to the fields of their options struct.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::options::{Problems, read_options};
use crate::message::Format;

const KEY: &str = "format";

/// A sink's options `T`, and its `format` option. [`ManagedSink`](super::ManagedSink) uses this
/// type; only a plugin that implements [`Sink`](crate::Sink) directly needs it.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct WithFormat<T> {
    /// The plugin's own options.
    pub options: T,
    /// What the sink sends as the message body.
    pub format: Format,
}

impl<T: DeserializeOwned + Default + JsonSchema> WithFormat<T> {
    /// Like [`read_options`], but also accepts `format`.
    pub fn read(options: &Value, problems: &mut Problems) -> Self {
        let mut options = options.clone();
        let format = options.as_object_mut().and_then(|table| table.remove(KEY));
        let Extended(options) = read_options(&options, problems);
        let format = format
            .and_then(|format| read_options::<FormatOption>(&json!({KEY: format}), problems).format)
            .unwrap_or_default();
        Self { options, format }
    }

    /// The JSON schema of `T`, with `format` added.
    #[must_use]
    pub fn schema() -> Value {
        schemars::schema_for!(Extended<T>).to_value()
    }
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct FormatOption {
    format: Option<Format>,
}

/// Deserializes as `T`, but lists `format` as a known key. `#[serde(flatten)]` would lose the
/// paths of errors.
#[derive(Default, Deserialize)]
#[serde(transparent)]
struct Extended<T>(T);

impl<T: JsonSchema> JsonSchema for Extended<T> {
    fn schema_name() -> Cow<'static, str> {
        T::schema_name()
    }

    fn schema_id() -> Cow<'static, str> {
        format!("{}::Extended<{}>", module_path!(), T::schema_id()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = T::json_schema(generator);
        let properties = schema.ensure_object().entry("properties");
        properties.or_insert(Value::Null)[KEY] = json!({
            "description": "The message body: `message` is a JSON object with the hook and its \
                metadata, and `raw` is the hook's own body. Raw messages never use the claim \
                check. Default: `message`.",
            "type": ["string", "null"],
            "enum": ["message", "raw", null],
            "default": null,
        });
        schema
    }
}
