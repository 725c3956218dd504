//! What a process does beside its deliveries: it renews its lease, finds out what others have done,
//! writes hooks, and sweeps.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use deadpool_postgres::Client;
use dispatch_api::plugin::RateLimitedLog;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use tokio::sync::{Mutex, Notify, mpsc};
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::{AsyncMessage, Config};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::outbox::json;
use super::{LONG_PATIENCE, NO_DATABASE, Postgres, Queued, Shared, connect};
use crate::store::StoreError;
use crate::store::backend::{Backend as _, Cluster as _};
use crate::store::figures::{Counts, Figures, LastHour, measure};
use crate::store::sql::{Database as _, Statement, list};

/// For so long what was claimed is this process's alone after it was last heard of.
const LEASE: Duration = Duration::from_secs(15);
const RENEW_EVERY: Duration = Duration::from_secs(3);
/// How often it is looked what others did, more or less.
const POLL_EVERY: Duration = Duration::from_millis(750);
const SWEEP_EVERY: Duration = Duration::from_secs(20);
/// So many transactions that keep hooks run at once.
const WRITERS: usize = 2;
/// So many hooks are kept in one, and so many bytes.
const HOOKS_AT_ONCE: usize = 512;
const BYTES_AT_ONCE: usize = 4 << 20;
/// So many transactions for one hook run at once.
const SINGLE_AT_ONCE: usize = 8;
/// `dispatch.enqueue` notifies so often at most, and a little more.
const NOTIFIED_EVERY: Duration = Duration::from_millis(60);

type Job = fn(Postgres) -> BoxFuture<'static, Result<(), StoreError>>;

impl Postgres {
    /// Starts what runs until the last clone is dropped.
    pub(super) fn start(
        &self,
        server: &Config,
        queue: mpsc::Receiver<Queued>,
    ) -> Result<(), String> {
        let (shared, queue) = (Arc::downgrade(&self.0), Arc::new(Mutex::new(queue)));
        for _ in 0..WRITERS {
            tokio::spawn(write(Weak::clone(&shared), Arc::clone(&queue)));
        }
        let fails = "no hooks are kept or delivered: the database does not work";
        let jobs: [(_, _, Job); 3] = [
            (RENEW_EVERY, fails, |db| db.renew().boxed()),
            (POLL_EVERY, "what others did is not known", |db| {
                db.count().boxed()
            }),
            (SWEEP_EVERY, "old hooks cannot be deleted", |db| {
                async move { db.prune().await }.boxed()
            }),
        ];
        for job in jobs {
            tokio::spawn(repeat(Weak::clone(&shared), job));
        }
        let changed = &self.0.changed;
        let server = connect::config(server);
        tokio::spawn(watch(Weak::clone(&shared), Arc::clone(changed)));
        tokio::spawn(listen(shared, Arc::clone(changed), server, connect::tls()?));
        Ok(())
    }

