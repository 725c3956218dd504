//! Finds secrets that are placeholders such as `${NAME}`, whose text anyone can guess.
//!
//! They are rejected and never expanded, because a tenant may have supplied the options, and could
//! then read the host's environment.

use serde_json::Value;

use super::mistakes::{enclosed, is_credential, is_variable_name};
use super::redact::without_url_secrets;
use super::{Leaf, OptionsSchema};
use crate::plugin::options::Problems;
use crate::plugin::services::{Extension, HostServices};

/// The problem of each option that [`unexpanded_secrets`] returns.
pub const UNEXPANDED_SECRET: &str = "contains a placeholder such as `${NAME}`, which is not \
    expanded here: replace it with the value itself";

/// Returns the paths of the options that have `${NAME}`, `${NAME:-default}` or `${file:PATH}` in a
/// secret. The credentials and the query of any URL count as secrets.
#[must_use]
pub fn unexpanded_secrets(schema: &OptionsSchema, options: &Value) -> Vec<String> {
    let leaves = schema.leaves(options).into_iter();
    let mut paths = Vec::from_iter(leaves.filter(is_unexpanded).map(|leaf| leaf.path));
    // The items of a list have the same path.
    paths.dedup();
    paths
}

fn is_unexpanded(leaf: &Leaf<'_>) -> bool {
    let text = leaf.value.as_str().unwrap_or_default();
    match count_placeholders(text) {
        0 => false,
        all => is_credential(leaf) || count_placeholders(&without_url_secrets(text)) < all,
    }
}

fn count_placeholders(text: &str) -> usize {
    let names = enclosed(text, "${").filter_map(|inner| inner.split(':').next());
    names.filter(|name| is_variable_name(name)).count()
}

struct LiteralSecrets;

impl Extension for LiteralSecrets {}

/// Makes the registries accept every secret as it is. This is for a host that has expanded the
/// placeholders already, or that calls [`unexpanded_secrets`] itself.
#[must_use]
pub fn with_literal_secrets(services: HostServices) -> HostServices {
    services.with_extension(LiteralSecrets)
}

/// Reports the [`unexpanded_secrets`], unless the services are [literal](with_literal_secrets).
pub(crate) fn check_secrets(
    schema: &OptionsSchema,
    options: &Value,
    services: &HostServices,
) -> Problems {
    let mut problems = Problems::new();
    if services.extension::<LiteralSecrets>().is_none() {
        for path in unexpanded_secrets(schema, options) {
            problems.add_unreadable(path, UNEXPANDED_SECRET);
        }
    }
    problems
}
