//! The JSON schema of a filter.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::json;

use super::Filter;
use super::parse::{MAX_CONDITIONS, MAX_VALUE_BYTES, MAX_VALUES};

impl JsonSchema for Filter {
    fn schema_name() -> Cow<'static, str> {
        "Filter".into()
    }

    fn schema_id() -> Cow<'static, str> {
        "dispatch_api::filter::Filter".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let filter = generator.subschema_for::<Self>();
        let condition = generator.subschema_for::<Condition>();
        json_schema!({
            "description": "Selects hooks. A table with one key: `all`, `any`, `not`, \
                `event_type`, `tenant`, `content_type`, `header.NAME` or `json.PATH`.",
            "type": "object",
            "minProperties": 1,
            "maxProperties": 1,
            "patternProperties": {
                "^(all|any)$": {
                    "type": "array",
                    "items": filter,
                    "minItems": 1,
                    "maxItems": MAX_CONDITIONS,
                },
                "^not$": filter,
                r"^(event_type|tenant|content_type|(header|json)\..+)$": condition,
                "^(header|json)$": {"type": "object", "additionalProperties": condition},
            },
            "additionalProperties": false,
            "examples": [{"event_type": {"prefix": "invoice."}}],
        })
    }
}

struct Condition;

impl JsonSchema for Condition {
    fn schema_name() -> Cow<'static, str> {
        "FilterCondition".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let value = json!({"type": ["string", "integer", "boolean"], "maxLength": MAX_VALUE_BYTES});
        let list = json!({"type": "array", "items": value, "minItems": 1, "maxItems": MAX_VALUES});
        json_schema!({
            "description": "A value, a list of values, or a table with one operator.",
            "anyOf": [value, list, {
                "type": "object",
                "minProperties": 1,
                "maxProperties": 1,
                "properties": {
                    "eq": value,
                    "neq": value,
                    "in": list,
                    "not_in": list,
                    "prefix": value,
                    "suffix": value,
                    "exists": {"type": "boolean"},
                },
                "additionalProperties": false,
            }],
        })
    }
}
