//! Marks the failures that an overloaded machine can cause in a correct source.
//!
//! On a real clock, the runner repeats a case after such a failure. A source that is late by design
//! is late in every attempt. A lost message or an early redelivery is never marked.

use crate::conformance::failure::{Checked, Failure, FailureKind};

const TIMING: &str = "timing";

/// Marks the failure of a check that holds only if the source and its broker get to run in time.
pub(in crate::conformance) fn timed<T>(checked: Checked<T>) -> Checked<T> {
    checked.map_err(|failure| match failure.kind() {
        FailureKind::Subject if !is_timed(&failure) => failure.within(TIMING),
        _ => failure,
    })
}

/// Whether [`timed`] has marked this failure.
pub(in crate::conformance) fn is_timed(failure: &Failure) -> bool {
    failure.step().split(": ").any(|part| part == TIMING)
}
