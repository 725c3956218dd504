//! The id under which a sink's deliveries are stored, and its translation to and from names.

use std::fmt;
use std::sync::Arc;

use dispatch_api::__private::delivery_identity;
use dispatch_api::dispatch::{DueDelivery, UNROUTED};
use serde::{Deserialize, Serialize};

const TRIAL_PREFIX: &str = "(trial) ";
const UNRECORDED_PREFIX: &str = "(unrecorded) ";
/// The ids of all trial lanes sort between these.
pub(crate) const TRIAL_IDS: (&str, &str) = (TRIAL_PREFIX, "(trial)!");

/// Identifies a sink at one destination. Deliveries and pauses are stored under its text.
///
/// That is the sink's first name, followed by `#N` if the name was taken. A rename keeps the id, so
/// an id and a name can have the same text and mean different sinks.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct SinkId(Arc<str>);

/// What an id stands for.
#[derive(Clone, Copy)]
pub(crate) enum SinkKind<'a> {
    Sink,
    /// A sink of routes that are not active.
    Trial(Trial<'a>),
    /// No sink: the hook was stored before it was routed.
    Unrouted,
}

/// The parts of a trial lane's id.
#[derive(Clone, Copy)]
pub(crate) struct Trial<'a> {
    pub(crate) key: &'a str,
    pub(crate) source: &'a str,
}

impl SinkId {
    /// An id as it was stored.
    pub(crate) fn from_text(text: impl Into<Arc<str>>) -> Self {
        Self(text.into())
    }

    /// The id of the first sink with this name. Routes that the store does not hold have no others.
    pub(crate) fn first_named(name: &Arc<str>) -> Self {
        Self(Arc::clone(name))
    }

    pub(crate) fn trial(Trial { key, source }: Trial<'_>) -> Self {
        Self(format!("{TRIAL_PREFIX}{key} {source}").into())
    }

    /// The id of a sink of which only the name is known, and which need not be the earlier sink with
    /// that name. No route ever has it.
    pub(crate) fn unrecorded(name: &str) -> Self {
        Self(format!("{UNRECORDED_PREFIX}{name}").into())
    }

    /// The name from which an id that no route has had was made.
    pub(crate) fn given_name(&self) -> &str {
        self.0.strip_prefix(UNRECORDED_PREFIX).unwrap_or(&self.0)
    }

    pub(crate) fn unrouted() -> Self {
        Self(UNROUTED.into())
    }

    /// The id under which a delivery was claimed.
    pub(crate) fn of<K>(delivery: &DueDelivery<K>) -> Self {
        Self(Arc::clone(delivery_identity(delivery)))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Its text, which stands in for the name of a sink that has no other.
    pub(crate) fn text(&self) -> &Arc<str> {
        &self.0
    }

    pub(crate) fn kind(&self) -> SinkKind<'_> {
        let trial = self.0.strip_prefix(TRIAL_PREFIX);
        match trial.and_then(|parts| parts.split_once(' ')) {
            Some((key, source)) => SinkKind::Trial(Trial { key, source }),
            None if self.is_unrouted() => SinkKind::Unrouted,
            None => SinkKind::Sink,
        }
    }

    pub(crate) fn as_trial(&self) -> Option<Trial<'_>> {
        match self.kind() {
            SinkKind::Trial(trial) => Some(trial),
            SinkKind::Sink | SinkKind::Unrouted => None,
        }
    }

    pub(crate) fn is_unrouted(&self) -> bool {
        *self.0 == *UNROUTED
    }
}

impl fmt::Display for SinkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
impl From<&str> for SinkId {
    fn from(text: &str) -> Self {
        Self::from_text(text)
    }
}

/// Translates between the ids of sinks and the names that operators know.
pub(crate) trait SinkNames: Send + Sync {
    /// The name of a current or former sink.
    fn label(&self, id: &SinkId) -> Arc<str>;

    /// The ids of the current and former sinks with this name. The one in use is first.
    fn ids(&self, name: &str) -> Vec<SinkId>;

    /// The id of the sink in use with this name or, if there is none, those of all former ones.
    fn ids_in_use(&self, name: &str) -> Vec<SinkId>;

    /// The first of [`SinkNames::ids`].
    fn id(&self, name: &str) -> SinkId;
}
