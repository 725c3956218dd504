//! Periodic work of the writer thread, done between transactions.

use std::fmt::Display;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dispatch_api::plugin::RateLimitedLog;
use metrics::counter;
use tokio::time::Instant;

use super::disk::{Disk, DiskStatus};
use super::open::VERSION;
use super::retention::delete_keys;
use super::statements::run;
use super::writer::Writer;
use crate::store::figures::measure;
use crate::store::sql::oldest_failing;

const INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Maintenance {
    /// Absent for a temporary database.
    disk: Option<Disk>,
    next_check: Instant,
    next_sweep: Instant,
    errors: RateLimitedLog,
}

impl Maintenance {
    pub(super) fn new(disk: Option<Disk>) -> Self {
        Self {
            disk,
            next_check: Instant::now(),
            next_sweep: Instant::now(),
            errors: RateLimitedLog::new(),
        }
    }

    /// Does what is due, and returns the time until more is.
    pub(super) fn run(&mut self, writer: &mut Writer) -> Duration {
        let start = Instant::now();
        if start >= self.next_check {
            self.next_check = start + INTERVAL;
            self.check_disk(writer);
            probe_writes(writer);
            record_gauges(writer);
        }
        if start >= self.next_sweep {
            let now = writer.now();
            let hooks = self.report("hooks", writer.retention.delete_hooks(&writer.db, now));
            let keys = self.report("dedupe_keys", delete_keys(&writer.db, now));
            self.next_sweep = match hooks == Some(true) || keys == Some(true) {
                // Half of the thread's time, which is enough to outpace any ingest in the other half.
                true => Instant::now() + start.elapsed().min(INTERVAL),
                false => start + INTERVAL,
            };
        }
        let next = self.next_check.min(self.next_sweep);
        next.saturating_duration_since(Instant::now())
    }

    fn check_disk(&self, writer: &mut Writer) {
        let Some(disk) = &self.disk else {
            return;
        };
        self.report("checkpoint", disk.shrink_wal(&writer.db));
        let Some(DiskStatus {
            fault,
            available,
            is_low,
        }) = self.report("disk", disk.status(&writer.db))
        else {
            return;
        };
        writer.retention.is_disk_low = is_low;
        let shared = &writer.shared;
        shared.space.store(available as i64, Ordering::Relaxed);
        if std::mem::replace(&mut *shared.disk_fault(), fault) != fault {
            match fault {
                Some(fault) => tracing::error!("{fault}: rejecting hooks until that is fixed"),
                None => tracing::warn!("hooks are accepted again"),
            }
        }
    }

    /// Reports a failed step, which stops no other.
    fn report<T>(&self, step: &'static str, result: Result<T, impl Display>) -> Option<T> {
        let failures = counter!("ankusa_store_maintenance_failures_total", "step" => step);
        failures.increment(u64::from(result.is_err()));
        if let Err(error) = &result
            && let Some(count) = self.errors.due()
        {
            tracing::warn!(step, count, %error, "store maintenance failed; retrying");
        }
        result.ok()
    }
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
    let failing = lanes.failing().filter_map(|sink| {
        let rows = run(&writer.db, &oldest_failing(sink)).ok()?;
        rows.first()?.get("first_at").ok()
    });
    let oldest = failing.chain(lanes.oldest_due(now)).min();
    let age = oldest.map_or(0, |oldest| now - oldest);
    measure(*writer.shared.counts(), lanes.claimed.len(), age);
}
