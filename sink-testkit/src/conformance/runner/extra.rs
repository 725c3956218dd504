//! Cases that a plugin adds to its run of the suite.

use std::collections::BTreeSet;
use std::fmt;

use futures_util::future::LocalBoxFuture;

use super::Play;
use crate::conformance::run::on_a_runtime;
use crate::conformance::{Checked, Clock};

/// A case without a fixture. It shares the suite's filters, threads and summary.
pub struct ExtraCase {
    /// The test's name, in the form `mode::case`.
    pub name: String,
    /// The rule as a sentence.
    pub rule: &'static str,
    /// Runs the case, on its own runtime with a real clock.
    pub run: Box<dyn Fn() -> LocalBoxFuture<'static, Checked> + Send>,
}

impl ExtraCase {
    pub(super) fn into_play(self) -> Play {
        let Self { name, rule, run } = self;
        Play {
            name,
            rule,
            is_optional: false,
            divergence: None,
            gaps: BTreeSet::new(),
            run: Box::new(move |_, progress| {
                on_a_runtime(Clock::Real, progress, async { run().await })
            }),
        }
    }
}

impl fmt::Debug for ExtraCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExtraCase")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}
