//! The options `format` and `attributes`, which queue sinks have in addition to the fields of their
//! options struct.

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::options::{Problems, read_options};
use crate::contract::message::Format;
use crate::contract::message::additions::check_attribute_name;

const FORMAT: &str = "format";
const ATTRIBUTES: &str = "attributes";

/// A sink's options `T`, and its options `format` and `attributes`.
/// [`ManagedSink`](super::ManagedSink) uses this type; only a plugin that implements
/// [`Sink`](crate::Sink) directly needs it.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct WithFormat<T> {
    /// The plugin's own options.
    pub options: T,
    /// The format of the message body.
    pub format: Format,
    /// The attributes that the sink adds to every message, unless the message has one of that name.
    pub attributes: Vec<(String, String)>,
}

impl<T: DeserializeOwned + Default + JsonSchema> WithFormat<T> {
    /// Like [`read_options`], but also accepts `format`.
    pub fn read(options: &Value, problems: &mut Problems) -> Self {
        Self::read_extended::<false>(options, problems)
    }

    /// Like [`WithFormat::read`], but also accepts `attributes`. The plugin must still check them
    /// against the rules of its destination.
    pub fn read_with_attributes(options: &Value, problems: &mut Problems) -> Self {
        Self::read_extended::<true>(options, problems)
    }

    fn read_extended<const HAS_ATTRIBUTES: bool>(options: &Value, problems: &mut Problems) -> Self {
        let mut options = options.clone();
        let keys = [Some(FORMAT), HAS_ATTRIBUTES.then_some(ATTRIBUTES)];
        let shared: Map<_, _> = keys
            .into_iter()
            .filter_map(|key| options.as_object_mut()?.remove_entry(key?))
            .filter(|(_, value)| !value.is_null())
            .collect();

        let Extended::<T, HAS_ATTRIBUTES>(options) = read_options(&options, problems);
        let shared: SharedOptions = read_options(&shared.into(), problems);
        for name in shared.attributes.keys() {
            problems.ok_at(format!("{ATTRIBUTES}.{name}"), check_attribute_name(name));
        }

        Self {
            options,
            format: shared.format.unwrap_or_default(),
            attributes: shared.attributes.into_iter().collect(),
        }
    }

    /// The JSON schema of `T`, with `format` added.
    #[must_use]
    pub fn schema() -> Value {
        schemars::schema_for!(Extended<T, false>).to_value()
    }

    /// The JSON schema of `T`, with `format` and `attributes` added.
    #[must_use]
    pub fn schema_with_attributes() -> Value {
        schemars::schema_for!(Extended<T, true>).to_value()
    }
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct SharedOptions {
    format: Option<Format>,
    attributes: BTreeMap<String, String>,
}

/// Deserializes as `T`, but lists the shared options as known keys. `#[serde(flatten)]` would lose
/// the paths of errors.
#[derive(Default, Deserialize)]
#[serde(transparent)]
struct Extended<T, const HAS_ATTRIBUTES: bool>(T);

impl<T: JsonSchema, const HAS_ATTRIBUTES: bool> JsonSchema for Extended<T, HAS_ATTRIBUTES> {
    fn schema_name() -> Cow<'static, str> {
        T::schema_name()
    }

    fn schema_id() -> Cow<'static, str> {
        let (module, inner) = (module_path!(), T::schema_id());
        format!("{module}::Extended<{inner}, {HAS_ATTRIBUTES}>").into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = T::json_schema(generator);
        let properties = schema.ensure_object().entry("properties");
        let properties = properties.or_insert(Value::Null);

        properties[FORMAT] = json!({
            "description": "The message body: `message` is a JSON object with the hook and its \
                metadata, and `raw` is the hook's own body. Raw messages never use the claim \
                check. Default: `message`.",
            "type": ["string", "null"],
            "enum": ["message", "raw", null],
            "default": null,
        });

        if HAS_ATTRIBUTES {
            properties[ATTRIBUTES] = json!({
                "description": "Attributes or headers to add to every message, such as \
                    `{ env = \"prod\" }`. Default: none.",
                "type": ["object", "null"],
                "additionalProperties": { "type": "string" },
                "default": null,
            });
        }
        schema
    }
}
