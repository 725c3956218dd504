//! The configuration keys of a queue source that the exhaustive [`QueueOptions`] cannot gain.

use std::borrow::Cow;

use dispatch_api::plugin::{Problems, read_options};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::options::QueueOptions;

const FIFO_BATCHES: &str = "fifo_batches";

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct AddedOptions {
    /// Whether to receive and delete up to ten messages of a FIFO group at a time. A crash then
    /// repeats up to ten, and a failing message uses attempts of those behind it. Default: false.
    fifo_batches: Option<bool>,
}

/// All options of a queue source. Only `queue` is deserialized, because `#[serde(flatten)]` would
/// lose the paths of errors.
#[derive(Default, Deserialize)]
#[serde(transparent)]
pub(super) struct SourceOptions {
    pub(super) queue: QueueOptions,
    #[serde(skip)]
    pub(super) fifo_batches: bool,
}

impl SourceOptions {
    pub(super) fn read(options: &Value, problems: &mut Problems) -> Self {
        let mut options = options.clone();
        let added = options
            .as_object_mut()
            .and_then(|it| it.remove_entry(FIFO_BATCHES));
        let added: AddedOptions = read_options(&Map::from_iter(added).into(), problems);
        Self {
            fifo_batches: added.fifo_batches.unwrap_or(false),
            ..read_options(&options, problems)
        }
    }
}

impl JsonSchema for SourceOptions {
    fn schema_name() -> Cow<'static, str> {
        QueueOptions::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = QueueOptions::json_schema(generator);
        let mut added = AddedOptions::json_schema(generator).to_value();
        let properties = schema.ensure_object().entry("properties");
        properties.or_insert(Value::Null)[FIFO_BATCHES] = added["properties"][FIFO_BATCHES].take();
        schema
    }
}