    /// Renews the lease. Where it has ended, takes a new one as soon as all that was claimed is settled.
    pub(super) async fn renew(self) -> Result<(), StoreError> {
        let (asked, node, lease) = (Instant::now(), self.known().node, LEASE.as_millis() as i64);
        let renew = "UPDATE nodes SET leased_until = now_ms() + $2 WHERE id = $1 AND leased_until > now_ms() RETURNING id";
        // A connection that is dead takes no more of the lease.
        let renewing = async |client: &mut Client| client.query(renew, &[&node, &lease]).await;
        let mut renewed = self.ask(RENEW_EVERY, renewing).await?;
        if renewed.is_empty() {
            {
                let mut known = self.known();
                known.leased_until = Some(asked);
                if !known.lanes.claimed.is_empty() {
                    // Others have it now. Under a new lease it would be delivered here as well.
                    return Ok(());
                }
            }
            let take = "INSERT INTO nodes(leased_until) VALUES(now_ms() + $1) RETURNING id";
            renewed = self.query(take, &[&lease]).await?;
        }
        // Where the server itself was away, all leases may be over, and nobody is dead.
        let others = "SELECT now_ms(), coalesce(min(id) FILTER (WHERE leased_until > now_ms()), 0), \
                      coalesce(array_agg(id) FILTER (WHERE leased_until < now_ms() \
                          AND now() > pg_postmaster_start_time() + interval '1 ms' * $1::bigint), '{}') FROM nodes";
        let looked = Instant::now();
        let others = self.query(others, &[&lease]).await?;
        let (now, first): (i64, i64) = (others[0].get(0), others[0].get(1));
        let dead: Vec<i64> = others[0].get(2);
        {
            let mut known = self.known();
            // Not behind the server's: what it has just accepted is due. Nor far ahead, as after an answer
            // that took long: hooks of other nodes would be taken for known.
            if known.clock.since.is_none() || looked.elapsed() < RENEW_EVERY / 3 {
                (known.clock.began, known.clock.since) = (now, Some(looked));
            }
            let id = renewed[0].get(0);
            if known.node != id {
                known.owned.clear();
            }
            if known.fault.take() == Some(NO_DATABASE) {
                tracing::warn!("the database works again");
            }
            (known.node, known.leads) = (id, first == id);
            known.leased_until = Some(asked + LEASE);
        }
        if !dead.is_empty() {
            match self.free(dead).await {
                Ok(()) => self.0.changed.notify_one(),
                Err(error) => {
                    tracing::warn!(%error, "a dispatcher is gone, and its deliveries wait; trying again");
                }
            }
        }
        Ok(())
    }

    /// Gives back what dispatchers had whose leases are over.
    async fn free(&self, dead: Vec<i64>) -> Result<(), StoreError> {
        let statement = |sql: String| Statement::new(sql, Vec::new());
        let dead = list(dead);
        let freed = self.transact(vec![
            // Waits for what they still claim: the statements behind it see that.
            statement(format!("DELETE FROM nodes WHERE id IN ({dead})")),
            statement(format!("DELETE FROM owners WHERE abs(node) IN ({dead})")),
            statement(format!(
                "UPDATE deliveries SET node = NULL WHERE state = 0 AND node IN ({dead}) RETURNING hook"
            )),
        ]);
        let count = freed.await?[2].len();
        if count > 0 {
            tracing::warn!(
                count,
                "a dispatcher is gone: others have its deliveries now"
            );
        }
        Ok(())
    }

    /// Finds out what waits.
    pub(super) async fn poll(&self) -> Result<(), StoreError> {
        let asked = self.now();
        let waiting = self.query(include_str!("lanes.sql"), &[]).await?;
        self.wake(&waiting);
        self.known().polled_at = asked;
        Ok(())
    }

