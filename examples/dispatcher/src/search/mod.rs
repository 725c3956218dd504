//! Finds hooks with a bounded scan of the ranges that the index cannot rule out.
//!
//! The index covers times, event ids, event types, sources and tenants, in blocks of 1,000 hooks.
//! The sink, state, error code and body text are scanned. A text search ignores ASCII case, and
//! also looks inside forms, JSON escapes and gzip.
//!
//! One page examines about 20,000 hooks or 64 MiB. A long scan yields to ingest, so a search is
//! much faster with an indexed criterion.

mod excerpt;
pub(super) mod index;
mod summary;
mod text;
mod window;

use std::collections::HashMap;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use self::summary::RecentBlocks;
pub(crate) use self::summary::{BLOCK_HOOKS, Range};
use crate::activity::Recording;
use crate::database::row::first;
use crate::database::{Statement, sequence_number, values};
use crate::model::{Excerpt, HookQuery, Order, Result, ScanProgress};

/// A page ends at any of these limits.
const MAX_HOOKS: usize = 20 * BLOCK_HOOKS;
const MAX_BODY_BYTES: i64 = 64 << 20;
const MAX_TIME: Duration = Duration::from_secs(2);

/// From this many new hooks per second on, scans leave time to ingest.
const BUSY_RATE: i64 = 50;
/// They then sleep this many times as long as they work.
const SLEEP_FACTOR: u32 = 19;

/// A database whose hooks can be searched.
#[async_trait]
pub(crate) trait Searchable: Recording {
    fn search_state(&self) -> &SearchState;

    /// A sequence number up to which no hook can still appear before a visible one, if one is known now.
    async fn sequence_horizon(&self) -> Result<Option<i64>>;
}

/// What the searches of one process share.
#[derive(Debug, Default)]
pub(crate) struct SearchState {
    /// Scans sleep one after another, so that together they use no more time than one.
    sleeping: Mutex<()>,
    /// The hooks up to this one have been recorded as their source's last.
    recorded_to: AtomicI64,
    /// The newest hook when the next block was last found not to be full.
    incomplete_at: AtomicI64,
    pub(crate) recent: RecentBlocks,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pacing {
    YieldToIngest,
    FullSpeed,
}

/// A page of matches.
#[derive(Default)]
pub(super) struct Found {
    /// Sequence numbers, in the order of the scan.
    pub(super) hooks: Vec<i64>,
    /// The match in each hook, if the query has a text.
    pub(super) excerpts: HashMap<i64, Excerpt>,
    pub(super) next: Option<i64>,
    pub(super) progress: ScanProgress,
}

pub(super) async fn scan(
    db: &impl Searchable,
    query: &HookQuery,
    order: Order,
    pacing: Pacing,
) -> Result<Found> {
    let deadline = Instant::now() + MAX_TIME;
    let mut found = Found {
        next: query.cursor,
        ..Found::default()
    };
    let (mut hooks_read, mut bytes_read) = (0, 0);
    // A list usually ends with its first window. A lookup reads whole blocks.
    let mut size = query
        .key
        .as_ref()
        .map_or(query.limit.max(1), |_| BLOCK_HOOKS);

    for mut range in ranges(db, query, order).await? {
        range.after = range.after.max(query.filter.after_hook.unwrap_or(i64::MIN));
        if let Some(cutoff) = query.filter.cutoff {
            range.last = range.last.min(cutoff.last_hook);
        }
        while let Some(range) = remainder(range, found.next, order) {
            let is_spent = (hooks_read >= MAX_HOOKS && query.key.is_none())
                || bytes_read >= MAX_BODY_BYTES
                || (hooks_read >= 2 * BLOCK_HOOKS || bytes_read > 0) && Instant::now() >= deadline;
            if is_spent {
                return Ok(found);
            }

            let started = Instant::now();
            let window = window::read(db, query, range, order, size).await?;
            hooks_read += window.hooks.len();
            bytes_read += window.body_bytes;
            if pacing == Pacing::YieldToIngest && (hooks_read > BLOCK_HOOKS || bytes_read > 0) {
                yield_to_ingest(db, started.elapsed()).await?;
            }

            let count = window.hooks.len();
            for hook in window.hooks {
                found.add(hook);
                if found.hooks.len() >= query.limit {
                    return Ok(found);
                }
            }
            if window.ends_range {
                break;
            }
            size = (4 * count).min(BLOCK_HOOKS);
        }
    }

    found.next = None;
    found.progress.complete = true;
    Ok(found)
}

impl Found {
    fn add(&mut self, hook: window::Examined) {
        self.next = Some(hook.seq);
        if hook.is_of_tenant {
            self.progress.examined += 1;
            self.progress.reached_at = Some(hook.received_at);
        }
        if hook.is_match {
            self.hooks.push(hook.seq);
            self.excerpts.extend(hook.excerpt.map(|it| (hook.seq, it)));
        }
    }
}

/// The ranges that may contain a match.
pub(super) async fn ranges(
    db: &impl Searchable,
    query: &HookQuery,
    order: Order,
) -> Result<Vec<Range>> {
    if let Some(id) = query.filter.id {
        let seq = sequence_number(db, id).await?;
        return Ok(Vec::from_iter(seq.map(|last| Range {
            after: last - 1,
            last,
        })));
    }
    let mut ranges = index::candidates(db, query).await?;
    if order == Order::NewestFirst {
        ranges.reverse();
    }
    Ok(ranges)
}

/// The part of a range that lies beyond the cursor.
fn remainder(mut range: Range, cursor: Option<i64>, order: Order) -> Option<Range> {
    match (cursor, order) {
        (Some(cursor), Order::NewestFirst) => range.last = range.last.min(cursor.saturating_sub(1)),
        (Some(cursor), Order::OldestFirst) => range.after = range.after.max(cursor),
        (None, _) => {}
    }
    (range.after < range.last).then_some(range)
}

async fn yield_to_ingest(db: &impl Searchable, worked: Duration) -> Result<()> {
    let sql = "SELECT kept_at FROM hooks ORDER BY seq DESC LIMIT 1 OFFSET $1";
    let rows = db.read(Statement::new(sql, values![BUSY_RATE])).await?;
    if first(&rows, "kept_at")? > Some(db.now() - 1_000) {
        let _turn = db.search_state().sleeping.lock().await;
        sleep((worked * SLEEP_FACTOR).min(MAX_TIME)).await;
    }
    Ok(())
}
