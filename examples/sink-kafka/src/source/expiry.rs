//! Notices the records that retention has deleted unread.
//!
//! A gap between offsets proves nothing, because compaction and transactions leave gaps too. It counts
//! only after the client has logged that its position was out of range.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// A loss is reported for this long, so that a health check sees it.
const REPORT_TIME: Duration = Duration::from_secs(900);

#[derive(Default)]
pub(super) struct Expiry {
    /// The position from which each partition was reset, until its next record.
    resets: BTreeMap<i32, i64>,
    noticed_at: Option<Instant>,
}

/// A position that the broker did not have.
#[derive(Debug, PartialEq)]
pub(super) struct Reset {
    partition: i32,
    offset: i64,
}

impl Reset {
    /// Reads a line of the client's log.
    pub(super) fn parse(message: &str) -> Option<Self> {
        let (before, after) = message.split_once("]: offset reset (at offset ")?;
        Some(Self {
            partition: before.rsplit_once('[')?.1.parse().ok()?,
            offset: after.split([' ', ',']).next()?.parse().ok()?,
        })
    }
}

impl Expiry {
    pub(super) fn reset(&mut self, Reset { partition, offset }: Reset) {
        self.resets.entry(partition).or_insert(offset);
    }

    pub(super) fn forget(&mut self, partition: i32) {
        self.resets.remove(&partition);
    }

    /// Returns how many offsets were lost before this record, if any.
    pub(super) fn lost_before(&mut self, partition: i32, offset: i64) -> Option<i64> {
        // Records that were fetched before the reset can still arrive after it.
        let position = *self.resets.get(&partition).filter(|it| offset >= **it)?;
        self.resets.remove(&partition);

        let lost = Some(offset - position).filter(|lost| *lost > 0)?;
        self.noticed_at = Some(Instant::now());
        Some(lost)
    }

    pub(super) fn is_recent(&self) -> bool {
        self.noticed_at.is_some_and(|at| at.elapsed() < REPORT_TIME)
    }
}
