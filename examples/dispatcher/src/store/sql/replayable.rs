//! Finds what a replay of delivered or filtered hooks has yet to process.
//!
//! A replayed entry no longer matches, so a replay can scan again after a restart.

use std::time::Duration;

use tokio::time::Instant;

use super::filter::and;
use super::search::{Found, Pacing, scan};
use super::{Database, Row, Statement, count, list, values};
use crate::store::model::DeliveryState::Delivered;
use crate::store::model::{Filter, HookQuery, Order, Page, Replay, ReplayKind, Replayable, Result};

const PAGE_HOOKS: usize = 1_000;
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn next_page(
    db: &impl Database,
    replay: &Replay,
    after: Option<i64>,
) -> Result<Page<Replayable, i64>> {
    let found = find(
        db,
        replay.kind,
        &replay.filter,
        after,
        Pacing::YieldToIngest,
    )
    .await?;
    let hooks = list(found.hooks);
    let mut values = values![replay.created_at];
    let sql = if replay.kind == ReplayKind::Filtered {
        format!(
            "SELECT seq AS hook, id, source, NULL AS sink, coalesce(tenant, '') AS tenant FROM hooks
             WHERE seq IN ({hooks}) AND kept_at <= $1 ORDER BY seq"
        )
    } else {
        let sink = and(&mut values, "sink = ?", replay.filter.sink.as_deref());
        let is_new = and(&mut values, "coalesce(replay, '') <> ?", Some(&*replay.id));
        format!(
            "SELECT hook, id, source, sink, d.tenant FROM deliveries d JOIN hooks ON seq = hook
             WHERE hook IN ({hooks}) AND state = {Delivered} AND due <= $1{sink}{is_new} ORDER BY hook, sink"
        )
    };
    let rows = db.read(Statement::new(sql, values)).await?;
    // The scan ends at the replay's creation, even if hooks keep arriving.
    let later = "hooks WHERE seq = $1 AND kept_at > $2";
    let is_past_end = count(db, later, values![found.next, replay.created_at], 1).await? > 0;
    Ok(Page {
        entries: rows.iter().map(decode).collect::<Result<_>>()?,
        next: found.next.filter(|_| !is_past_end),
    })
}

/// A lower bound, if counting takes too long.
pub(super) async fn total(
    db: &impl Database,
    kind: ReplayKind,
    filter: &Filter,
    limit: usize,
) -> Result<i64> {
    let deadline = Instant::now() + COUNT_TIMEOUT;
    let (mut total, mut cursor) = (0, None);
    loop {
        let found = find(db, kind, filter, cursor, Pacing::FullSpeed).await?;
        if kind == ReplayKind::Filtered || filter.sink.is_some() {
            total += found.hooks.len() as i64;
        } else {
            let deliveries = format!(
                "deliveries WHERE hook IN ({}) AND state = {Delivered}",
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
    db: &impl Database,
    kind: ReplayKind,
    filter: &Filter,
    cursor: Option<i64>,
    pacing: Pacing,
) -> Result<Found> {
    let mut query = HookQuery {
        filter: filter.clone(),
        cursor,
        limit: PAGE_HOOKS,
        ..HookQuery::default()
    };
    if kind == ReplayKind::Filtered {
        query.filtered = true;
    } else {
        query.state = Some(Delivered);
    }
    scan(db, &query, Order::OldestFirst, pacing).await
}

fn decode(row: &Row) -> Result<Replayable> {
    Ok(Replayable {
        hook: row.get("hook")?,
        id: row.get("id")?,
        source: row.get("source")?,
        tenant: row.get("tenant")?,
        sink: row.get("sink")?,
    })
}
