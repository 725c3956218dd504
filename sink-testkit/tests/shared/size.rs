//! The size of the randomized and bulk tests. Each test program includes this file with `#[path]`.
//!
//! | `TEST_SIZE` | Runs |
//! |---|---|
//! | Unset or `small` | A few seeds, and small volumes |
//! | `full` | The seeds and volumes of `.ci/run full` |
//!
//! A recorded regression runs at both sizes.

use std::env::{VarError, var};

/// Returns the value for the selected size. Panics if `TEST_SIZE` is invalid.
pub(crate) fn sized<T>(small: T, full: T) -> T {
    let size = var("TEST_SIZE");
    match size.as_deref() {
        Err(VarError::NotPresent) | Ok("small") => small,
        other => {
            assert!(other == Ok("full"), "TEST_SIZE must be `small` or `full`");
            full
        }
    }
}

/// Returns the cases of a table for the selected size. The small size takes only the first ones.
#[allow(dead_code, reason = "not every program has a slow table")]
pub(crate) fn first_or_all<T>(
    small: usize,
    cases: impl IntoIterator<Item = T>,
) -> impl Iterator<Item = T> {
    cases.into_iter().take(sized(small, usize::MAX))
}
