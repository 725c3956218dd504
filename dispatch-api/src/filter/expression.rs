//! Evaluates a parsed filter in three-valued logic.

use crate::field::{Field, FieldValue, Fields, media_type};

/// The result of a filter for one hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// The hook satisfies the filter.
    Match,
    /// The hook does not satisfy the filter.
    NoMatch,
    /// The result depends on a body that cannot be read.
    Undecided,
}

impl Verdict {
    /// Whether the sink receives the hook. Reject or dead-letter an undecided hook, because it may
    /// be meant for another sink.
    #[must_use]
    pub fn selects(self) -> bool {
        self == Self::Match
    }

    fn negated(self) -> Self {
        match self {
            Self::Match => Self::NoMatch,
            Self::NoMatch => Self::Match,
            Self::Undecided => Self::Undecided,
        }
    }
}

#[derive(PartialEq, Eq)]
pub(super) enum Expression {
    All(Vec<Self>),
    Any(Vec<Self>),
    Not(Box<Self>),
    Condition(Subject, Predicate),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    EventType,
    Tenant,
    ContentType,
    Field(Field),
}

impl Subject {
    pub(super) fn read<'a>(
        &self,
        fields: &'a Fields<'_>,
        tenant: Option<&'a str>,
        event_type: &'a FieldValue<'_>,
    ) -> FieldValue<'a> {
        match self {
            Self::EventType => event_type.borrowed(),
            Self::Tenant => tenant.or(Some("default")).into(),
            Self::ContentType => fields.content_type().into(),
            Self::Field(field) => fields.get(field),
        }
    }
}

/// The test of a condition. `neq`, `not_in` and `exists = false` are parsed as negations of these.
#[derive(PartialEq, Eq)]
pub(super) enum Predicate {
    In(Vec<String>),
    Prefix(String),
    Suffix(String),
    Exists,
}

impl Expression {
    /// Calls `lacks_text` for each comparison that it reaches whose subject has no text.
    pub(super) fn evaluate<'a>(
        &self,
        read: &dyn Fn(&Subject) -> FieldValue<'a>,
        lacks_text: &dyn Fn(&Subject),
    ) -> Verdict {
        let evaluate = |operand: &Self| operand.evaluate(read, lacks_text);
        match self {
            Self::All(operands) => combine(operands.iter().map(evaluate), Verdict::NoMatch),
            Self::Any(operands) => combine(operands.iter().map(evaluate), Verdict::Match),
            Self::Not(operand) => evaluate(operand).negated(),
            Self::Condition(subject, predicate) => {
                let value = read(subject);
                if value.as_text().is_none() && *predicate != Predicate::Exists {
                    lacks_text(subject);
                }
                predicate.evaluate(subject, &value)
            }
        }
    }

    /// Evaluates it for a hook without an event type. A comparison of that type is undecided, unless
    /// it is negated.
    pub(super) fn evaluate_untyped<'a>(
        &self,
        read: &dyn Fn(&Subject) -> FieldValue<'a>,
    ) -> Verdict {
        let evaluate = |operand: &Self| operand.evaluate_untyped(read);
        match self {
            Self::All(operands) => combine(operands.iter().map(evaluate), Verdict::NoMatch),
            Self::Any(operands) => combine(operands.iter().map(evaluate), Verdict::Match),
            Self::Condition(Subject::EventType, predicate) if *predicate != Predicate::Exists => {
                Verdict::Undecided
            }
            _ => self.evaluate(read, &|_| {}),
        }
    }
}

/// Combines the operands of `all` or `any`. One `decisive` operand determines the result, even if
/// others are undecided.
fn combine(operands: impl Iterator<Item = Verdict>, decisive: Verdict) -> Verdict {
    let mut result = decisive.negated();
    for operand in operands {
        if operand == decisive {
            return decisive;
        }
        if operand == Verdict::Undecided {
            result = operand;
        }
    }
    result
}

impl Predicate {
    fn evaluate(&self, subject: &Subject, value: &FieldValue<'_>) -> Verdict {
        let holds = match (value, value.as_text()) {
            (FieldValue::Unreadable(_), _) => return Verdict::Undecided,
            (FieldValue::Missing, _) => false,
            (_, None) => *self == Self::Exists,
            (_, Some(text)) if *subject == Subject::ContentType => {
                let text = text.to_ascii_lowercase();
                self.holds_for(&text) || self.holds_for(media_type(&text))
            }
            (_, Some(text)) => self.holds_for(text),
        };
        if holds {
            Verdict::Match
        } else {
            Verdict::NoMatch
        }
    }

    fn holds_for(&self, text: &str) -> bool {
        match self {
            Self::In(values) => values.iter().any(|value| value == text),
            Self::Prefix(prefix) => text.starts_with(prefix),
            Self::Suffix(suffix) => text.ends_with(suffix),
            Self::Exists => true,
        }
    }
}
