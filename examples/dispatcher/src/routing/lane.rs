//! Lanes, and positions in them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::route::SinkId;

/// The deliveries of one sink and tenant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Lane {
    pub(crate) sink: SinkId,
    /// Empty if the hooks have no tenant.
    pub(crate) tenant: Arc<str>,
}

impl Lane {
    pub(crate) fn new(sink: &SinkId, tenant: &Arc<str>) -> Self {
        Self {
            sink: Arc::clone(sink),
            tenant: Arc::clone(tenant),
        }
    }
}

/// What the deliveries of a lane are sorted by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) due: i64,
    pub(crate) hook: i64,
}

/// A [`Place`] in a lane.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Cursor {
    #[serde(flatten)]
    pub(crate) lane: Lane,
    pub(crate) due: i64,
    pub(crate) hook: i64,
}

impl Cursor {
    #[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "for PostgreSQL"))]
    pub(crate) fn place(&self) -> Place {
        Place {
            due: self.due,
            hook: self.hook,
        }
    }
}
