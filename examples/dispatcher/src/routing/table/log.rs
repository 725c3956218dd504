//! The log in which a store records the changes of its active routes.

use std::sync::Arc;

use dispatch_api::routes::RouteId;

use super::route::Route;
use crate::model::{Ending, Revision, SinkId, Transfer};

/// A position in the log of the active routes. A [`Revision`] is one in that of the stored
/// tenants and sources.
pub(crate) type Epoch = Revision;

/// Who wrote the active routes. The numbers are part of the stored format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Author {
    /// There are none yet.
    #[default]
    Nobody = 0,
    Embedder = 1,
    /// An embedder cannot replace them.
    Serve = 2,
}

impl Author {
    pub(crate) fn from_number(number: i64) -> Self {
        let mut all = [Self::Embedder, Self::Serve].into_iter();
        all.find(|author| *author as i64 == number)
            .unwrap_or_default()
    }
}

/// The changes that lead to an epoch.
#[derive(Debug, Default)]
pub(crate) struct RouteChanges {
    pub(crate) epoch: Epoch,
    /// They are everything that the store holds.
    pub(crate) is_snapshot: bool,
    pub(crate) author: Author,
    pub(crate) routes: Vec<(RouteId, Route)>,
    pub(crate) names: Vec<(SinkId, Arc<str>)>,
    pub(crate) endings: Vec<(Arc<str>, Ending)>,
}

/// A change of the active routes and their pauses.
#[derive(Clone, Debug, Default)]
pub(crate) struct Commit {
    /// It applies only if this is still the latest epoch.
    pub(crate) after: Epoch,
    /// It applies only if the store knows this revision, unless that is the default.
    pub(crate) revision: Revision,
    pub(crate) author: Author,
    pub(crate) routes: Vec<(RouteId, Route)>,
    /// The sinks that are new or renamed.
    pub(crate) names: Vec<(SinkId, Arc<str>)>,
    pub(crate) transfers: Vec<Transfer>,
    pub(crate) paused_sinks: Vec<SinkId>,
    pub(crate) resumed_sinks: Vec<SinkId>,
    pub(crate) paused_tenants: Vec<Arc<str>>,
}
