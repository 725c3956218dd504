//! The tags of a queue, and their limits ("Amazon SQS standard queue quotas").

use std::collections::BTreeMap;

use serde::Serialize;

use super::answer::{ServiceError, invalid_parameter};

const MAX_TAGS: usize = 50;
const MAX_KEY_CHARS: usize = 128;
const MAX_VALUE_CHARS: usize = 256;
const PUNCTUATION: &str = "_.:/=+-@";
const RESERVED_PREFIX: &str = "aws:";

/// Tags as they appear in a request. A null value is equivalent to an empty one.
pub(crate) type WireTags = BTreeMap<String, Option<String>>;

/// A valid set of tags.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize)]
pub(crate) struct Tags(BTreeMap<String, String>);

impl Tags {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a copy that includes `added`. An added tag replaces a tag with the same key.
    pub(crate) fn with(&self, added: WireTags) -> Result<Self, ServiceError> {
        let mut tags = self.0.clone();
        for (key, value) in added {
            let value = value.unwrap_or_default();
            check_key(&key)?;
            check_text("value", &value, MAX_VALUE_CHARS)?;
            tags.insert(key, value);
        }
        if tags.len() > MAX_TAGS {
            return Err(invalid_parameter(format!(
                "a queue can have at most {MAX_TAGS} tags"
            )));
        }
        Ok(Self(tags))
    }

    /// Returns a copy without the tags that have these keys. Absent keys are ignored.
    pub(crate) fn without(&self, keys: &[String]) -> Result<Self, ServiceError> {
        let mut tags = self.0.clone();
        for key in keys {
            check_key(key)?;
            tags.remove(key);
        }
        Ok(Self(tags))
    }
}

fn check_key(key: &str) -> Result<(), ServiceError> {
    if key.is_empty() {
        return Err(invalid_parameter("a tag key must not be empty"));
    }
    check_text("key", key, MAX_KEY_CHARS)
}

/// Checks the rules that keys and values share. `part` names the text in the error.
fn check_text(part: &str, text: &str, max_chars: usize) -> Result<(), ServiceError> {
    let is_allowed = |c: char| c.is_alphanumeric() || c.is_whitespace() || PUNCTUATION.contains(c);
    let rule = if text.chars().count() > max_chars {
        format!("must have at most {max_chars} characters")
    } else if !text.chars().all(is_allowed) {
        format!("may contain only letters, digits, whitespace and the characters {PUNCTUATION}")
    } else if text.to_ascii_lowercase().starts_with(RESERVED_PREFIX) {
        format!("must not start with {RESERVED_PREFIX}")
    } else {
        return Ok(());
    };
    Err(invalid_parameter(format!("a tag {part} {rule}")))
}
