//! Tracks the current step of a conformance case and the checks that it skipped, for the reports.

use std::collections::BTreeSet;
use std::ops::AddAssign;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::failure::Failure;

/// The progress of a case, shared with the thread that waits for the case.
#[derive(Clone, Debug)]
pub(super) struct Progress(Arc<Mutex<Now>>);

#[derive(Debug)]
struct Now {
    step: String,
    fixture_calls: usize,
    coverage: Coverage,
}

/// The part of its planned work that a case has completed.
#[derive(Clone, Debug, Default)]
pub(super) struct Coverage {
    pub(super) rounds: Rounds,
    pub(super) faults: Faults,
    /// The checks that did not run. If there are any, the rule is not proved.
    pub(super) unchecked: BTreeSet<String>,
    /// Whether the case ended early, because it could not prove its rule.
    pub(super) ended_unproved: bool,
    /// Whether a check had to accept a lagging count in place of an exact one.
    pub(super) lacked_exact_count: bool,
    /// The failures after which the case was repeated.
    pub(super) repeated_after: Vec<Failure>,
}

/// Whether an injected transport fault reached the sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// The proxy counted a hit.
    Observed,
    /// The proxy cannot see a failed attempt to connect, but the sink's results show one.
    Inferred,
    Missed,
    /// The sink has no connection to which the fault applies, such as a second one.
    Immune,
}

/// The number of transport faults, by their [`Reach`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Faults {
    pub(super) observed: usize,
    pub(super) inferred: usize,
    pub(super) missed: usize,
}

impl AddAssign for Faults {
    fn add_assign(&mut self, other: Self) {
        self.observed += other.observed;
        self.inferred += other.inferred;
        self.missed += other.missed;
    }
}

/// The rounds of faults, or steps of random histories, that a time limit can cut short.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Rounds {
    pub(super) planned: usize,
    pub(super) skipped: usize,
}

impl AddAssign for Rounds {
    fn add_assign(&mut self, other: Self) {
        self.planned += other.planned;
        self.skipped += other.skipped;
    }
}

impl Progress {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Now {
            step: "begin".to_owned(),
            fixture_calls: 0,
            coverage: Coverage::default(),
        })))
    }

    fn now(&self) -> MutexGuard<'_, Now> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn step(&self, step: String) {
        self.now().step = step;
    }

    pub(super) fn count_rounds(&self, rounds: Rounds) {
        self.now().coverage.rounds += rounds;
    }

    pub(super) fn count_fault(&self, reach: Reach) {
        let faults = &mut self.now().coverage.faults;
        match reach {
            Reach::Observed => faults.observed += 1,
            Reach::Inferred => faults.inferred += 1,
            Reach::Missed => faults.missed += 1,
            Reach::Immune => {}
        }
    }

    pub(super) fn unchecked(&self, check: String) {
        self.now().coverage.unchecked.insert(check);
    }

    pub(super) fn end_unproved(&self, reason: String) {
        self.unchecked(reason);
        self.now().coverage.ended_unproved = true;
    }

    pub(super) fn lacked_exact_count(&self) {
        self.now().coverage.lacked_exact_count = true;
    }

    pub(super) fn repeat_after(&self, failure: Failure) {
        let coverage = &mut self.now().coverage;
        let mut repeated_after = std::mem::take(&mut coverage.repeated_after);
        repeated_after.push(failure);
        // Only the last attempt counts in the summary.
        *coverage = Coverage {
            repeated_after,
            ..Coverage::default()
        };
    }

    pub(super) fn coverage(&self) -> Coverage {
        self.now().coverage.clone()
    }

    /// Marks a fixture call as running until the returned guard is dropped.
    pub(super) fn fixture(&self) -> FixtureCall {
        self.now().fixture_calls += 1;
        FixtureCall(self.clone())
    }

    /// Returns the failure for a case that hangs. It is attributed to the fixture if a fixture call
    /// is running, and otherwise to the plugin.
    pub(super) fn hangs(&self, limit: &str) -> Failure {
        let now = self.now();
        let step = format!("hangs at `{}`", now.step);
        if now.fixture_calls > 0 {
            return Failure::of_kit(step, format!("still running after {limit}"));
        }
        Failure::new(step, format!("completion within {limit}"), "still running")
    }
}

#[derive(Debug)]
pub(super) struct FixtureCall(Progress);

impl Drop for FixtureCall {
    fn drop(&mut self) {
        self.0.now().fixture_calls -= 1;
    }
}
