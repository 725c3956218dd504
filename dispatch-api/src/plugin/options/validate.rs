//! Checks options against their schema: known keys, required keys and bounds.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::problems::{Problems, join, unknown};
use super::schema::{alternatives, target_of_reference};

pub(super) fn remove_unknown_keys(
    value: &mut Value,
    schema: &Value,
    root: &Value,
    path: &str,
    problems: &mut Problems,
) {
    let Some((members, known)) = table(value, schema, root) else {
        return;
    };

    let names: BTreeSet<&str> = known.iter().map(|(name, _)| &**name).collect();
    members.retain(|key, _| {
        let is_known = names.contains(&**key);
        if !is_known {
            problems.add(join(path, key), unknown("key", key, names.iter().copied()));
        }
        is_known
    });

    for (name, schema) in known {
        if let Some(member) = members.get_mut(&name) {
            remove_unknown_keys(member, schema, root, &join(path, &name), problems);
        }
    }
}

/// Reports required keys that are missing, and removes values out of bounds, at every depth.
pub(super) fn check_table(
    value: &mut Value,
    schema: &Value,
    root: &Value,
    path: &str,
    problems: &mut Problems,
) {
    let Some((members, known)) = table(value, schema, root) else {
        return;
    };

    for (name, member_schema) in known {
        let path = join(path, &name);
        if is_required(schema, root, &name) && members.get(&name).is_none_or(is_blank) {
            problems.add_unreadable(path, missing(member_schema));
            continue;
        }

        let Some(member) = members.get_mut(&name) else {
            continue;
        };
        match bounds_problem(member, member_schema) {
            Some(problem) => {
                problems.add_unreadable(path, problem);
                members.remove(&name);
            }
            None => check_table(member, member_schema, root, &path, problems),
        }
    }
}

fn is_required(schema: &Value, root: &Value, name: &str) -> bool {
    if let Some(names) = schema.get("required").and_then(Value::as_array) {
        return names.iter().any(|required| required == name);
    }
    // An optional table is an `anyOf` of the table and null. Other alternatives are not followed,
    // because each may require different keys.
    let optional = match schema
        .get("anyOf")
        .and_then(Value::as_array)
        .map(Vec::as_slice)
    {
        Some([table, other]) if other["type"] == "null" => Some(table),
        _ => None,
    };
    let target = target_of_reference(schema, root).or(optional);
    target.is_some_and(|target| is_required(target, root, name))
}

fn is_blank(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.trim().is_empty(),
        Value::Array(entries) => entries.is_empty(),
        _ => false,
    }
}

fn missing(schema: &Value) -> String {
    match schema.pointer("/examples/0") {
        Some(example) => format!("missing: set it, such as {example}"),
        None => "missing".to_owned(),
    }
}

/// Describes the range of the option at `keys`, if it holds a whole number outside that range. The
/// deserializer knows only the range of the Rust type, which is usually wider.
pub(super) fn range_problem(options: &Value, root: &Value, keys: &[String]) -> Option<String> {
    let (mut value, mut schemas) = (options, alternatives([root], root));
    for key in keys {
        value = value.get(key)?;
        let declared = schemas.iter().filter_map(|schema| {
            schema["properties"]
                .get(key)
                .or(schema.get("additionalProperties"))
        });
        schemas = alternatives(declared, root);
    }

    let is_whole = value.is_i64() || value.is_u64();
    let bounded = schemas.iter().find(|it| it.get("maximum").is_some())?;
    bounds_problem(value, bounded).filter(|_| is_whole)
}

/// Describes the schema's bounds if a number, or the length of a string or list, violates them.
fn bounds_problem(value: &Value, schema: &Value) -> Option<String> {
    let (size, [least, most], unit) = match value {
        Value::Number(number) => (number.as_f64()?, ["minimum", "maximum"], ""),
        Value::String(text) => (
            text.chars().count() as f64,
            ["minLength", "maxLength"],
            " characters",
        ),
        Value::Array(entries) => (entries.len() as f64, ["minItems", "maxItems"], " entries"),
        _ => return None,
    };

    let [least, most] = [least, most].map(|bound| schema.get(bound));
    let is_within = least
        .and_then(Value::as_f64)
        .is_none_or(|least| size >= least)
        && most.and_then(Value::as_f64).is_none_or(|most| size <= most);
    if is_within {
        return None;
    }

    Some(match (least, most) {
        (Some(least), Some(most)) => format!("expected {least} to {most}{unit}"),
        (Some(least), None) => format!("expected {least} or more{unit}"),
        (None, most) => format!("expected at most {}{unit}", most.unwrap_or(&Value::Null)),
    })
}

/// The keys that a table's schema knows, each with its own schema.
type KnownKeys<'s> = Vec<(String, &'s Value)>;

/// Returns the members of a table and its known keys. If the schema allows any key, every key that
/// is present counts as known. Returns `None` if the value is not a table, or the schema does not
/// describe its members.
fn table<'v, 's>(
    value: &'v mut Value,
    schema: &'s Value,
    root: &'s Value,
) -> Option<(&'v mut Map<String, Value>, KnownKeys<'s>)> {
    let members = value.as_object_mut()?;
    let mut known = Vec::new();
    for alternative in alternatives([schema], root) {
        // Patterns are not evaluated: the parser of such a table checks its keys.
        if alternative.get("patternProperties").is_some() {
            return None;
        }
        let properties = alternative["properties"].as_object().into_iter().flatten();
        known.extend(properties.map(|(name, schema)| (name.clone(), schema)));
    }
    if known.is_empty() {
        let schema = schema_of_any_key(schema, root)?;
        known = members.keys().map(|key| (key.clone(), schema)).collect();
    }
    Some((members, known))
}

/// Returns the schema that applies to every member of a table that allows any key.
fn schema_of_any_key<'a>(schema: &'a Value, root: &'a Value) -> Option<&'a Value> {
    match schema.get("additionalProperties") {
        Some(members) => Some(members),
        None => schema_of_any_key(target_of_reference(schema, root)?, root),
    }
}
