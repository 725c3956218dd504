//! Hides the secrets in a plugin's options.

use serde_json::Value;

use super::{Marks, OptionsSchema};

/// Replaces a value that must not be shown.
pub const REDACTED: &str = "[REDACTED]";

/// Parts of option names that indicate a secret, in lower case and without separators.
const SECRET_WORDS: [&str; 9] = [
    "apikey",
    "authorization",
    "credential",
    "passphrase",
    "passwd",
    "password",
    "privatekey",
    "secret",
    "token",
];

impl OptionsSchema {
    /// Hides options that are marked `writeOnly`, are named like a password, secret or token, or
    /// are unknown to the schema. In other options it hides the credentials and queries of URLs.
    ///
    /// A blank value is not hidden, so that it does not appear to be set.
    pub fn redact(&self, options: &mut Value) {
        if options.is_object() {
            self.redact_value(options, &self.0);
        } else {
            *options = REDACTED.into();
        }
    }

    fn redact_value(&self, value: &mut Value, schema: &Value) {
        match value {
            _ if self.marks(schema, Marks::default()).is_secret => *value = REDACTED.into(),
            Value::Object(members) => {
                for (name, member) in members.iter_mut().filter(|(_, it)| !is_blank(it)) {
                    match self.property(schema, name) {
                        Some(schema) if self.may_show(name, member, schema) => {
                            self.redact_value(member, schema);
                        }
                        _ => *member = REDACTED.into(),
                    }
                }
            }
            Value::Array(items) => {
                let schema = self.keyword(schema, "items").unwrap_or(&Value::Null);
                for item in items {
                    self.redact_value(item, schema);
                }
            }
            Value::String(text) => *text = without_url_secrets(text),
            _ => {}
        }
    }

    fn may_show(&self, name: &str, value: &Value, schema: &Value) -> bool {
        // A flag or a path is not a secret despite its name, as in `use_token` or
        // `credentials_file`.
        let is_harmless = value.is_boolean() || self.marks(schema, Marks::default()).is_file;
        schema.is_object() && (is_harmless || !is_secret_name(name))
    }
}

/// Whether a value is null, white space, an empty table, or a list of only such values.
#[must_use]
pub fn is_blank(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.trim().is_empty(),
        Value::Array(items) => items.iter().all(is_blank),
        Value::Object(members) => members.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

pub(super) fn is_secret_name(name: &str) -> bool {
    let name = name.replace(['_', '-', '.'], "").to_ascii_lowercase();
    SECRET_WORDS.iter().any(|word| name.contains(word))
}

/// Redacts the credentials and the query of a URL. It works on the text, because templates, server
/// lists and URLs with unescaped passwords do not parse.
pub(super) fn without_url_secrets(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else {
        return text.to_owned();
    };
    let (location, query) = match rest.split_once(['?', '#']) {
        // The `@` may be part of the query, or may end a password that contains `?` or `#`. Either
        // side of it could be the secret, so hide the whole URL.
        Some((_, query)) if query.contains('@') => return REDACTED.to_owned(),
        Some((location, _)) => (location, "?REDACTED"),
        None => (rest, ""),
    };
    match location.rsplit_once('@') {
        Some((_, address)) => format!("{scheme}://REDACTED@{address}{query}"),
        None => format!("{scheme}://{location}{query}"),
    }
}
