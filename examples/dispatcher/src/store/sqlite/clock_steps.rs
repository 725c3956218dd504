//! Follows forward steps of the system's clock, without letting them use up deadlines.
//!
//! The store's clock follows a forward step within a second, but never goes back. After a wrong
//! step forward, its times therefore stay ahead.
//!
//! A step of a minute or more while the store is open, including a suspension of the machine, ends
//! backoffs. It does not count toward:
//!
//! - the retry limit and the grace period of pending deliveries;
//! - the expiry of quarantined requests, or of the event ids of the last 100,000 hooks since
//!   startup;
//! - `store.keep`, until the next restart.

use std::sync::atomic::Ordering;

use rusqlite::Connection;

use super::writer::Writer;
use crate::model::DeliveryState::Pending;
use crate::tenant::sql::is_of_current_life;

/// A smaller step is not worth the writes, and counts as time that has passed.
const MIN_DISCOUNTED_MS: i64 = 60_000;
/// Ingest waits while dedupe keys are extended. A wrong clock is usually corrected soon after the start.
const MAX_KEYS: i64 = 100_000;

/// The hooks after `started_after` are those of this run.
pub(super) fn follow(writer: &mut Writer, started_after: i64) {
    let Some(step_ms) = writer.shared.clock.pending_step() else {
        return;
    };

    if step_ms >= MIN_DISCOUNTED_MS {
        let now = writer.now();
        let after = started_after.max(writer.last_hook - MAX_KEYS);
        // The writer reports a failure. The step waits until the disk works again.
        if writer.shared.is_failing.load(Ordering::Relaxed)
            || writer
                .transact(|writer, _| extend_deadlines(&writer.db, now, step_ms, after))
                .is_err()
        {
            return;
        }
        writer.retention.discount(now..now + step_ms);
    }

    writer.shared.clock.step(step_ms);
    tracing::warn!(
        step_ms,
        "the system clock was stepped forward; the store follows it"
    );
}

/// The index of `dedupe_keys` has its own copy of each expiry, so their keys continue in `repeats`.
fn extend_deadlines(db: &Connection, now: i64, step: i64, after: i64) -> rusqlite::Result<()> {
    let is_running = format!("expires > {now} AND expires < {}", i64::MAX - step);
    let is_current = is_of_current_life("seq", "k.tenant");
    db.execute_batch(&format!(
        "UPDATE deliveries INDEXED BY failing
         SET first_at = min(first_at, {now}) + {step}, grace_at = iif(grace_at > 0, min(grace_at, {now}) + {step}, grace_at)
         WHERE state = {Pending} AND attempts > 0 AND first_at > 0;

         UPDATE quarantine SET expires = expires + {step} WHERE {is_running};

         UPDATE repeats SET expires = expires + {step} WHERE {is_running} AND expires >= (
             SELECT min(expires) FROM (SELECT expires FROM repeats ORDER BY expires DESC LIMIT {MAX_KEYS}));

         INSERT INTO repeats SELECT tenant, source, key, hook, expires + {step} FROM dedupe_keys k NOT INDEXED
         WHERE seq > {after} AND {is_running} AND {is_current}
         ON CONFLICT DO UPDATE SET hook = excluded.hook, expires = excluded.expires WHERE excluded.expires > expires"
    ))
}
