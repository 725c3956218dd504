//! Problems that only one node can see. It publishes them to the others, as JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

use super::Recorder;
use super::stats::LastError;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Notes {
    /// Why the last reload failed.
    pub(crate) reload_error: Option<String>,
    /// Whether the file on disk differs from the loaded one.
    pub(crate) is_file_edited: bool,
    /// The sections of the loaded file whose changes require a restart.
    pub(crate) pending_sections: Vec<String>,
    /// The sinks of `[notify]` whose last attempt failed.
    pub(crate) failing_sinks: BTreeMap<String, LastError>,
    /// Some of the tenants with a stored definition that the node cannot load.
    pub(crate) broken_tenants: BTreeSet<String>,
    /// When the store last rejected a hook, unless an outage was the cause. A store that is short of
    /// space, for example, rejects only the large hooks.
    pub(crate) rejected_while_writable_at: Option<i64>,
    /// The process has recently had too many open files.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_out_of_files: bool,
    /// The sources whose hooks were all filtered, with their number. Set only for publication.
    pub(crate) filtered_sources: BTreeMap<String, u64>,
    /// The node has `dispatch.paused`. Set only for publication.
    pub(crate) is_paused: bool,
}

impl Notes {
    /// The most names in a list, which bounds the size of the JSON.
    pub(crate) const MAX_NAMES: usize = 100;
}

impl Recorder {
    /// Take no other lock while holding this one.
    pub(crate) fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
