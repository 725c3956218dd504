//! The thread that owns the database: one transaction for all that waits to be written.
//!
//! Concurrent hooks and settlements share a transaction, which is synced before any of them is
//! acknowledged. Under load, a small transaction waits 200 µs for more hooks.
//!
//! This thread also checkpoints the write-ahead log, because a failed sync in a concurrent
//! checkpoint could lose acknowledged hooks.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use dispatch_api::Envelope;
use dispatch_api::plugin::RateLimitedLog;
use metrics::{Histogram, histogram};
use rusqlite::Connection;
use rusqlite::types::FromSql;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::dedupe::{self, KeyIndex};
use super::disk::{BUSY_TIMEOUT, Disk, checkpoint};
use super::retention::Retention;
use super::statements::{execute, query};
use super::{Shared, open};
use crate::activity::{Counts, Events, Tally, select_last_hour};
use crate::model::DeliveryState::{Dead, Pending};
use crate::model::{Lane, Place, SinkId};
use crate::store::lanes::{Fresh, Lanes, Pauses};
use crate::store::{Settings, StoreError};

/// The most commands in one transaction, which bounds the latency of each.
const MAX_BATCH: usize = 1_024;
/// After a transaction with this many writes, the next one waits [`COMMIT_DELAY`] for more. That saves
/// a tenth of the bytes written under load, and costs light traffic nothing.
const BUSY_WRITES: usize = 8;
const COMMIT_DELAY: Duration = Duration::from_micros(200);
/// A batch of this many commands does not wait: its senders would lose more time than it saves.
const LARGE_BATCH: usize = 32;

/// Receives the result of closing the database.
type Closed = oneshot::Sender<Result<(), StoreError>>;

pub(super) enum Command {
    /// Shares its transaction with others.
    Write(Box<dyn Write>),
    /// Anything else, between two transactions.
    Call(Box<dyn FnOnce(&mut Writer) + Send>),
    /// Closes the database and ends the thread.
    Close(Closed),
}

/// A change, and who waits for it.
pub(super) trait Write: Send {
    fn apply(&mut self, writer: &mut Writer, effects: &mut Effects) -> rusqlite::Result<()>;

    /// Tells that the transaction was committed, or why it was not.
    fn answer(self: Box<Self>, committed: Result<(), StoreError>);
}

/// A [`Write`] made of a closure.
pub(super) struct Writing<F, T> {
    /// Taken when it is applied.
    pub(super) write: Option<F>,
    pub(super) written: Option<T>,
    pub(super) reply: oneshot::Sender<Result<T, StoreError>>,
}

impl<F, T> Write for Writing<F, T>
where
    F: FnOnce(&mut Writer, &mut Effects) -> rusqlite::Result<T> + Send,
    T: Send,
{
    fn apply(&mut self, writer: &mut Writer, effects: &mut Effects) -> rusqlite::Result<()> {
        if let Some(write) = self.write.take() {
            self.written = Some(write(writer, effects)?);
        }
        Ok(())
    }

    fn answer(self: Box<Self>, committed: Result<(), StoreError>) {
        let Self { written, reply, .. } = *self;
        let written = committed.map(|()| written.expect("all was applied before the commit"));
        // Whoever asked may have gone away.
        let _ = reply.send(written);
    }
}

pub(super) struct Writer {
    pub(super) db: Connection,
    /// Absent for a temporary database.
    pub(super) disk: Option<Disk>,
    pub(super) shared: Arc<Shared>,
    pub(super) lanes: Lanes,
    pub(super) fresh: Fresh,
    /// The number of the last hook.
    pub(super) last_hook: i64,
    pub(super) keys: KeyIndex,
    pub(super) retention: Retention,
    is_busy: bool,
    troubled: RateLimitedLog,
    commits: Histogram,
    /// Last, so that it is released after the connection is closed.
    _lock: Option<File>,
}

/// What a transaction changes in memory once it is committed.
#[derive(Default)]
pub(super) struct Effects {
    waiting: Vec<(SinkId, String, Place)>,
    pub(super) settled: Vec<(i64, SinkId)>,
    /// Lanes that lost deliveries which were not claimed.
    pub(super) shortened: HashSet<Lane>,
    pub(super) fresh: Vec<(i64, Envelope)>,
    pub(super) has_requeued: bool,
    sinks: HashMap<SinkId, Tally>,
}

impl Effects {
    pub(super) fn sink(&mut self, sink: &SinkId) -> &mut Tally {
        self.sinks.entry(sink.clone()).or_default()
    }

    /// A delivery waits at this place.
    pub(super) fn wakes(&mut self, sink: &SinkId, tenant: &str, place: Place) {
        self.waiting.push((sink.clone(), tenant.to_owned(), place));
    }
}

