//! Reads JSON one level at a time, so that memory use is proportional to the text. A tree of
//! values can take over a hundred times as much.

use std::fmt;

use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// The maximum number of members or elements of one object or array outside the body.
pub(super) const MAX_ENTRIES: usize = 1_000;

#[derive(Debug, thiserror::Error)]
pub(super) enum JsonError {
    #[error("not valid UTF-8: convert the input, for example with `iconv -f latin1 -t utf8`")]
    Encoding,
    #[error("not JSON: expected one object per line, or an array of objects")]
    NotAnObject,
    #[error("not JSON: {0}")]
    Syntax(String),
    #[error("expected {0}")]
    Expected(&'static str),
    #[error("expected at most {MAX_ENTRIES} entries")]
    TooManyEntries,
    #[error("contains an unpaired UTF-16 surrogate")]
    Surrogate,
}

impl From<serde_json::Error> for JsonError {
    fn from(error: serde_json::Error) -> Self {
        // The visitors below raise no other data error. Syntax errors never quote the input.
        if error.is_data() {
            return Self::TooManyEntries;
        }
        Self::Syntax(match error.line() {
            1 => error.to_string().replace("line 1 ", ""),
            _ => format!("{error} of this hook"),
        })
    }
}

/// The members of the object that `bytes` holds.
pub(super) fn parse_object(bytes: &[u8]) -> Result<Vec<(String, Json<'_>)>, JsonError> {
    let text = std::str::from_utf8(bytes).map_err(|_| JsonError::Encoding)?;
    // Concatenated files have a byte order mark on any line.
    let text = text.trim_start_matches('\u{feff}');
    if !text.trim_ascii_start().starts_with('{') {
        return Err(JsonError::NotAnObject);
    }
    visit(text, Members)
}

/// A valid JSON value that is not decoded yet.
#[derive(Clone, Copy, Deserialize)]
#[serde(transparent)]
pub(super) struct Json<'a>(#[serde(borrow)] &'a RawValue);

impl<'a> Json<'a> {
    pub(super) fn source(self) -> &'a str {
        self.0.get()
    }

    pub(super) fn is_null(self) -> bool {
        self.source() == "null"
    }

    pub(super) fn is_string(self) -> bool {
        self.source().starts_with('"')
    }

    pub(super) fn is_array(self) -> bool {
        self.source().starts_with('[')
    }

    pub(super) fn is_object(self) -> bool {
        self.source().starts_with('{')
    }

    /// A string, or the digits of an integer. An id with an exponent has probably lost digits.
    pub(super) fn text(self) -> Result<String, JsonError> {
        let is_digit = |byte: u8| byte.is_ascii_digit() || byte == b'-';
        if self.is_string() || self.source().bytes().all(is_digit) {
            self.scalar()
        } else {
            Err(JsonError::Expected("a string or an integer"))
        }
    }

    /// A string, or a number or boolean as it is written.
    pub(super) fn scalar(self) -> Result<String, JsonError> {
        if self.is_string() {
            serde_json::from_str(self.source()).map_err(|_| JsonError::Surrogate)
        } else if self.is_array() || self.is_object() || self.is_null() {
            Err(JsonError::Expected("a string"))
        } else {
            Ok(self.source().to_owned())
        }
    }

    pub(super) fn members(self) -> Result<Vec<(String, Self)>, JsonError> {
        if !self.is_object() {
            return Err(JsonError::Expected("an object"));
        }
        visit(self.source(), Members)
    }

    /// The elements of an array. Any other value is a list of one.
    pub(super) fn elements(self) -> Result<Vec<Self>, JsonError> {
        if !self.is_array() {
            return Ok(vec![self]);
        }
        visit(self.source(), Elements)
    }
}

fn visit<'a, V: Visitor<'a>>(text: &'a str, visitor: V) -> Result<V::Value, JsonError> {
    let mut deserializer = serde_json::Deserializer::from_str(text);
    let value = deserializer.deserialize_any(visitor)?;
    deserializer.end()?;
    Ok(value)
}

fn collect<T, E: de::Error>(mut next: impl FnMut() -> Result<Option<T>, E>) -> Result<Vec<T>, E> {
    let mut entries = Vec::new();
    while let Some(entry) = next()? {
        if entries.len() == MAX_ENTRIES {
            return Err(E::custom(JsonError::TooManyEntries));
        }
        entries.push(entry);
    }
    Ok(entries)
}

struct Members;

impl<'a> Visitor<'a> for Members {
    type Value = Vec<(String, Json<'a>)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        collect(|| map.next_entry())
    }
}

struct Elements;

impl<'a> Visitor<'a> for Elements {
    type Value = Vec<Json<'a>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
        collect(|| sequence.next_element())
    }
}
