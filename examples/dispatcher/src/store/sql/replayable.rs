//! Finds what a replay covers.
//!
//! A replayed entry no longer matches, so the search can start again after a restart.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Storage;
use crate::database::filter::{and, and_repeated, and_sink};
use crate::database::{Row, Statement, count, list, values};
use crate::model::DeliveryState::Delivered;
use crate::model::{
    DeadLetterCursor, Filter, HookQuery, Lane, Order, Page, Replay, ReplayEntry, ReplayKind,
    Result, SinkId,
};
use crate::search::{Found, Pacing, scan};
use crate::store::backend::DeadLetters as _;

const PAGE_HOOKS: usize = 1_000;
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// What a replay selects within its filter.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Selection {
    Delivered,
    Filtered,
    AllHooks,
}

impl Selection {
    pub(super) fn new(kind: ReplayKind, to: Option<&str>) -> Self {
        match (kind, to) {
            (_, Some(_)) => Self::AllHooks,
            (ReplayKind::Filtered, None) => Self::Filtered,
            (_, None) => Self::Delivered,
        }
    }
}

pub(super) async fn next_page(
    db: &impl Storage,
    replay: &Replay,
    after: Option<DeadLetterCursor>,
) -> Result<Page<ReplayEntry, DeadLetterCursor>> {
    if replay.kind == ReplayKind::Dlq {
        return dead_letters(db, replay, after).await;
    }

    let selection = Selection::new(replay.kind, replay.to.as_deref());
    let after = after.map(|cursor| cursor.hook);
    let found = find(db, selection, &replay.filter, after, Pacing::YieldToIngest).await?;

    let (hooks, mut values) = (list(found.hooks), values![replay.cutoff]);
    let sql = match selection {
        Selection::Delivered => {
            let sink = and_sink(db, &mut values, "sink", replay.filter.sink.as_deref());
            let is_new = and(&mut values, "coalesce(replay, '') <> ?", Some(&*replay.id));
            format!(
                "SELECT hook, tenant, sink FROM deliveries
                 WHERE hook IN ({hooks}) AND state = {Delivered} AND due <= $1{sink}{is_new} ORDER BY hook, sink"
            )
        }
        Selection::Filtered | Selection::AllHooks => format!(
            "SELECT seq AS hook, coalesce(tenant, '') AS tenant, CAST(NULL AS text) AS sink FROM hooks
             WHERE seq IN ({hooks}) AND kept_at <= $1 ORDER BY seq"
        ),
    };
    let rows = db.read(Statement::new(sql, values)).await?;
    let decode = |row: &Row| {
        Ok(entry(
            row.get("tenant")?,
            row.get("hook")?,
            row.get("sink")?,
        ))
    };

    // The search ends at the cutoff, even if hooks keep arriving.
    let later = "hooks WHERE seq = $1 AND kept_at > $2";
    let is_past_end = count(db, later, values![found.next, replay.cutoff], 1).await? > 0;
    let next = found.next.filter(|_| !is_past_end);
    Ok(Page {
        entries: rows.iter().map(decode).collect::<Result<_>>()?,
        next: next.map(|hook| DeadLetterCursor {
            hook,
            ..DeadLetterCursor::default()
        }),
    })
}

async fn dead_letters(
    db: &impl Storage,
    replay: &Replay,
    after: Option<DeadLetterCursor>,
) -> Result<Page<ReplayEntry, DeadLetterCursor>> {
    let mut filter = replay.filter.clone();
    filter.until = Some(last_failure(replay));
    let letters = db.scan_dead_letters(&filter, after, PAGE_HOOKS).await?;
    let next = letters.get(PAGE_HOOKS - 1).map(|last| last.cursor.clone());
    let entries = letters.into_iter().map(|letter| {
        let DeadLetterCursor { hook, sink, .. } = letter.cursor;
        entry(letter.tenant, hook, Some(sink))
    });
    Ok(Page {
        entries: entries.collect(),
        next,
    })
}

/// The time up to which a replay covers dead letters.
pub(super) fn last_failure(replay: &Replay) -> i64 {
    replay.filter.until.unwrap_or(i64::MAX).min(replay.cutoff)
}

fn entry(tenant: Arc<str>, hook: i64, repeats: Option<SinkId>) -> ReplayEntry {
    ReplayEntry {
        lane: Lane {
            sink: SinkId::default(),
            tenant,
        },
        dead_at: 0,
        hook,
        repeats,
    }
}

/// A lower bound, if counting takes too long.
pub(super) async fn total(
    db: &impl Storage,
    selection: Selection,
    filter: &Filter,
    limit: usize,
) -> Result<i64> {
    let deadline = Instant::now() + COUNT_TIMEOUT;
    let (mut total, mut cursor) = (0, None);
    loop {
        let found = find(db, selection, filter, cursor, Pacing::FullSpeed).await?;
        if selection != Selection::Delivered || filter.sink.is_some() {
            total += found.hooks.len() as i64;
        } else {
            let is_repeated = and_repeated(db, &mut Vec::new(), None);
            let deliveries = format!(
                "deliveries WHERE hook IN ({}) AND state = {Delivered}{is_repeated}",
                list(found.hooks)
            );
            total += count(db, &deliveries, Vec::new(), limit).await?;
        }

        cursor = found.next;
        if cursor.is_none() || total >= limit as i64 || Instant::now() >= deadline {
            return Ok(total);
        }
    }
}

async fn find(
    db: &impl Storage,
    selection: Selection,
    filter: &Filter,
    cursor: Option<i64>,
    pacing: Pacing,
) -> Result<Found> {
    let query = HookQuery {
        filter: filter.clone(),
        state: (selection == Selection::Delivered).then_some(Delivered),
        filtered: selection == Selection::Filtered,
        cursor,
        limit: PAGE_HOOKS,
        ..HookQuery::default()
    };
    scan(db, &query, Order::OldestFirst, pacing).await
}