impl Writer {
    pub(super) fn new(
        db: Connection,
        disk: Option<Disk>,
        settings: &Settings,
        shared: Arc<Shared>,
        last_hook: i64,
        lock: Option<File>,
    ) -> rusqlite::Result<Self> {
        let retention = Retention::new(&db, settings)?;
        // The search index would hide a hook that reused the number of a deleted one.
        let indexed_to = "SELECT coalesce(max(last_hook), 0) FROM hook_blocks";
        let indexed_to = db.query_row(indexed_to, [], |row| row.get(0))?;
        // It would belong to a deleted tenant.
        let ended_at = "SELECT coalesce(max(last_hook), 0) FROM ended_tenants";
        let ended_at = db.query_row(ended_at, [], |row| row.get(0))?;
        let last_hook = last_hook.max(dedupe::last_seq(&db)?).max(ended_at);

        let keys = KeyIndex::open(&db, shared.clock.now())?;
        let mut writer = Self {
            db,
            disk,
            shared,
            lanes: Lanes::default(),
            fresh: Fresh::default(),
            last_hook: last_hook.max(retention.cursor()).max(indexed_to),
            keys,
            retention,
            is_busy: false,
            troubled: RateLimitedLog::new(),
            commits: histogram!("ankusa_wal_commit_duration_seconds"),
            _lock: lock,
        };

        writer.load_last_hour()?;
        let known = writer.known()?;
        writer.committed(known);
        writer.lanes.set_pauses(Pauses {
            sinks: writer.read_pauses("SELECT sink, at FROM pauses")?,
            tenants: writer.read_pauses("SELECT tenant, at FROM tenant_pauses")?,
        });
        Ok(writer)
    }

    /// Sets how much the store accepts until the next call.
    pub(super) fn measure_disk(&mut self) -> std::io::Result<()> {
        let (Some(disk), shared) = (&self.disk, &self.shared) else {
            return Ok(());
        };
        let status = disk.status(&self.db, shared.claim_space.owed())?;
        self.retention.is_disk_low = status.is_low;
        // First, so that a write that finds no space can name the cause.
        shared.set_disk_fault(status.fault);
        shared
            .space
            .store(status.available as i64, Ordering::Relaxed);
        shared
            .quarantine_space
            .store(status.for_quarantine as i64, Ordering::Relaxed);
        shared.claim_space.set_available(status.for_claims);
        Ok(())
    }

    fn load_last_hour(&self) -> rusqlite::Result<()> {
        let rows = query(&self.db, &select_last_hour(self.now()), |row| {
            let sink: Option<SinkId> = row.get("sink")?;
            let events = Events {
                accepted: row.get("accepted")?,
                delivered: row.get("delivered")?,
                dead: row.get("dead")?,
                ..Events::default()
            };
            let mut stats = self.shared.recorder.stats();
            stats.add(sink.as_ref(), events, row.get("at")?);
            Ok(())
        });
        rows.map(drop)
    }

    /// What an earlier process left.
    fn known(&self) -> rusqlite::Result<Effects> {
        let mut effects = Effects::default();
        let mut statement = self.db.prepare(&format!(
            "SELECT sink, tenant, count(*) AS pending, sum(attempts > 0) AS scheduled, min(due) AS due
             FROM deliveries WHERE state = {Pending} GROUP BY sink, tenant"
        ))?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            let sink: SinkId = row.get("sink")?;
            effects.wakes(
                &sink,
                row.get_ref("tenant")?.as_str()?,
                Place {
                    due: row.get("due")?,
                    hook: 0,
                },
            );
            effects.sink(&sink).counts += Counts {
                pending: row.get("pending")?,
                scheduled: row.get("scheduled")?,
                dead: 0,
            };
        }

