//! Finds where a claim reads a lane whose oldest deliveries keep failing. [`crate::store::newest`]
//! remembers what these searches have passed.

use std::sync::LazyLock;

use dispatch_api::__private::{NEWEST_RETRY_WINDOW, choose_retry};
use rusqlite::params;

use super::writer::Writer;
use crate::model::DeliveryState::Pending;
use crate::model::{Lane, Place};
use crate::routing::Gate;
use crate::store::newest::{MAX_RETRIES_READ, Reached, candidate};

/// The deliveries of a lane that are due after `?3` and come before a position, newest first.
static NEWEST: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SELECT due, hook, attempts FROM deliveries INDEXED BY due
         WHERE state = {Pending} AND sink = ?1 AND tenant = ?2 AND due > ?3 AND (due, hook) < (?4, ?5)
         ORDER BY due DESC, hook DESC"
    )
});

/// The deliveries of a lane that are due by `?5`, from a position on.
static OLDEST: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SELECT due, hook, attempts > 0 AND EXISTS(
             SELECT 1 FROM key_queue q WHERE q.hook = d.hook AND q.sink = d.sink AND q.is_head = 1) AS is_failed_head
         FROM deliveries d INDEXED BY due
         WHERE state = {Pending} AND sink = ?1 AND tenant = ?2 AND (due, hook) >= (?3, ?4) AND due <= ?5
         ORDER BY due, hook"
    )
});

/// The part of a lane that a claim reads.
#[derive(Clone, Copy)]
pub(super) struct Read {
    pub(super) start: Place,
    /// The most deliveries that it takes.
    pub(super) turn: usize,
}

impl Writer {
    /// Returns the read that the dispatcher prefers, or else `oldest`.
    pub(super) fn choose_read(
        &mut self,
        claim: &Gate,
        lane: &Lane,
        oldest: Read,
        now: i64,
    ) -> rusqlite::Result<Read> {
        let Lane { sink, tenant } = lane;
        if claim.wants_newest_retry(sink, tenant)
            && let Some(start) = self.newest_retry(lane, now)?
        {
            return Ok(Read { start, turn: 1 });
        }

        let preferred = if claim.wants_newest(sink, tenant) {
            let run = self.newest_untried(lane, oldest.turn, now)?;
            run.last().map(|&start| Read {
                start,
                turn: run.len(),
            })
        } else if claim.passes_blocked_keys(sink, tenant) {
            let first = self.first_unblocked(lane, oldest.start, now)?;
            first.map(|start| Read { start, ..oldest })
        } else {
            None
        };
        Ok(preferred.unwrap_or(oldest))
    }

    /// The lane's first due delivery that is neither claimed nor a failed head.
    fn first_unblocked(
        &mut self,
        lane: &Lane,
        cursor: Place,
        now: i64,
    ) -> rusqlite::Result<Option<Place>> {
        let Lane { sink, tenant } = lane;
        let from = self
            .lanes
            .searches
            .unblocked_from(lane)
            .map_or(cursor, |from| from.max(cursor));
        let mut statement = self.db.prepare_cached(&OLDEST)?;
        let mut rows = statement.query(params![sink, tenant, from.due, from.hook, now])?;

        let (mut last, mut found) = (from, None);
        for _ in 0..MAX_RETRIES_READ {
            let Some(row) = rows.next()? else { break };
            let (due, hook, is_failed_head): (i64, i64, bool) = row.try_into()?;
            last = Place { due, hook };
            if !is_failed_head && !self.lanes.claimed.contains_key(&(hook, sink.clone())) {
                found = Some(last);
                break;
            }
        }

        self.lanes.searches.passed_heads(lane.clone(), last, now);
        Ok(found)
    }

    /// The lane's retry that takes precedence over its untried deliveries, if any.
    fn newest_retry(&self, lane: &Lane, now: i64) -> rusqlite::Result<Option<Place>> {
        let Lane { sink, tenant } = lane;
        let mut statement = self.db.prepare_cached(&NEWEST)?;
        let mut rows = statement.query(params![sink, tenant, i64::MIN, now, i64::MAX])?;

        let mut recent = Vec::new();
        while recent.len() < NEWEST_RETRY_WINDOW
            && let Some(row) = rows.next()?
        {
            let (due, hook, attempts): (i64, i64, u32) = row.try_into()?;
            if !self.lanes.claimed.contains_key(&(hook, sink.clone())) {
                recent.push(candidate(Place { due, hook }, attempts));
            }
        }
        Ok(choose_retry(recent))
    }

    /// The lane's last run of unclaimed deliveries that were never tried, newest first.
    fn newest_untried(
        &mut self,
        lane: &Lane,
        limit: usize,
        now: i64,
    ) -> rusqlite::Result<Vec<Place>> {
        let Lane { sink, tenant } = lane;
        let skip = self.lanes.searches.skip(lane, now);
        let mut statement = self.db.prepare_cached(&NEWEST)?;
        let (mut run, mut retries) = (Vec::new(), 0);

        // An earlier search found only retries in the range `skip`. Read the rows that are newer
        // than that range, and then the older ones.
        for part in [
            params![sink, tenant, skip.last_due, now, i64::MAX],
            params![sink, tenant, i64::MIN, skip.first.due, skip.first.hook],
        ] {
            let mut rows = statement.query(part)?;
            while run.len() < limit
                && let Some(row) = rows.next()?
            {
                let (due, hook, attempts): (i64, i64, u32) = row.try_into()?;
                if self.lanes.claimed.contains_key(&(hook, sink.clone())) {
                    continue;
                }
                match attempts {
                    0 => run.push(Place { due, hook }),
                    _ if run.is_empty() => retries += 1,
                    _ => break,
                }
                if retries == MAX_RETRIES_READ {
                    let reached = Reached::Bound(Place { due, hook });
                    self.lanes
                        .searches
                        .passed_retries(lane.clone(), reached, now);
                    return Ok(run);
                }
            }
            if !run.is_empty() {
                break;
            }
        }

        let reached = run
            .first()
            .copied()
            .map_or(Reached::Beginning, Reached::Untried);
        self.lanes
            .searches
            .passed_retries(lane.clone(), reached, now);
        Ok(run)
    }
}
