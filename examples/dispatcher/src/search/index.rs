//! The search index, which tells a scan what it can skip.
//!
//! A background task summarizes each block of consecutive hooks once: its range of `received_at`,
//! and a hash of each dedupe key, event type, tenant and source in it. Ingest writes nothing, and
//! it does not matter how or by which version a hook was stored. A scan confirms every match, and
//! always reads the hooks after the last block.

use std::sync::atomic::Ordering;

use dispatch_api::dispatch::UNROUTED;

use super::Searchable;
use super::summary::{BLOCK_HOOKS, IndexedHook, Range, SHARDS, Summary, Term, TermHash};
use crate::database::filter::and;
use crate::database::row::first;
use crate::database::{Statement, Value, list, values, with_rows};
use crate::model::request::SearchFields;
use crate::model::{HookQuery, Result};
use crate::tenant::sql::hook_tenant;

const BLOCKS_PER_DELETE: usize = 50;

impl Term<'_> {
    /// Selects the blocks that may have this term. Appends its parameter.
    fn blocks<D: Searchable>(self, values: &mut Vec<Value>) -> String {
        let TermHash { shard, bytes } = self.hash();
        let has_hash = and(values, &D::contains("hashes"), Some(bytes.to_vec()));
        let blocks = format!("SELECT block FROM hook_terms WHERE shard = {shard}{has_hash}");
        match self {
            Self::Key(_) | Self::EventType(_) => {
                format!("{blocks} UNION {}", Self::Unrouted.blocks::<D>(values))
            }
            _ => blocks,
        }
    }
}

/// The ranges that may contain a match, oldest first.
pub(super) async fn candidates<D: Searchable>(db: &D, query: &HookQuery) -> Result<Vec<Range>> {
    let filter = &query.filter;
    let terms = [
        query.key.as_deref().map(Term::Key),
        filter.event_type.as_deref().map(Term::EventType),
        filter.tenant.as_deref().map(Term::Tenant),
        filter.source_id.as_deref().map(Term::Source),
    ];

    let mut values = Vec::new();
    let mut conditions = and(&mut values, "max_received_at >= ?", filter.since);
    conditions += &and(&mut values, "min_received_at <= ?", filter.until);
    for term in terms.into_iter().flatten() {
        conditions += &format!(" AND last_hook IN ({})", term.blocks::<D>(&mut values));
        if matches!(term, Term::Key(_)) {
            // It leaves so few blocks that more terms would cost more than they save.
            break;
        }
    }
    if conditions.is_empty() {
        return Ok(vec![Range {
            after: 0,
            last: i64::MAX,
        }]);
    }

    let sql = format!(
        "SELECT after_hook, last_hook FROM hook_blocks WHERE true{conditions}
         UNION ALL
         SELECT coalesce(max(last_hook), 0), {} FROM hook_blocks",
        i64::MAX
    );
    let mut ranges = Vec::new();
    for row in db.read(Statement::new(sql, values)).await? {
        ranges.push(Range {
            after: row.get("after_hook")?,
            last: row.get("last_hook")?,
        });
    }
    ranges.sort_by_key(|range| range.last);
    Ok(ranges)
}

/// Indexes the next block if it is full. Returns whether it did.
pub(crate) async fn extend(db: &impl Searchable) -> Result<bool> {
    let sql = "SELECT coalesce(max(last_hook), 0) AS indexed_to, (SELECT coalesce(max(seq), 0) FROM hooks) AS newest
               FROM hook_blocks";
    let rows = db.read(Statement::new(sql, Vec::new())).await?;
    let after = first(&rows, "indexed_to")?.unwrap_or(0);
    let newest = first(&rows, "newest")?.unwrap_or(0);

    let Some(horizon) = db.sequence_horizon().await? else {
        return Ok(false);
    };
    if horizon < after {
        // The database's clock went back, so these blocks may get more hooks.
        delete_blocks(db, &format!("last_hook > {horizon}")).await?;
        return Ok(false);
    }

    if let Some(summary) = db.search_state().recent.take(after) {
        return write_block(db, summary).await.map(|()| true);
    }

    let incomplete_at = &db.search_state().incomplete_at;
    if incomplete_at.load(Ordering::Relaxed) == newest {
        return Ok(false);
    }
    match end_of_block(db, after).await? {
        Some(last) if last <= horizon => {
            let summary = read_block(db, Range { after, last }).await?;
            write_block(db, summary).await.map(|()| true)
        }
        Some(_) => Ok(false),
        None => {
            incomplete_at.store(newest, Ordering::Relaxed);
            Ok(false)
        }
    }
}