        let mut statement = self.db.prepare(&format!(
            "SELECT sink, count(*) AS dead FROM deliveries WHERE state = {Dead} GROUP BY sink"
        ))?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            effects.sink(&row.get("sink")?).counts.dead += row.get::<_, i64>("dead")?;
        }
        Ok(effects)
    }

    fn read_pauses<K: FromSql + Ord>(&self, sql: &str) -> rusqlite::Result<BTreeMap<K, i64>> {
        let mut statement = self.db.prepare(sql)?;
        statement
            .query_map([], |row| Ok((row.get(0)?, row.get("at")?)))?
            .collect()
    }

    /// Serves commands until the store is closed or dropped. `maintain` runs between transactions, and
    /// returns when it is due again.
    pub(super) fn run(
        mut self,
        commands: &Receiver<Command>,
        mut maintain: impl FnMut(&mut Self) -> Duration,
    ) {
        loop {
            match commands.recv_timeout(maintain(&mut self)) {
                Ok(first) => {
                    if let Some(closed) = self.handle(batch(first, commands, self.is_busy)) {
                        // The caller may have gone away.
                        let _ = closed.send(self.close());
                        return;
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return self.shared.readers.close_idle(),
            }
        }
    }

    fn close(self) -> Result<(), StoreError> {
        self.shared.readers.close_idle();
        if let Some(path) = &self.shared.path {
            // The next start tries again.
            let _ = open::remove_copy(path);
        }
        match checkpoint(&self.db, BUSY_TIMEOUT) {
            Ok(true) => Ok(()),
            Ok(false) => Err(StoreError::Unavailable(
                "another process is reading it, so recent changes remain in its -wal file".into(),
            )),
            Err(error) => Err(StoreError::from(&error)),
        }
    }

    pub(super) fn now(&self) -> i64 {
        self.shared.clock.now()
    }

    /// Commits all writes in one transaction, then runs the calls. Returns any request to close.
    fn handle(&mut self, batch: impl Iterator<Item = Command>) -> Option<Closed> {
        let (mut calls, mut close) = (Vec::new(), None);
        let mut arriving = batch.filter_map(|command| {
            match command {
                Command::Write(write) => return Some(write),
                Command::Call(call) => calls.push(call),
                Command::Close(closed) => close = Some(closed),
            }
            None
        });

        if let Some(first) = arriving.next() {
            let mut writes = vec![first];
            // Writes that arrive while earlier ones are applied share their commit.
            let committed = self.transact(|writer, effects| {
                let mut applied = 0;
                while let Some(write) = writes.get_mut(applied) {
                    write.apply(writer, effects)?;
                    applied += 1;
                    writes.extend(arriving.next());
                }
                Ok(())
            });
            if committed.is_err() {
                // Otherwise each would wait for a failure of its own, which can take seconds.
                writes.extend(arriving);
            }

            let committed = committed.map_err(|error| StoreError::from(&error));
            self.is_busy = writes.len() >= BUSY_WRITES;
            for write in writes {
                write.answer(committed.clone());
            }
        }

        for call in calls {
            call(self);
        }
        close
    }

    /// Runs a transaction, and applies its effects to the in-memory state if it commits.
    pub(super) fn transact(
        &mut self,
        write: impl FnOnce(&mut Self, &mut Effects) -> rusqlite::Result<()>,
    ) -> rusqlite::Result<()> {
        let mut effects = Effects::default();
        let last_hook = self.last_hook;
        let begun = execute(&self.db, "BEGIN IMMEDIATE", []).map(drop);
        let written = begun.and_then(|()| write(self, &mut effects));

        let start = Instant::now();
        let written = written.and_then(|()| execute(&self.db, "COMMIT", []).map(drop));
        self.commits.record(start.elapsed());

        let is_failing = &self.shared.is_failing;
        is_failing.store(written.is_err(), Ordering::Relaxed);
        match &written {
            Ok(()) => self.committed(effects),
            Err(error) => {
                if let Some(count) = self.troubled.due() {
                    tracing::error!(count, %error, "the store cannot write: rejecting hooks");
                }
                // Fails if SQLite has rolled back already.
                let _ = self.db.execute_batch("ROLLBACK");
                self.last_hook = last_hook;
                self.keys.roll_back(last_hook);
            }
        }
        written
    }

    fn committed(&mut self, effects: Effects) {
        let now = self.now();
        for (sink, tenant, place) in &effects.waiting {
            self.lanes.wake(sink, tenant, *place);
        }
        for claimed in &effects.settled {
            self.lanes.claimed.remove(claimed);
        }
        // After the claims are removed, so that a released delivery is not skipped.
        for lane in &effects.shortened {
            // A position that is too early only overstates the lag until the next claim.
            if let Ok(first) = self.first_of(lane) {
                self.lanes.served(lane, 0, first);
            }
        }

        let accepted = Events {
            accepted: effects.fresh.len() as i64,
            ..Events::default()
        };
        self.shared.recorder.count(None, accepted, now);
        for (hook, envelope) in effects.fresh {
            self.shared.search.recent.add(hook, &envelope);
            self.fresh.insert(hook, envelope);
        }
        for (sink, tally) in effects.sinks {
            *self.shared.counts() += tally.counts;
            self.shared.recorder.tally(&sink, tally, now);
        }

        self.shared.ended.notify_waiters();
        if effects.has_requeued {
            self.shared.routing.hasten();
        }
        if !effects.waiting.is_empty() {
            self.shared.due.notify_one();
        }
    }
}

/// The commands that are queued, or arrive while the earlier ones are handled.
#[allow(clippy::disallowed_methods, reason = "this thread runs no async tasks")]
fn batch(
    first: Command,
    commands: &Receiver<Command>,
    mut may_wait: bool,
) -> impl Iterator<Item = Command> {
    let more = (1..MAX_BATCH).map_while(move |taken| match commands.try_recv() {
        Err(_) if may_wait && taken < LARGE_BATCH => {
            may_wait = false;
            std::thread::sleep(COMMIT_DELAY);
            commands.try_recv().ok()
        }
        received => received.ok(),
    });
    std::iter::once(first).chain(more.fuse())
}
