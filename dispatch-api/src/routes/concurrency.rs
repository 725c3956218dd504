//! Parses the `concurrency` option, a limit on requests in flight that is a number or `"auto"`.

use std::borrow::Cow;
use std::num::NonZeroUsize;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::contract::capacity::Concurrency;
use crate::value;

const MAX_CONCURRENCY: usize = 1_024;

impl<'de> Deserialize<'de> for Concurrency {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let limit = match Value::deserialize(deserializer)? {
            Value::String(text) if text.trim().eq_ignore_ascii_case("auto") => {
                return Ok(Self::Auto);
            }
            // Accept a number as text too, because a value from an environment variable is always
            // text.
            Value::String(text) => value::integer::<usize>(&text).ok(),
            other => other.as_u64().and_then(|limit| limit.try_into().ok()),
        };

        let limit = limit.filter(|limit| *limit <= MAX_CONCURRENCY);
        let expected = || D::Error::custom(format!("expected 1 to {MAX_CONCURRENCY}, or \"auto\""));
        limit
            .and_then(NonZeroUsize::new)
            .map(Self::Fixed)
            .ok_or_else(expected)
    }
}

impl JsonSchema for Concurrency {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Concurrency".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": ["integer", "string"],
            "minimum": 1,
            "maximum": MAX_CONCURRENCY,
            "pattern": "^(auto|[0-9]+)$",
        })
    }
}
