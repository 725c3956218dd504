//! The reasons why a conformance case failed or could not run.

use std::error::Error;
use std::fmt;

use dispatch_api::SinkError;
use dispatch_api::plugin::ErrorChain;

/// The step of a failure that [`Failure::unproved`] has created.
const UNPROVED: &str = "not proved";

/// The result of a case, or of one of its steps.
pub type Checked<T = ()> = Result<T, Failure>;

/// A violated rule, with the step, the expected behavior and the observed behavior.
///
/// The texts must not contain a payload or a secret. A case compares such values and reports only
/// where they differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    kind: FailureKind,
    step: String,
    expected: String,
    observed: String,
    /// Whether a busy machine can cause this failure in a correct plugin.
    is_timing: bool,
    /// The id of a message that is missing from its destination, or does not belong there.
    envelope_id: Option<Box<str>>,
}

/// The origin of a failure.
///
/// This enum is exhaustive. Only `Subject` failures say anything about the plugin under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The plugin under test violated the rule.
    Subject,
    /// The case could not run, because the fixture or the suite failed.
    Kit,
    /// The rule does not apply to this adapter.
    NotApplicable,
}

impl Failure {
    /// Creates a failure for unexpected behavior of the plugin under test.
    pub fn new(
        step: impl Into<String>,
        expected: impl Into<String>,
        observed: impl Into<String>,
    ) -> Self {
        Self {
            kind: FailureKind::Subject,
            step: step.into(),
            expected: expected.into(),
            observed: observed.into(),
            is_timing: false,
            envelope_id: None,
        }
    }

    /// Creates a failure for a case that could not run.
    pub fn of_kit(step: impl Into<String>, observed: impl Into<String>) -> Self {
        Self {
            kind: FailureKind::Kit,
            ..Self::new(step, "the fixture to succeed", observed)
        }
    }

    /// Reports that the rule does not apply to this adapter, for a case that discovers this while
    /// it runs. The report gives this reason, such as `the schema has no table`.
    ///
    /// Use it only for optional features. If the fixture lacks something that the profile declares,
    /// use [`Failure::of_kit`].
    pub fn not_applicable(reason: impl Into<String>) -> Self {
        Self {
            kind: FailureKind::NotApplicable,
            ..Self::new("", "", reason)
        }
    }

    /// Reports that the rule does not apply because the plugin lacks this optional feature.
    pub(super) fn unclaimed(feature: &str) -> Self {
        Self {
            expected: feature.to_owned(),
            ..Self::not_applicable(format!("the plugin does not offer {feature}"))
        }
    }

    /// Reports that a method of the fixture did not cause its fault. The case then passes, but its
    /// rule is not proved.
    pub(super) fn without_effect(method: &str) -> Self {
        Self::unproved(Self::not_seen_to_hit(&format!("Fixture::{method}")))
    }

    /// Returns the summary's words for a fault that has had no visible effect.
    pub(super) fn not_seen_to_hit(fault: &str) -> String {
        format!("a fault that was not seen to hit ({fault})")
    }

    /// Ends a case as passed, but with its rule not proved for this reason.
    pub(super) fn unproved(reason: String) -> Self {
        Self {
            step: UNPROVED.to_owned(),
            ..Self::not_applicable(reason)
        }
    }

    pub(super) fn is_unproved(&self) -> bool {
        self.kind == FailureKind::NotApplicable && self.step.ends_with(UNPROVED)
    }

    /// Returns the feature that was passed to [`Failure::unclaimed`], if that created this failure.
    pub(super) fn unclaimed_feature(&self) -> Option<&str> {
        let is_unclaimed = self.kind == FailureKind::NotApplicable && !self.expected.is_empty();
        is_unclaimed.then_some(&self.expected)
    }

    /// Marks a failure that a busy machine can also cause, so that the runner repeats the case.
    /// A wrong result, such as a lost message, must never be marked.
    pub(super) fn timing(self) -> Self {
        self.timing_if(true)
    }

    /// Like [`Failure::timing`], if the condition holds.
    pub(super) fn timing_if(mut self, holds: bool) -> Self {
        self.is_timing |= holds;
        self
    }

    pub(super) const fn is_timing(&self) -> bool {
        self.is_timing
    }

    /// Puts the name of a case or a context before the step.
    pub(crate) fn within(mut self, case: &str) -> Self {
        self.step = format!("{case}: {}", self.step);
        self
    }

    /// Adds a line after the observation.
    pub(super) fn with_note(mut self, note: &str) -> Self {
        // The summary lists the reason of an unproved rule in one line.
        if !self.is_unproved() {
            self.observed = format!("{}\n{note}", self.observed);
        }
        self
    }

    /// Names the declaration that makes the observed behavior correct, if the profile lacks it.
    pub(super) fn unless_declared(self, declaration: &str) -> Self {
        self.with_note(&format!(
            "if the plugin is meant to do this, declare {declaration} in its profile"
        ))
    }

    /// Records the message that is missing or unexpected, so that a case can trace it.
    pub(super) fn about(mut self, envelope_id: &str) -> Self {
        self.envelope_id = Some(envelope_id.into());
        self
    }

    pub(super) fn envelope_id(&self) -> Option<&str> {
        self.envelope_id.as_deref()
    }

    /// Adds the error that the sink returned.
    pub(super) fn with_error(self, error: &SinkError) -> Self {
        self.with_note(&format!("the sink's error: {}", ErrorChain(error)))
    }

    /// Returns the origin of the failure.
    #[must_use]
    pub fn kind(&self) -> FailureKind {
        self.kind
    }

    /// Returns the step that failed.
    #[must_use]
    pub fn step(&self) -> &str {
        &self.step
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            step,
            expected,
            observed,
            ..
        } = self;
        let whose = match self.kind {
            FailureKind::Subject => "",
            FailureKind::Kit => "kit: ",
            FailureKind::NotApplicable => return f.write_str(observed),
        };
        write!(f, "{whose}{step}: expected {expected}; observed {observed}")
    }
}

impl Error for Failure {}

/// Whether the sink reports that its timeout has expired.
pub(super) fn is_timeout(error: &SinkError) -> bool {
    error.code() == "Timeout"
}

/// Returns a failure unless `holds` is true.
pub fn check(
    holds: bool,
    step: &str,
    expected: impl Into<String>,
    observed: impl Into<String>,
) -> Checked {
    if holds {
        Ok(())
    } else {
        Err(Failure::new(step, expected, observed))
    }
}

/// Returns a failure unless the two values are equal. The failure shows both, so they must not
/// contain payloads.
pub fn check_eq<T: fmt::Debug + PartialEq>(step: &str, expected: &T, observed: &T) -> Checked {
    check(
        expected == observed,
        step,
        format!("{expected:?}"),
        format!("{observed:?}"),
    )
}
