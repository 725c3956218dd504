//! Lists and results.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{BlockedKey, Replay, SourceView};
use crate::store::model::{self, DeadLetter, DeadLetterGroup};

/// Part of a list.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Page<T> {
    pub(crate) entries: Vec<T>,
    /// The `cursor` of the next page, or null at the end. Even an empty page can have a successor.
    pub(crate) next_cursor: Option<String>,
}

impl<T, Cursor: ToString> From<model::Page<T, Cursor>> for Page<T> {
    fn from(page: model::Page<T, Cursor>) -> Self {
        Self {
            entries: page.entries,
            next_cursor: page.next.map(|cursor| cursor.to_string()),
        }
    }
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct DeadLetterPage {
    /// The number of matches. With a filter, counting stops at 10,000.
    pub(crate) total: i64,
    pub(crate) entries: Vec<DeadLetter>,
    /// The `cursor` of the next page, or null at the end.
    pub(crate) next_cursor: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct DeadLetterGroups {
    /// The number of dead letters in the listed groups.
    pub(crate) total: i64,
    pub(crate) groups: Vec<DeadLetterGroup>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Discarded {
    /// The number of dead letters that this request discarded.
    pub(crate) deleted: usize,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct BlockedKeys {
    pub(crate) entries: Vec<BlockedKey>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Replays {
    pub(crate) replays: Vec<Replay>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct Sources {
    pub(crate) tenant: String,
    pub(crate) entries: Vec<SourceView>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct TenantPause {
    pub(crate) tenant: String,
    pub(crate) paused: bool,
}