/// The last hook of the block that follows `after`, if that is full. Also records each source's last
/// hook, which covers those that did not arrive through this version's ingest.
async fn end_of_block(db: &impl Searchable, after: i64) -> Result<Option<i64>> {
    let tenant = hook_tenant("tenant");
    let sql = format!(
        "SELECT source, {tenant} AS tenant, max(seq) AS seq, max(kept_at) AS at, count(*) AS count
         FROM (SELECT seq, kept_at, source, tenant FROM hooks WHERE seq > $1 ORDER BY seq LIMIT {BLOCK_HOOKS}) h
         GROUP BY 1, 2"
    );

    let recorded_to = &db.search_state().recorded_to;
    let (mut last, mut count) = (after, 0);
    for row in db.read(Statement::new(sql, values![after])).await? {
        let seq = row.get("seq")?;
        last = last.max(seq);
        count += row.get::<i64>("count")?;
        // A corrupt row must not stop the index.
        if seq > recorded_to.load(Ordering::Relaxed)
            && let (Ok(source), Ok(tenant), Ok(at)) =
                (row.get("source"), row.get("tenant"), row.get("at"))
        {
            db.recorder().hook(source, tenant, at);
        }
    }

    recorded_to.store(last, Ordering::Relaxed);
    Ok((count == BLOCK_HOOKS as i64).then_some(last))
}

async fn read_block(db: &impl Searchable, range: Range) -> Result<Summary> {
    let Range { after, last } = range;
    let mut summary = Summary::new(range);
    // First, so that a hook that is routed in between has one term or the other.
    let sql = format!(
        "SELECT 1 FROM deliveries WHERE hook > {after} AND hook <= {last} AND sink = $1 LIMIT 1"
    );
    if !db
        .read(Statement::new(sql, values![UNROUTED]))
        .await?
        .is_empty()
    {
        summary.add_term(Term::Unrouted);
    }

    let tenant = hook_tenant("tenant");
    let sql = format!(
        "SELECT kept_at, source, {tenant} AS tenant, request FROM hooks
         WHERE seq > {after} AND seq <= {last}"
    );
    for row in db.read(Statement::new(sql, Vec::new())).await? {
        let fields = SearchFields::parse(&row.get::<String>("request").unwrap_or_default());
        summary.add_hook(&IndexedHook {
            received_at: fields.received_at.or(row.get("kept_at").ok()).unwrap_or(0),
            tenant: &row.get::<String>("tenant").unwrap_or_default(),
            source: &row.get::<String>("source").unwrap_or_default(),
            key: fields.dedupe_key.as_deref(),
            event_type: fields.event_type.as_deref(),
        });
    }
    Ok(summary)
}

async fn write_block(db: &impl Searchable, summary: Summary) -> Result<()> {
    let Summary {
        range: Range { after, last },
        earliest,
        latest,
        ..
    } = summary;
    let shards = summary.into_shards();
    // During a change of leader, two nodes may index the same block.
    let sql = "INSERT INTO hook_terms(shard, block, hashes) VALUES {rows} ON CONFLICT DO NOTHING";
    let mut statements = with_rows(sql, &Vec::from_iter(shards), |(shard, hashes)| {
        values![i64::from(*shard), last, hashes.clone()]
    });
    let sql = "INSERT INTO hook_blocks(last_hook, after_hook, min_received_at, max_received_at)
               VALUES($1, $2, $3, $4) ON CONFLICT DO NOTHING";
    statements.push(Statement::new(sql, values![last, after, earliest, latest]));
    db.write_all(statements).await.map(drop)
}

/// Deletes the blocks whose hooks are all gone.
pub(crate) async fn expire(db: &impl Searchable) -> Result<()> {
    let is_empty =
        "coalesce((SELECT min(seq) FROM hooks WHERE seq > after_hook), last_hook + 1) > last_hook";
    delete_blocks(db, is_empty).await
}

/// Newest first, so that an interruption leaves no hook outside both the blocks and the tail.
async fn delete_blocks(db: &impl Searchable, condition: &str) -> Result<()> {
    let sql =
        format!("SELECT last_hook FROM hook_blocks WHERE {condition} ORDER BY last_hook DESC");
    let rows = db.read(Statement::new(sql, Vec::new())).await?;
    let blocks: Vec<i64> = rows
        .iter()
        .map(|row| row.get("last_hook"))
        .collect::<Result<_>>()?;

    for batch in blocks.chunks(BLOCKS_PER_DELETE) {
        let (shards, blocks) = (list(0..i64::from(SHARDS)), list(batch.iter().copied()));
        let statements = [
            format!("DELETE FROM hook_terms WHERE shard IN ({shards}) AND block IN ({blocks})"),
            format!("DELETE FROM hook_blocks WHERE last_hook IN ({blocks})"),
        ];
        let statements = statements.map(|sql| Statement::new(sql, Vec::new()));
        db.write_all(statements.into()).await?;
    }
    Ok(())
}
