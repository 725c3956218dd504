//! Reads one value from a hook's headers or JSON body.

use std::borrow::Cow;
use std::collections::HashMap;

use serde_json::value::RawValue;

use crate::envelope::Envelope;

/// The location of a value in a hook.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Field {
    /// The first header with this name, compared case-insensitively.
    Header(String),
    /// The string or integer at this dot-separated path of object members.
    Json(String),
}

impl Field {
    /// The value in a hook, or `None` if it is missing, empty or of another type.
    #[must_use]
    pub fn read(&self, envelope: &Envelope) -> Option<String> {
        let header = |name: &str| {
            let mut headers = envelope.headers().iter();
            let found = headers.find(|header| header.name().eq_ignore_ascii_case(name))?;
            Some(found.value())
        };
        self.read_parts(header, envelope.body())
    }

    /// Like [`Field::read`], for a request that is not yet an envelope.
    pub fn read_parts<'a>(
        &self,
        header: impl FnOnce(&str) -> Option<&'a str>,
        body: &[u8],
    ) -> Option<String> {
        let value = match self {
            Self::Header(name) => header(name)?.to_owned(),
            Self::Json(path) => json_value(path, body)?,
        };
        (!value.is_empty()).then_some(value)
    }
}

fn json_value(path: &str, body: &[u8]) -> Option<String> {
    let mut json = std::str::from_utf8(body).ok()?;
    for name in path.split('.') {
        let members: HashMap<Cow<'_, str>, &RawValue> = serde_json::from_str(json).ok()?;
        json = members.get(name)?.get();
    }
    let is_integer = json
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b'-');
    match is_integer {
        true => Some(json.to_owned()),
        false => serde_json::from_str(json).ok(),
    }
}
