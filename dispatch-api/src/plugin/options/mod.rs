//! Reads a plugin's options and reports every problem at once, each with its key.

mod coerce;
pub(crate) mod ignored;
pub(crate) mod problems;
mod schema;
#[cfg(test)]
mod tests;
mod validate;

use std::num::NonZeroUsize;

use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::coerce::coerce;
pub use self::coerce::normalize;
pub(crate) use self::problems::join;
use self::problems::{MAX_ERRORS, is_within};
pub use self::problems::{Problem, Problems, shown, unknown};
use self::validate::{check_table, range_problem, remove_unknown_keys};
use crate::contract::message::DEFAULT_INLINE_MAX_BYTES;

/// Reads options into a struct whose fields all have defaults.
///
/// Unknown keys are reported at every depth, with the closest known key. Each value of a wrong type
/// is reported and replaced by its default, so that one run shows every error. Problems never
/// contain values.
///
/// Values are first [normalized](normalize), so that a field `timeout_ms: u64` also accepts `"5s"`.
///
/// The struct's JSON schema defines the known keys and these further checks:
///
/// | Attribute | Problem |
/// |---|---|
/// | `#[schemars(range(min = 1, max = 60_000))]` | `expected 1 to 60000` |
/// | `#[schemars(length(min = 1, max = 255))]` on a string or a list | `expected 1 to 255 characters` or `entries` |
/// | `#[schemars(extend("required" = ["path"]))]` on the struct | `missing`, if the value is absent, blank or an empty list |
/// | `#[schemars(example = "/var/log/hooks")]` on a required field | `missing: set it, such as "/var/log/hooks"` |
pub fn read_options<T>(options: &Value, problems: &mut Problems) -> T
where
    T: DeserializeOwned + Default + JsonSchema,
{
    if !options.is_object() {
        problems.add_unreadable(
            "",
            format!("expected a table, found {}", name_of_type(options)),
        );
        return T::default();
    }

    let mut options = options.clone();
    let schema = schema::cached::<T>();
    remove_unknown_keys(&mut options, &schema, &schema, "", problems);
    let failures = coerce(&mut options, &schema, problems);

    let mut is_checked = false;
    for _ in 0..MAX_ERRORS {
        let error = match serde_path_to_error::deserialize::<_, T>(&options) {
            Ok(read) if is_checked => return read,
            // Check the schema's constraints, and deserialize again without the rejected values.
            Ok(_) => {
                check_table(&mut options, &schema, &schema, "", problems);
                is_checked = true;
                continue;
            }
            Err(error) => error,
        };

        let keys: Vec<String> = error
            .path()
            .iter()
            .map_while(|segment| match segment {
                serde_path_to_error::Segment::Map { key } => Some(key.clone()),
                _ => None,
            })
            .collect();
        let path = error.path().to_string();
        let path = if keys.is_empty() { "" } else { &*path };
        match failures
            .iter()
            .find(|failure| is_within(&failure.path, path))
        {
            Some(failure) => problems.add_unreadable(&failure.path, failure.error),
            None => {
                let problem = range_problem(&options, &schema, &keys)
                    .unwrap_or_else(|| expectation(&error.inner().to_string()));
                problems.add_unreadable(path, problem);
            }
        }

        // Serde stops at its first error, so remove that value to find the next one.
        if !remove(&mut options, &keys) {
            break;
        }
    }
    T::default()
}

/// Rewrites the problems about unknown keys, so that their suggestions include `keys`. The registry
/// removes those keys before the plugin reads its options.
pub(crate) fn suggest_keys(schema: &Value, keys: &[&str], problems: &mut Problems) {
    let Some(properties) = schema["properties"].as_object() else {
        return;
    };
    let own = || properties.keys().map(String::as_str);
    let unknown_keys: Vec<_> = problems
        .iter()
        .filter(|problem| problem.text == unknown("key", &problem.path, own()))
        .map(|problem| problem.path.clone())
        .collect();
    for key in unknown_keys {
        problems.explain(
            &key,
            unknown("key", &key, own().chain(keys.iter().copied())),
        );
    }
}

/// Splits a table of any serde format into its `kind` and its other keys.
pub(crate) fn split_kind<'a>(
    table: &impl Serialize,
    known: impl Iterator<Item = &'a str>,
) -> Result<(String, Value), Problems> {
    let mut options = serde_json::to_value(table).unwrap_or_default();
    if let Some(Value::String(kind)) = options.as_object_mut().and_then(|it| it.remove("kind")) {
        return Ok((kind, options));
    }
    let (mut problems, known) = (Problems::new(), Vec::from_iter(known).join(", "));
    problems.add("kind", format!("expected one of: {known}"));
    Err(problems)
}

/// Resolves a sink's `inline_max_bytes` option.
///
/// The default is 64 KiB, or half of `max_message_bytes` if that is less. Adds a problem if a body
/// of the configured size would not fit in a message.
pub fn inline_limit(
    inline_max_bytes: Option<u64>,
    max_message_bytes: Option<u64>,
    problems: &mut Problems,
) -> NonZeroUsize {
    let half = max_message_bytes.unwrap_or(u64::MAX) / 2;
    let bytes = inline_max_bytes.unwrap_or(half.min(DEFAULT_INLINE_MAX_BYTES.get() as u64));

    // Base64 encodes three bytes as four, and the message needs room for its metadata too.
    if let Some(max) = max_message_bytes
        && inline_max_bytes.is_some()
        && bytes / 3 * 4 >= max
    {
        problems.add(
            "inline_max_bytes",
            format!(
                "expected less than three quarters of max_message_bytes ({max}): bodies are \
                 base64-encoded, so a larger one would not fit in a message"
            ),
        );
    }

    let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
    NonZeroUsize::new(bytes).unwrap_or(NonZeroUsize::MIN)
}

/// Removes the value at `keys`, so that its default is read instead.
fn remove(value: &mut Value, keys: &[String]) -> bool {
    let Some((last, parents)) = keys.split_last() else {
        return false;
    };
    parents
        .iter()
        .try_fold(value, |value, key| value.get_mut(key))
        .and_then(Value::as_object_mut)
        .and_then(|members| members.remove(last))
        .is_some()
}

/// Extracts the expected type from a deserializer's message, and omits the value that it quotes.
fn expectation(message: &str) -> String {
    let Some((_, expected)) = message.rsplit_once("expected ") else {
        return "invalid value for this key".to_owned();
    };
    let expected = match expected {
        "u8" => "a whole number, 0 to 255",
        "u16" => "a whole number, 0 to 65535",
        "u32" | "u64" | "usize" => "a whole number, 0 or more",
        "i16" | "i32" | "i64" | "isize" => "a whole number",
        "f32" | "f64" => "a number",
        "a boolean" => "true or false",
        "a sequence" => "a list",
        "a map" => "a table",
        "a tuple of size 2" => "a list of two",
        // The name of a Rust struct means nothing to the user.
        expected if expected.starts_with("struct ") => "a table",
        other => other,
    };
    format!("expected {expected}")
}

fn name_of_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "a table",
    }
}
