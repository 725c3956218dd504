//! Periodic work of the writer thread, done between transactions.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::disk::DiskStatus;
use super::open::VERSION;
use super::retention::{delete_keys, delete_quarantined};
use super::statements::run;
use super::writer::Writer;
use super::{Shared, backlog, clock_steps};
use crate::activity::maintenance_succeeded;
use crate::store::StoreError;
use crate::store::backlog::{BacklogSizes, REFRESH_INTERVAL};
use crate::store::overview::measure;
use crate::store::sql::{oldest_failing, quarantine};

const INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Maintenance {
    next_backlog: Instant,
    next_check: Instant,
    next_sweep: Instant,
    /// The last hook of earlier runs.
    started_after: i64,
    shared: Arc<Shared>,
}

impl Maintenance {
    pub(super) fn new(shared: Arc<Shared>, started_after: i64) -> Self {
        Self {
            next_backlog: Instant::now(),
            next_check: Instant::now(),
            next_sweep: Instant::now(),
            started_after,
            shared,
        }
    }

    /// Does what is due, and returns the time until more is.
    pub(super) fn run(&mut self, writer: &mut Writer) -> Duration {
        clock_steps::follow(writer, self.started_after);
        let start = Instant::now();
        if start >= self.next_check {
            self.next_check = start + INTERVAL;
            self.check_disk(writer);
            probe_writes(writer);
            record_gauges(writer);
            self.report("quarantine", record_quarantine(writer));
        }
        let merged = writer
            .keys
            .merge(&writer.db, writer.last_hook, writer.now());
        let has_more_keys = merged.is_ok() && writer.keys.is_over_limit();
        if merged.is_err() {
            self.report("dedupe_keys", merged);
        }
        let counts_backlog = writer.shared.backlog.is_used();
        if start >= self.next_sweep {
            let now = writer.now();
            let hooks = self.report("hooks", delete_hooks(writer));
            let keys = self.report("dedupe_keys", delete_keys(&writer.db, now));
            let quarantined = self.report("quarantine", delete_quarantined(&writer.db, now));
            let scan = counts_backlog.then(|| self.report("backlog", backlog::scan(&writer.db)));
            let has_more = [hooks, keys, quarantined, scan.flatten()].contains(&Some(true));
            self.next_sweep = match has_more {
                // Half of the thread's time, which is enough to outpace any ingest in the other half.
                true => Instant::now() + start.elapsed().min(INTERVAL),
                false => start + INTERVAL,
            };
        }
        let mut next = self.next_check.min(self.next_sweep);
        if counts_backlog {
            if start >= self.next_backlog {
                self.next_backlog = start + REFRESH_INTERVAL;
                self.report("backlog", refresh_backlog(writer));
            }
            next = next.min(self.next_backlog);
        }
        match has_more_keys {
            true => Duration::ZERO,
            false => next.saturating_duration_since(Instant::now()),
        }
    }

    fn check_disk(&self, writer: &mut Writer) {
        let Some(disk) = &writer.disk else {
            return;
        };
        self.report("checkpoint", disk.shrink_wal(&writer.db));
        let Some(DiskStatus {
            fault,
            available,
            for_quarantine,
            is_low,
            ..
        }) = self.report("disk", disk.status(&writer.db))
        else {
            return;
        };
        writer.retention.is_disk_low = is_low;
        let shared = &writer.shared;
        shared.space.store(available as i64, Ordering::Relaxed);
        shared
            .quarantine_space
            .store(for_quarantine as i64, Ordering::Relaxed);
        shared.set_disk_fault(fault);
    }

    /// Reports a failed step, which stops no other.
    fn report<T>(&self, step: &'static str, result: Result<T, impl Display>) -> Option<T> {
        let Shared {
            recorder, clock, ..
        } = &*self.shared;
        match &result {
            Ok(_) => maintenance_succeeded(step),
            Err(error) => recorder.maintenance_failure(step, error, clock.now()),
        }
        result.ok()
    }
}

/// One step of retention. Returns whether more may have expired.
pub(super) fn delete_hooks(writer: &mut Writer) -> rusqlite::Result<bool> {
    let (now, counts) = (writer.now(), *writer.shared.counts());
    let Writer {
        retention,
        db,
        shared,
        ..
    } = writer;
    retention.allow_for_backlog(db, &shared.backlog, counts)?;
    retention.delete_hooks(db, now)
}

/// Finds out whether a failing disk works again. A node that is not ready gets no hooks to try with.
fn probe_writes(writer: &Writer) {
    let is_failing = &writer.shared.is_failing;
    if is_failing.load(Ordering::Relaxed) {
        // A restarted log reuses its space. The write below shows whether this helped.
        let _ = writer.db.execute_batch("PRAGMA wal_checkpoint(RESTART)");
        let written = writer.db.pragma_update(None, "user_version", VERSION);
        is_failing.store(written.is_err(), Ordering::Relaxed);
    }
}

fn record_gauges(writer: &Writer) {
    let (now, lanes) = (writer.now(), &writer.lanes);
    let failing = writer.shared.recorder.stats().failing();
    let failing = failing.iter().filter_map(|sink| {
        let rows = run(&writer.db, &oldest_failing(sink)).ok()?;
        rows.first()?.get("first_at").ok()
    });
    let oldest = failing.chain(lanes.oldest_due(now)).min();
    let age = oldest.map_or(0, |oldest| now - oldest);
    measure(*writer.shared.counts(), lanes.claimed.len(), age);
}

fn record_quarantine(writer: &Writer) -> Result<(), StoreError> {
    let rows = run(&writer.db, &quarantine::totals());
    quarantine::record_totals(&rows.map_err(|error| StoreError::from(&error))?)
}

/// Does nothing while counting is off.
pub(super) fn refresh_backlog(writer: &Writer) -> Result<(), StoreError> {
    let failed = |error| StoreError::from(&error);
    if backlog::unmeasured_to(&writer.db)
        .map_err(failed)?
        .is_none()
    {
        return Ok(());
    }
    let rows = run(&writer.db, &BacklogSizes::query()).map_err(failed)?;
    writer.shared.backlog.refresh(&rows)
}
