//! Remembers the hooks of a file that a run has read but not stored, so that a resumed run tries
//! them again.
//!
//! Each batch that rejects hooks has one row in the table `inputs`. Its name is that of the input, a
//! line break and a number, and it holds the hooks' offsets in place of a digest.

use crate::store::{Position, Sqlite, StoreError};

/// The rejected hooks of one batch.
#[derive(Debug, Default)]
pub(super) struct Rejected {
    /// Identifies the row, and orders the rows of an input.
    pub(super) key: u64,
    /// The offset at which each hook ends in the input.
    pub(super) ends: Vec<u64>,
}

impl Rejected {
    /// Those of an interrupted run, in the order of the input.
    pub(super) async fn load(store: &Sqlite, input: &str) -> Result<Vec<Self>, StoreError> {
        let rows = store.positions_below(input).await?.into_iter();
        let decode = |row: Position| {
            let (ends, _) = row.sha256.as_chunks();
            Self {
                key: row.bytes,
                ends: ends.iter().copied().map(u64::from_be_bytes).collect(),
            }
        };
        Ok(rows.map(decode).collect())
    }

    pub(super) fn to_row(&self, input: &str) -> Position {
        let mut ends = self.ends.clone();
        ends.sort_unstable();
        Position {
            input: format!("{input}\n{}", self.key),
            line: 0,
            bytes: self.key,
            sha256: ends.into_iter().flat_map(u64::to_be_bytes).collect(),
        }
    }
}
