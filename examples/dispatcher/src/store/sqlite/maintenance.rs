//! Runs the [jobs](crate::jobs) of an SQLite store on its writer thread, between transactions.

use std::error::Error;
use std::fmt::Display;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::open::VERSION;
use super::retention::{delete_keys, delete_quarantined};
use super::statements::run;
use super::writer::Writer;
use super::{Shared, backlog, claim_space, clock_steps};
use crate::jobs::{self, Host, Job, Runner};
use crate::store::StoreError;
use crate::store::backlog::BacklogSizes;
use crate::store::overview::measure;
use crate::store::sql::{oldest_failing, quarantine};

/// Whether more work remains.
type Outcome = Result<bool, Box<dyn Error>>;
type Batch = fn(&mut Writer) -> Outcome;

const BATCHES: [(Job, Batch); 9] = [
    (jobs::SHRINK_WAL, shrink_wal),
    (jobs::RELEASE_PAGES, claim_space::release_pages),
    (jobs::CHECK_DISK, check_disk),
    (jobs::RECORD_GAUGES, |writer| {
        record_gauges(writer);
        record_quarantine(writer)?;
        Ok(false)
    }),
    (jobs::SWEEP_HOOKS, |writer| Ok(delete_hooks(writer)?)),
    (jobs::SWEEP_KEYS, |writer| {
        Ok(delete_keys(&writer.db, writer.now())?)
    }),
    (jobs::SWEEP_QUARANTINE, |writer| {
        Ok(delete_quarantined(&writer.db, writer.now())?)
    }),
    (jobs::SCAN_BACKLOG, |writer| {
        Ok(writer.shared.backlog.is_used() && backlog::scan(&writer.db)?)
    }),
    (jobs::READ_BACKLOG, |writer| {
        if writer.shared.backlog.is_used() {
            refresh_backlog(writer)?;
        }
        Ok(false)
    }),
];

struct Scheduled {
    runner: Runner,
    batch: Batch,
    due: Instant,
}

pub(super) struct Maintenance {
    jobs: [Scheduled; BATCHES.len()],
    /// The last hook of earlier runs.
    started_after: i64,
}

impl Maintenance {
    pub(super) fn new(started_after: i64) -> Self {
        let schedule = |(job, batch)| Scheduled {
            runner: Runner::new(job),
            batch,
            due: Instant::now(),
        };
        Self {
            jobs: BATCHES.map(schedule),
            started_after,
        }
    }

    /// Runs the jobs that are due, and returns the time until the next one is.
    pub(super) fn run(&mut self, writer: &mut Writer) -> Duration {
        clock_steps::follow(writer, self.started_after);

        let start = Instant::now();
        let mut next_batch = None;
        for job in self.jobs.iter_mut().filter(|job| job.due <= start) {
            let outcome = (job.batch)(writer);
            // The time includes the earlier jobs of this pass, so that the delay covers them all.
            job.runner
                .record(&*writer.shared, &outcome, start.elapsed());
            job.due = Instant::now() + job.runner.delay();
            if job.runner.has_more() {
                next_batch = Some(job.due);
            }
        }

        // Unfinished jobs share half of the thread's time, which outpaces any ingest in the other half.
        for job in self.jobs.iter_mut().filter(|job| job.runner.has_more()) {
            job.due = next_batch.unwrap_or(job.due);
        }

        match writer
            .keys
            .merge(&writer.db, writer.last_hook, writer.now())
        {
            Ok(()) if writer.keys.is_over_limit() => return Duration::ZERO,
            Ok(()) => {}
            Err(error) => writer.shared.record_failure("dedupe_keys", &error),
        }

        let next = self.jobs.iter().map(|job| job.due).min();
        next.unwrap_or(start)
            .saturating_duration_since(Instant::now())
    }
}

impl Host for Shared {
    fn is_leader(&self) -> bool {
        true
    }

    fn is_faulty(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed) || self.disk_fault().is_some()
    }

    fn record_failure(&self, step: &'static str, error: &dyn Display) {
        self.recorder
            .maintenance_failure(step, error, self.clock.now(), self.is_faulty());
    }
}

fn shrink_wal(writer: &mut Writer) -> Outcome {
    if let Some(disk) = &writer.disk {
        disk.shrink_wal(&writer.db)?;
    }
    Ok(false)
}

fn check_disk(writer: &mut Writer) -> Outcome {
    let measured = writer.measure_disk();
    probe_writes(writer);
    measured?;
    Ok(false)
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
