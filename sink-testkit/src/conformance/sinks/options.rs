//! Reads a plugin's options from its JSON schema.

use serde_json::{Map, Value};

use crate::conformance::context::Context;

/// One option in the schema.
pub(super) struct SchemaOption {
    /// The keys from the root of the options to this option.
    pub(super) keys: Vec<String>,
    /// The type of value that the option accepts.
    pub(super) value_type: ValueType,
    /// Whether the schema marks the option as a secret, with `writeOnly`.
    pub(super) is_secret: bool,
    /// Whether the option has a description.
    pub(super) is_described: bool,
}

/// The type of value that an option accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueType {
    Integer {
        least: u64,
        most: Option<u64>,
    },
    Text,
    Flag,
    List,
    Table,
    /// A type for which the cases generate no invalid values.
    Other,
}

impl SchemaOption {
    /// Returns the dotted path under which problems with this option are reported.
    pub(super) fn path(&self) -> String {
        self.keys.join(".")
    }

    /// Returns whether the option's name ends in a unit of time.
    pub(super) fn is_time(&self) -> bool {
        let name = self.keys.last().map_or("", |name| &**name);
        let units = ["_ms", "_secs", "_seconds"];
        units.iter().any(|unit| name.ends_with(unit))
    }

    /// Returns a copy of `options` in which this option has the given value.
    pub(super) fn set(&self, options: &Value, value: impl Into<Value>) -> Value {
        let mut options = options.clone();
        set(&mut options, &self.keys, value.into());
        options
    }
}

fn set(options: &mut Value, keys: &[String], value: Value) {
    let Some((first, rest)) = keys.split_first() else {
        *options = value;
        return;
    };
    if !options.is_object() {
        *options = Value::Object(Map::new());
    }
    set(&mut options[first], rest, value);
}

/// Returns the value nearest to `bytes` that the plugin's schema allows for `max_message_bytes`.
pub(super) fn allowed_limit(context: &Context<'_>, bytes: usize) -> usize {
    let options = schema_options(&(context.plugin().schema)());
    let option = options.iter().find(|it| it.path() == "max_message_bytes");
    let Some(ValueType::Integer { least, most }) = option.map(|it| it.value_type) else {
        return bytes;
    };

    let nearest = (bytes as u64).min(most.unwrap_or(u64::MAX)).max(least);
    usize::try_from(nearest).unwrap_or(bytes)
}

/// Returns every option in a schema, including tables and the options nested in them.
pub(super) fn schema_options(schema: &Value) -> Vec<SchemaOption> {
    let mut found = Vec::new();
    collect(schema, schema, &[], &mut found);
    found
}

fn collect(table: &Value, root: &Value, above: &[String], found: &mut Vec<SchemaOption>) {
    let Some(Value::Object(properties)) = table.get("properties") else {
        return;
    };
    for (name, property) in properties {
        let keys = [above, std::slice::from_ref(name)].concat();
        let resolved = resolved(property, root);
        let keyword = |word: &str| property.get(word).or_else(|| resolved?.get(word));
        found.push(SchemaOption {
            value_type: resolved.map_or(ValueType::Other, value_type),
            is_secret: keyword("writeOnly") == Some(&Value::Bool(true)),
            is_described: keyword("description")
                .and_then(Value::as_str)
                .is_some_and(|text| !text.trim().is_empty()),
            keys: keys.clone(),
        });

        if let Some(table) = resolved
            && keys.len() < 5
        {
            collect(table, root, &keys, found);
        }
    }
}

/// Resolves a property to a single schema, following references and ignoring a `null` alternative.
/// Returns `None` if several alternatives remain.
fn resolved<'s>(schema: &'s Value, root: &'s Value) -> Option<&'s Value> {
    if let Some(target) = schema.get("$ref").and_then(Value::as_str) {
        return resolved(root.pointer(target.strip_prefix('#')?)?, root);
    }
    for word in ["anyOf", "oneOf", "allOf"] {
        if let Some(Value::Array(alternatives)) = schema.get(word) {
            let is_null = |one: &&Value| one.get("type").and_then(Value::as_str) == Some("null");
            let mut others = alternatives.iter().filter(|one| !is_null(one));
            return match (others.next(), others.next()) {
                (Some(only), None) => resolved(only, root),
                _ => None,
            };
        }
    }
    Some(schema)
}

fn value_type(schema: &Value) -> ValueType {
    let names = match schema.get("type") {
        Some(Value::String(name)) => vec![&**name],
        Some(Value::Array(names)) => names.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    };
    let names: Vec<&str> = names.into_iter().filter(|name| *name != "null").collect();
    let bound = |word: &str| schema.get(word).and_then(Value::as_u64);
    match *names {
        ["integer"] => ValueType::Integer {
            least: bound("minimum").unwrap_or(0),
            most: bound("maximum"),
        },
        ["string"] if schema.get("enum").is_none() => ValueType::Text,
        ["boolean"] => ValueType::Flag,
        ["array"] => ValueType::List,
        ["object"] => ValueType::Table,
        _ => ValueType::Other,
    }
}
