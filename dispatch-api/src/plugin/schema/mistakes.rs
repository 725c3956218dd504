//! Finds option values that are valid but probably unintended.

use serde_json::Value;

use super::redact::{is_blank, is_secret_name};
use super::{Leaf, OptionsSchema};
use crate::plugin::options::{Problems, shown};

const BLANK: &str = "is blank, and may count as not set: enter the value, or remove the option";
const VARIABLE: &str = "looks like a variable, but is used as literal text: if it is one, send its \
                        value instead";

/// For options that come from an API: warns of credentials that are blank or have the form `$NAME`.
/// The warnings never quote a value.
pub fn warn_of_unset_credentials(schema: &OptionsSchema, options: &Value, problems: &mut Problems) {
    let mut warnings = Vec::new();
    for leaf in schema.leaves_with_blanks(options) {
        let Some(text) = leaf.value.as_str() else {
            continue;
        };
        let is_credential = is_credential(&leaf);
        if is_credential && is_blank(leaf.value) {
            warnings.push((leaf.path, BLANK));
        } else if is_credential && is_bare_variable(text) {
            warnings.push((leaf.path, VARIABLE));
        }
    }

    // The items of a list have the same path, so they can produce identical warnings.
    warnings.dedup();
    for (path, text) in warnings {
        problems.warn(shown(&path, 200), text);
    }
}

/// Returns the paths of the options that expand `{tenant_id}` and have another name in braces, such
/// as `{tenant}`.
#[must_use]
pub fn unknown_placeholders(schema: &OptionsSchema, options: &Value) -> Vec<String> {
    let has_other = |text| enclosed(text, "{").any(|name| name != "tenant_id");
    schema
        .leaves(options)
        .into_iter()
        .filter(|leaf| leaf.marks.template == Some("tenant"))
        .filter(|leaf| leaf.value.as_str().is_some_and(has_other))
        .map(|leaf| leaf.path)
        .collect()
}

/// Whether the option is a secret, or the id of one.
pub(super) fn is_credential(leaf: &Leaf<'_>) -> bool {
    leaf.marks.is_secret || is_secret_name(&leaf.path) || leaf.path.ends_with("key_id")
}

/// Whether `text` is `$NAME`, in capitals. A random password can start with `$`, but is unlikely to
/// lack lower-case letters.
fn is_bare_variable(text: &str) -> bool {
    let name = text.strip_prefix('$');
    name.is_some_and(|name| is_variable_name(name) && !name.contains(char::is_lowercase))
}

pub(super) fn is_variable_name(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Returns the text between each `opening` and the next closing brace.
pub(super) fn enclosed<'a>(text: &'a str, opening: &'a str) -> impl Iterator<Item = &'a str> {
    let parts = text.split(opening).skip(1);
    parts.filter_map(|part| Some(part.split_once('}')?.0))
}
