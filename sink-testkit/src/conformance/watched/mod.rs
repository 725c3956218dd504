//! Records every error that a case receives from the plugin.
//!
//! The suite wraps each sink and source that it builds, so no case has to remember to do this. The
//! runner searches the errors for secrets, and a case can take one as the sign of a fault.

mod sink;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dispatch_api::plugin::ErrorChain;

use super::failure::Checked;
use super::scan::absent;

#[derive(Clone, Default)]
pub(super) struct Errors(Arc<Mutex<Recorded>>);

#[derive(Default)]
struct Recorded {
    count: usize,
    /// The distinct texts, by the name of the call that returned them.
    texts: BTreeMap<&'static str, BTreeSet<String>>,
}

impl Errors {
    fn recorded(&self) -> MutexGuard<'_, Recorded> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the result's error in every format in which it can be printed, and returns the result.
    pub(super) fn note<T, E: Error + 'static>(
        &self,
        call: &'static str,
        result: Result<T, E>,
    ) -> Result<T, E> {
        result.inspect_err(|error| {
            let text = format!("{error} {error:?} {error:#?} {}", ErrorChain(error));
            self.note_text(call, text);
        })
    }

    pub(super) fn note_text(&self, call: &'static str, text: String) {
        let mut recorded = self.recorded();
        recorded.count += 1;
        recorded.texts.entry(call).or_default().insert(text);
    }

    pub(super) fn count(&self) -> usize {
        self.recorded().count
    }

    /// Fails if an error contains one of the secrets, plain or encoded.
    pub(super) fn check_for(&self, secrets: &[String]) -> Checked {
        self.recorded().texts.iter().try_for_each(|(call, texts)| {
            let all = Vec::from_iter(texts.iter().map(String::as_str)).join("\n");
            absent(&format!("an error of `{call}`"), secrets, &all)
        })
    }
}
