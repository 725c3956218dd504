//! Value types and checks shared by the keys of a source.

use dispatch_api::plugin::Problems;
use hyper::header::HeaderName;
use schemars::JsonSchema;
use serde::Deserialize;

#[derive(Clone, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "expected a string or a list of strings")]
#[schemars(inline)]
pub(super) enum OneOrMany<T> {
    One(T),
    Many(Vec<T>),
}

impl<T> OneOrMany<T> {
    pub(super) fn as_slice(&self) -> &[T] {
        match self {
            Self::One(value) => std::slice::from_ref(value),
            Self::Many(values) => values,
        }
    }
}

/// Runs `validate`, and reports its problems under `path`.
pub(super) fn under<T>(
    path: &str,
    problems: &mut Problems,
    validate: impl FnOnce(&mut Problems) -> T,
) -> T {
    let mut found = Problems::new();
    let value = validate(&mut found);
    problems.add_all_under(path, found);
    value
}

pub(super) fn header_name(key: &str, name: &str, problems: &mut Problems) -> Option<HeaderName> {
    problems.ok_at(key, name.parse().map_err(|_| "expected a header name"))
}

/// Checks that `key` is set if `condition` holds, and only then.
pub(super) fn check_dependent(
    key: &str,
    is_set: bool,
    condition: &str,
    holds: bool,
    problems: &mut Problems,
) {
    match (is_set, holds) {
        (false, true) => problems.add(key, format!("required with {condition}")),
        (true, false) => problems.add(key, format!("applies only with {condition}")),
        _ => {}
    }
}
