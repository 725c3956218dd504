//! Filters decide which hooks a sink receives.
//!
//! ```
//! use dispatch_api::field::Fields;
//! use dispatch_api::filter::{Filter, Verdict};
//! use serde_json::json;
//!
//! let filter = Filter::parse(&json!({"all": [
//!     {"event_type": {"prefix": "invoice."}},
//!     {"json.livemode": true},
//! ]}))?;
//! let fields = Fields::new(&[], None, br#"{"livemode":true}"#, filter.fields());
//! let event_type = Some("invoice.paid").into();
//! assert_eq!(filter.evaluate(&fields, Some("acme"), &event_type), Verdict::Match);
//! # Ok::<(), dispatch_api::plugin::Problems>(())
//! ```

mod expression;
mod parse;
mod schema;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

pub use self::expression::Verdict;
use self::expression::{Expression, Subject};
use crate::contract::envelope::Envelope;
use crate::field::{BodyError, Field, FieldValue, Fields};
use crate::plugin::options::Problems;

/// A condition on a hook. Cheap to clone.
///
/// A filter is a table with one key: `all` or `any` (a list of filters), `not` (a filter), or a
/// field: `event_type`, `tenant`, `content_type`, `header.NAME` or `json.PATH`. A field takes a
/// value, a list of values, or a table with one of the operators `eq`, `neq`, `in`, `not_in`,
/// `prefix`, `suffix` and `exists`.
///
/// Integers and booleans compare as their text. A missing or `null` value satisfies only `neq`,
/// `not_in` and `exists = false`. `content_type` compares case-insensitively, both with and
/// without its parameters.
///
/// An array, an object or a non-integer number satisfies only `neq`, `not_in` and `exists = true`.
/// Routing logs a warning when a filter compares such a value.
///
/// The limits are 32 conditions, 4 levels of `all`, `any` and `not`, 64 values per list and
/// 256 bytes per value.
#[derive(Clone, PartialEq, Eq)]
pub struct Filter(Arc<Parsed>);

#[derive(PartialEq, Eq)]
struct Parsed {
    written: Value,
    expression: Expression,
    /// The subject of every condition.
    subjects: Vec<Subject>,
}

impl Filter {
    /// Parses a filter.
    ///
    /// # Errors
    ///
    /// Every problem, with its path inside the filter, such as `all[1].event_type.prefix`.
    pub fn parse(filter: &Value) -> Result<Self, Problems> {
        parse::parse(filter).map(|parsed| Self(Arc::new(parsed)))
    }

    /// The headers and body fields that the filter reads, for [`Fields::of`].
    pub fn fields(&self) -> impl Iterator<Item = &Field> {
        self.0.subjects.iter().filter_map(|subject| match subject {
            Subject::Field(field) => Some(field),
            _ => None,
        })
    }

    /// Whether the filter reads the event type.
    #[must_use]
    pub fn uses_event_type(&self) -> bool {
        self.0.subjects.contains(&Subject::EventType)
    }

    /// Whether the filter rejects every hook that has no event type.
    #[must_use]
    pub fn requires_event_type(&self) -> bool {
        let read = |subject: &Subject| match subject {
            Subject::EventType => FieldValue::Missing,
            // This stands for any value.
            _ => FieldValue::Unreadable(BodyError::Malformed),
        };
        self.0.expression.evaluate(&read, &|_| {}) == Verdict::NoMatch
    }

    /// Whether the filter reads the tenant.
    #[must_use]
    pub fn uses_tenant(&self) -> bool {
        self.0.subjects.contains(&Subject::Tenant)
    }

    /// Applies the filter to a hook. A hook without a tenant belongs to the tenant `default`.
    #[must_use]
    pub fn evaluate(
        &self,
        fields: &Fields<'_>,
        tenant: Option<&str>,
        event_type: &FieldValue<'_>,
    ) -> Verdict {
        self.evaluate_with(fields, tenant, event_type, &[], &|_| {})
    }

    /// Like [`Filter::evaluate`], and calls `lacks_text` for each compared field that has no text.
    /// `event_type_fields` are those in which the event type was looked for.
    pub(crate) fn evaluate_with(
        &self,
        fields: &Fields<'_>,
        tenant: Option<&str>,
        event_type: &FieldValue<'_>,
        event_type_fields: &[Field],
        lacks_text: &dyn Fn(&Field),
    ) -> Verdict {
        let read = |subject: &Subject| subject.read(fields, tenant, event_type);
        let report = |subject: &Subject| match subject {
            Subject::Field(field) => lacks_text(field),
            Subject::EventType => event_type_fields.iter().for_each(lacks_text),
            Subject::Tenant | Subject::ContentType => {}
        };

        self.0.expression.evaluate(&read, &report)
    }

    /// Whether the filter might select this untyped hook if it had an event type, and does not
    /// exclude it on purpose, with `exists` or `not`.
    pub(crate) fn misses_event_type(&self, hook: &Envelope) -> bool {
        let fields = Fields::of(hook, self.fields());
        let read = |it: &Subject| it.read(&fields, hook.tenant_id(), &FieldValue::Missing);
        self.0.expression.evaluate_untyped(&read) == Verdict::Undecided
    }
}

impl fmt::Debug for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A value that is compared with a header may be a secret.
        f.debug_struct("Filter")
            .field("subjects", &self.0.subjects)
            .finish_non_exhaustive()
    }
}

impl Serialize for Filter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.written.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Filter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&Value::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
