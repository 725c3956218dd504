//! A conformance case: its rule, the function that tests it, and the capabilities and faults that
//! an adapter must declare for it to run.

use std::fmt;
use std::pin::Pin;

use super::context::Context;
use super::failure::{Checked, Failure};
use super::fault::{FaultKind, Operation};
use super::profile::{Capability, Profile};

/// The function that runs a case.
pub(super) type CaseFn = for<'a> fn(&'a Context<'_>) -> Pin<Box<dyn Future<Output = Checked> + 'a>>;

/// A test of one rule against a fixture.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct Case {
    /// The name of the case's test.
    pub id: &'static str,
    /// The rule as a sentence.
    pub rule: &'static str,
    /// The capabilities that an adapter must declare for the rule to apply.
    pub capabilities: &'static [Capability],
    /// The operation into whose requests the case injects faults.
    pub operation: Operation,
    /// The faults that the fixture must be able to inject into those requests.
    pub faults: &'static [FaultKind],
    /// Whether the case can find, while it runs, that it does not apply.
    pub(super) is_optional: bool,
    run: CaseFn,
    /// The test that runs instead of `run` if a required capability is not declared.
    inverse: Option<CaseFn>,
}

impl Case {
    /// Creates a case that runs for every adapter.
    pub(super) const fn new(id: &'static str, rule: &'static str, run: CaseFn) -> Self {
        Self {
            id,
            rule,
            capabilities: &[],
            operation: Operation::Send,
            faults: &[],
            is_optional: false,
            run,
            inverse: None,
        }
    }

    /// Sets the capabilities that the case requires.
    pub(super) const fn needs(mut self, capabilities: &'static [Capability]) -> Self {
        self.capabilities = capabilities;
        self
    }

    /// Sets the faults that the case injects, and the operation whose requests they affect.
    pub(super) const fn needs_faults(
        mut self,
        operation: Operation,
        faults: &'static [FaultKind],
    ) -> Self {
        self.operation = operation;
        self.faults = faults;
        self
    }

    /// Marks a case that can find, while it runs, that it does not apply.
    pub(super) const fn optional(mut self) -> Self {
        self.is_optional = true;
        self
    }

    /// Sets the test that runs instead if a required capability is not declared.
    pub(super) const fn otherwise(mut self, inverse: CaseFn) -> Self {
        self.inverse = Some(inverse);
        self
    }

    /// Whether there is an inverse of the rule, for adapters that do not declare a capability.
    #[must_use]
    pub const fn has_inverse(&self) -> bool {
        self.inverse.is_some()
    }

    /// Whether a mode with this profile runs the inverse of the rule.
    #[must_use]
    pub fn is_inverted(&self, profile: &Profile) -> bool {
        self.has_inverse() && self.missing(profile).is_some()
    }

    fn missing(&self, profile: &Profile) -> Option<Capability> {
        let mut capabilities = self.capabilities.iter().copied();
        capabilities.find(|capability| !profile.has(*capability))
    }

    /// Returns the test that this mode runs: the rule or its inverse. Returns a `NotApplicable`
    /// failure if the case does not apply to the mode.
    pub(super) fn played_by(&self, profile: &Profile) -> Checked<CaseFn> {
        let operation = self.operation;
        let mut faults = self.faults.iter();
        if let Some(kind) = faults.find(|kind| !profile.plays(operation, **kind)) {
            let reason =
                format!("the fixture does not inject FaultKind::{kind:?} at {operation:?}");
            return Err(Failure::not_applicable(reason));
        }
        match (self.missing(profile), self.inverse) {
            (None, _) => Ok(self.run),
            (Some(_), Some(inverse)) => Ok(inverse),
            (Some(capability), None) => {
                let reason = format!("Capability::{capability:?} is not declared");
                Err(Failure::not_applicable(reason))
            }
        }
    }
}

impl fmt::Debug for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Case")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

/// Creates a case whose id is the name of its function: `case!(its_name, "the rule")`.
macro_rules! case {
    ($name:ident, $rule:literal) => {
        $crate::conformance::case::Case::new(stringify!($name), $rule, |context| {
            Box::pin($name(context))
        })
    };
}
pub(super) use case;
