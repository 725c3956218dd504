//! Generates and navigates the JSON schemas of option types.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use schemars::JsonSchema;
use serde_json::Value;

/// The schema of `T`, generated once: generating it costs more than building most sinks.
pub(super) fn cached<T: JsonSchema>() -> Arc<Value> {
    static SCHEMAS: RwLock<BTreeMap<usize, Arc<Value>>> = RwLock::new(BTreeMap::new());

    // The cache key is the address of the function that generates the schema. `TypeId` would
    // require `T: 'static`, and a type name is ambiguous, because two versions of a crate share
    // their type names. Two functions share an address only if they behave identically.
    let generate: fn() -> Value = || schemars::schema_for!(T).to_value();
    let key = generate as usize;
    if let Some(schema) = SCHEMAS
        .read()
        .unwrap_or_else(PoisonError::into_inner)
        .get(&key)
    {
        return Arc::clone(schema);
    }

    let schema = Arc::new(generate());
    let mut schemas = SCHEMAS.write().unwrap_or_else(PoisonError::into_inner);
    Arc::clone(schemas.entry(key).or_insert(schema))
}

/// `schemas` and every schema that they lead to through `$ref`, `anyOf`, `oneOf` and `allOf`.
pub(super) fn alternatives<'a>(
    schemas: impl IntoIterator<Item = &'a Value>,
    root: &'a Value,
) -> Vec<&'a Value> {
    let mut found: Vec<&Value> = schemas.into_iter().collect();
    let mut next = 0;
    while let Some(&schema) = found.get(next) {
        for branch in branches(schema, root) {
            // References can form a cycle.
            if !found.iter().any(|known| std::ptr::eq(*known, branch)) {
                found.push(branch);
            }
        }
        next += 1;
    }
    found
}

/// The schemas to which `schema` delegates directly.
pub(super) fn branches<'a>(schema: &'a Value, root: &'a Value) -> impl Iterator<Item = &'a Value> {
    let combined = ["anyOf", "oneOf", "allOf"]
        .into_iter()
        .filter_map(|keyword| schema.get(keyword)?.as_array())
        .flatten();
    target_of_reference(schema, root)
        .into_iter()
        .chain(combined)
}

pub(super) fn target_of_reference<'a>(schema: &Value, root: &'a Value) -> Option<&'a Value> {
    let pointer = schema.get("$ref")?.as_str()?.strip_prefix('#')?;
    root.pointer(pointer)
}
