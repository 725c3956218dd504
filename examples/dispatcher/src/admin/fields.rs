//! The fields of a query or of a JSON body, read one by one: what is left over is refused.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use axum::body::Bytes;
use axum::extract::{FromRequestParts, Query};
use axum::http::request::Parts;
use serde_json::Value;

use crate::http::error::ApiError;
use crate::store::model::{ERROR_CLASSES, Filter};

/// Plausible times in units other than milliseconds. Read as milliseconds, such a time would
/// match everything or nothing. The ends leave out the large constants that clients use for "never".
const OTHER_UNITS: [(&str, RangeInclusive<i64>); 3] = [
    ("seconds", 1_000_000_000..=9_999_999_999),
    (
        "microseconds",
        1_000_000_000_000_001..=9_000_000_000_000_000,
    ),
    (
        "nanoseconds",
        1_000_000_000_000_000_001..=4_000_000_000_000_000_000,
    ),
];

/// Fields that nobody has read yet.
pub(crate) struct Fields(BTreeMap<String, Value>);

/// Those of the query.
impl<S: Send + Sync> FromRequestParts<S> for Fields {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let query = Query::<BTreeMap<String, String>>::try_from_uri(&parts.uri);
        let Query(query) =
            query.map_err(|_| ApiError::field("", "expected a query such as ?limit=10"))?;
        let fields = query.into_iter();
        Ok(Self(
            fields
                .map(|(name, value)| (name, Value::String(value)))
                .collect(),
        ))
    }
}

impl Fields {
    /// Those of a JSON object; none of an empty body.
    pub(crate) fn of_body(body: &Bytes) -> Result<Self, ApiError> {
        if matches!(body.trim_ascii(), b"" | b"null") {
            return Ok(Self(BTreeMap::new()));
        }
        let fields = serde_json::from_slice(body);
        fields
            .map(Self)
            .map_err(|_| ApiError::field("", "expected a JSON object"))
    }

    /// Adds those of a JSON body, so that no part of a destructive request's filter is ignored.
    pub(crate) fn and_body(mut self, body: &Bytes) -> Result<Self, ApiError> {
        for (name, value) in Self::of_body(body)?.0 {
            if self.0.insert(name.clone(), value).is_some() {
                return Err(ApiError::field(
                    &name,
                    "given in both the query and the body",
                ));
            }
        }
        Ok(self)
    }

    pub(crate) fn flag(&mut self, name: &str) -> Result<bool, ApiError> {
        match self.0.remove(name) {
            None | Some(Value::Null) => Some(false),
            Some(Value::String(text)) => text.parse().ok(),
            Some(value) => value.as_bool(),
        }
        .ok_or_else(|| ApiError::field(name, "expected true or false"))
    }

    /// Unix milliseconds.
    pub(crate) fn time(&mut self, name: &str) -> Result<Option<i64>, ApiError> {
        let expected = "expected unix milliseconds, such as 1767225600000";
        let time = self.number(name, 0..=i64::MAX);
        let Some(time) = time.map_err(|_| ApiError::field(name, expected))? else {
            return Ok(None);
        };
        match OTHER_UNITS.iter().find(|(_, range)| range.contains(&time)) {
            Some((unit, _)) => Err(ApiError::field(
                name,
                &format!("looks like {unit}: {expected}"),
            )),
            None => Ok(Some(time)),
        }
    }

    pub(crate) fn text(&mut self, name: &str) -> Result<Option<String>, ApiError> {
        match self.0.remove(name) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(ApiError::field(name, "expected a string")),
        }
    }

    /// A text that `T` knows.
    pub(crate) fn parsed<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, ApiError> {
        let Some(text) = self.text(name)? else {
            return Ok(None);
        };
        let value = parse(&text);
        value
            .map(Some)
            .ok_or_else(|| ApiError::field(name, &format!("expected {expected}")))
    }

    pub(crate) fn number(
        &mut self,
        name: &str,
        accepted: RangeInclusive<i64>,
    ) -> Result<Option<i64>, ApiError> {
        let number = match self.0.remove(name) {
            None | Some(Value::Null) => return Ok(None),
            Some(Value::String(text)) => text.parse().ok(),
            Some(value) => value.as_i64(),
        };
        let number = number.filter(|number| accepted.contains(number));
        number.map(Some).ok_or_else(|| {
            let expected = format!(
                "expected a number from {} to {}",
                accepted.start(),
                accepted.end()
            );
            ApiError::field(name, &expected)
        })
    }

    /// How many entries a page may have.
    pub(crate) fn limit(&mut self) -> Result<usize, ApiError> {
        let limit = self.number("limit", 0..=i64::MAX)?;
        Ok(limit.unwrap_or(100).min(1_000) as usize)
    }

    /// Which deliveries are meant.
    pub(crate) fn filter(&mut self) -> Result<Filter, ApiError> {
        let classes = "permanent, throttled or transient";
        let id = "a UUID such as 0199f3a0-4c11-7b2e-9d10-6f2a7c55e901";
        Ok(Filter {
            source_id: self.text("source_id")?,
            id: self.parsed("id", id, |id| id.parse().ok())?,
            tenant: self.text("tenant")?,
            sink: self.text("sink")?,
            code: self.text("code")?,
            error_class: self.parsed("error_class", classes, |class| {
                ERROR_CLASSES.contains(&class).then(|| class.to_owned())
            })?,
            since: self.time("since")?,
            until: self.time("until")?,
        })
    }

    /// Refuses what nobody read: a misspelt filter would match everything.
    pub(crate) fn end(self) -> Result<(), ApiError> {
        match self.0.into_keys().next() {
            Some(name) => Err(ApiError::field(&name, "no such field")),
            None => Ok(()),
        }
    }
}