    /// Finds out what all have counted, and which sinks fail or are paused.
    pub(super) async fn count(self) -> Result<(), StoreError> {
        let errors = {
            let known = self.known();
            let errors = known.lanes.last_errors();
            let errors = errors.map(|(sink, error)| (sink, error.at, json(error)));
            json(&errors.collect::<Vec<_>>())
        };
        let tell = "INSERT INTO last_errors SELECT e ->> 0, (e ->> 1)::bigint, e ->> 2 FROM json_array_elements($1::text::json) e \
                    WHERE NOT EXISTS(SELECT 1 FROM last_errors WHERE sink = e ->> 0 AND at >= (e ->> 1)::bigint) \
                    ON CONFLICT (sink) DO UPDATE SET at = excluded.at, error = excluded.error WHERE excluded.at > last_errors.at";
        self.query(tell, &[&errors]).await?;
        let errors = self.query("SELECT sink, error FROM last_errors", &[]);
        let errors = errors.await?;
        let pauses = self.query("SELECT sink, at FROM pauses", &[]).await?;
        let tallies = "SELECT sink, minute, sum(pending)::bigint, sum(scheduled)::bigint, sum(dead)::bigint, \
                       sum(delivered)::bigint, sum(died)::bigint, sum(accepted)::bigint \
                       FROM tallies GROUP BY sink, minute ORDER BY minute";
        let tallies = self.query(tallies, &[]).await?;

        let (mut counts, mut accepted, mut died) =
            (Counts::default(), LastHour::default(), LastHour::default());
        let mut sinks: HashMap<Arc<str>, Figures> = HashMap::new();
        for row in &tallies {
            let at = row.get::<_, i64>(1) * 60_000;
            let change = Counts {
                pending: row.get(2),
                scheduled: row.get(3),
                dead: row.get(4),
            };
            counts += change;
            let figures = sinks.entry(row.get::<_, &str>(0).into()).or_default();
            figures.counts += change;
            figures.delivered.add(at, row.get::<_, i64>(5) as u32);
            died.add(at, row.get::<_, i64>(6) as u32);
            accepted.add(at, row.get::<_, i64>(7) as u32);
        }
        for row in &errors {
            if let Some(figures) = sinks.get_mut(row.get::<_, &str>(0)) {
                figures.last_error = serde_json::from_str(row.get(1)).ok();
            }
        }
        {
            let mut known = self.known();
            known.counts = counts;
            let pauses = pauses
                .iter()
                .map(|row| (row.get::<_, &str>(0).into(), row.get(1)));
            known.lanes.replace(accepted, died, sinks, pauses.collect());
        }
        let failing = "SELECT min(f.first_at) FROM (SELECT DISTINCT sink FROM tallies) s CROSS JOIN LATERAL ( \
                       SELECT first_at FROM deliveries WHERE state = 0 AND attempts > 0 AND sink = s.sink AND first_at > 0 \
                       ORDER BY first_at LIMIT 1) f";
        let failing: Option<i64> = self.query(failing, &[]).await?[0].get(0);
        let known = self.known();
        let now = known.clock.now();
        let oldest = failing.into_iter().chain(known.lanes.oldest_due(now)).min();
        let claimed = known.lanes.claimed.len();
        measure(counts, claimed, oldest.map_or(0, |oldest| now - oldest));
        Ok(())
    }

    /// Deletes what nobody needs any more, as one process does for all.
    pub(super) async fn sweep(&self) -> Result<(), StoreError> {
        if !self.is_leader() {
            return Ok(());
        }
        let fold = "WITH old AS (DELETE FROM tallies RETURNING *) \
                    INSERT INTO tallies SELECT sink, CASE WHEN minute > now_ms() / 60000 - 60 THEN minute ELSE 0 END, \
                    sum(pending), sum(scheduled), sum(dead), sum(delivered), sum(died), sum(accepted) FROM old GROUP BY 1, 2";
        self.query(fold, &[]).await?;
        let expired = "DELETE FROM repeats WHERE (tenant, source, key) IN \
                       (SELECT tenant, source, key FROM repeats WHERE expires <= now_ms() LIMIT 10000)";
        self.query(expired, &[]).await?;
        self.query("SELECT make_partitions()", &[]).await?;
        let size = "SELECT sum(pg_total_relation_size(inhrelid))::bigint FROM pg_inherits WHERE inhparent = 'hooks'::regclass";
        let size: i64 = self.query(size, &[]).await?[0].get(0);
        let is_short = size > self.0.settings.keep_bytes as i64;
        let keep = self.0.settings.keep.as_millis() as i64 * i64::from(!is_short);
        let start = Instant::now();
        while self.is_leader() {
            let sweep = "SELECT sweep(now_ms() - $1, $2)";
            let sweep =
                async |client: &mut Client| client.query_one(sweep, &[&keep, &is_short]).await;
            if !self.ask(LONG_PATIENCE, sweep).await?.get::<_, bool>(0) {
                break;
            }
        }
        // Where many dead letters stay, looking at them may take a tenth of the time.
        sleep(start.elapsed() * 10).await;
        Ok(())
    }
}

/// Does this again and again, until the last clone of the store is dropped.
async fn repeat(shared: Weak<Shared>, (every, what, job): (Duration, &'static str, Job)) {
    let troubled = RateLimitedLog::new();
    loop {
        sleep(jittered(every)).await;
        let Some(store) = shared.upgrade().map(Postgres) else {
            return;
        };
        if let Err(error) = job(store).await
            && let Some(count) = troubled.due()
        {
            tracing::warn!(count, %error, "{what}; trying again");
        }
    }
}

/// Not all processes ask at the same time.
fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(0.75 + fastrand::f64() / 2.0)
}

