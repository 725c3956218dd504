//! Cases that a plugin adds to its run of the suite.

use std::collections::BTreeSet;
use std::fmt;

use futures_util::future::LocalBoxFuture;

use super::Play;
use crate::conformance::run::on_a_runtime;
use crate::conformance::{Checked, Clock};

/// A plugin's own case, for [`main_with`](super::main_with). It has no fixture, but shares the
/// suite's filters, threads and summary.
#[non_exhaustive]
pub struct ExtraCase {
    name: String,
    rule: &'static str,
    run: Box<dyn Fn() -> LocalBoxFuture<'static, Checked> + Send>,
}

impl ExtraCase {
    /// Creates a case from a name of the form `mode::case`, and its rule as a sentence. `run` is
    /// called on the case's own runtime, which has a real clock.
    pub fn new<F>(name: String, rule: &'static str, run: impl Fn() -> F + Send + 'static) -> Self
    where
        F: Future<Output = Checked> + 'static,
    {
        Self {
            name,
            rule,
            run: Box::new(move || Box::pin(run())),
        }
    }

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