/// Polls, at once where somebody tells of a change.
async fn watch(shared: Weak<Shared>, changed: Arc<Notify>) {
    let (troubled, mut last) = (RateLimitedLog::new(), Duration::ZERO);
    loop {
        let is_notified = timeout(jittered(POLL_EVERY), changed.notified()).await;
        let Some(store) = shared.upgrade().map(Postgres) else {
            return;
        };
        let start = Instant::now();
        let mut polled = store.poll().await;
        if is_notified.is_ok() {
            // Of those that come in a row only the first notifies.
            sleep(NOTIFIED_EVERY).await;
            polled = store.poll().await;
        }
        if let Err(error) = polled
            && let Some(count) = troubled.due()
        {
            tracing::warn!(count, %error, "it cannot be found out what waits; trying again");
        }
        drop(store);
        // Where much waits, that may take a tenth of the time. It takes long each time then.
        let took = start.elapsed().saturating_sub(NOTIFIED_EVERY);
        sleep((took.min(last) * 10).min(LEASE)).await;
        last = took;
    }
}

/// Hears what others tell: a hint, and no more.
async fn listen(
    shared: Weak<Shared>,
    changed: Arc<Notify>,
    server: Config,
    tls: MakeRustlsConnect,
) {
    while shared.strong_count() > 0 {
        if let Ok((client, mut connection)) = server.connect(tls.clone()).await {
            let mut messages = stream::poll_fn(|cx| connection.poll_message(cx));
            let hearing = async {
                while shared.strong_count() > 0 {
                    match timeout(LEASE, messages.next()).await {
                        Ok(Some(Ok(AsyncMessage::Notification(_)))) => changed.notify_one(),
                        Ok(None | Some(Err(_))) => break,
                        Ok(Some(Ok(_))) | Err(_) => {}
                    }
                }
            };
            let (_, ()) = tokio::join!(client.batch_execute("LISTEN dispatch"), hearing);
        }
        sleep(RENEW_EVERY).await;
    }
}

/// Keeps the hooks that wait, several in one transaction.
async fn write(shared: Weak<Shared>, queue: Arc<Mutex<mpsc::Receiver<Queued>>>) {
    let troubled = RateLimitedLog::new();
    loop {
        let (mut hooks, mut replies, mut bytes) = (Vec::new(), Vec::new(), 0);
        let mut queued = queue.lock().await;
        let mut next = queued.recv().await;
        while let Some((hook, reply)) = next {
            bytes += hook.envelope.body().len();
            hooks.push(hook);
            replies.push(reply);
            let is_full = hooks.len() >= HOOKS_AT_ONCE || bytes >= BYTES_AT_ONCE;
            let more = || queued.try_recv().ok();
            next = (!is_full).then(more).flatten();
        }
        drop(queued);
        let Some(store) = shared.upgrade().map(Postgres) else {
            return;
        };
        let kept: Vec<_> = match store.keep_all(&hooks, "1s").await {
            Ok(kept) => kept.into_iter().map(Ok).collect(),
            Err(error) if store.fault().is_some() => vec![Err(error); hooks.len()],
            // One that the server does not take harms no other, nor does one that an open transaction has.
            Err(_) => {
                let mut single = Vec::new();
                for hook in hooks.chunks(1) {
                    single.push(store.keep_all(hook, "50ms"));
                }
                let kept = stream::iter(single).buffered(SINGLE_AT_ONCE);
                kept.map(|kept| kept.map(|kept| kept[0])).collect().await
            }
        };
        let fails = |kept: &Result<_, _>| matches!(kept, Err(StoreError::Unavailable(_)));
        if let Some(Err(error)) = kept.first().filter(|_| kept.iter().all(fails)) {
            store.known().fault.get_or_insert("cannot_write");
            if let Some(count) = troubled.due() {
                tracing::error!(count, %error, "the store cannot write: hooks are refused");
            }
        }
        for ((hook, reply), kept) in hooks.into_iter().zip(replies).zip(kept) {
            // Whoever asked may have gone away.
            let _ = reply.send(kept.map(|is_kept| (!is_kept).then_some(hook.envelope)));
        }
    }
}
