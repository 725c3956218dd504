//! The work that the replays have left.

use std::collections::HashMap;
use std::sync::Arc;

use async_trait::async_trait;
use dispatch_api::dispatch::Tries;

use super::replays::IS_AS_READ;
use super::{Storage, replayable};
use crate::database::{BULK_BATCH, Row, Statement, Value, list, values, with_rows};
use crate::model::DeliveryState::{self, Dead, Delivered, Pending};
use crate::model::{
    DeadLetterCursor, Delivery, EntryChanges, Key, Lane, Origin, Page, Replay, ReplayCandidate,
    ReplayEntry, ReplayKind, Replayable, Result, SinkId,
};
use crate::store::backend::ReplayEntries;

/// The primary key, without the replay.
const KEY: &str = "sink, tenant, dead_at, hook, repeats";

#[async_trait]
impl<D: Storage> ReplayEntries for D {
    async fn find_entries(
        &self,
        replay: &Replay,
        after: Option<DeadLetterCursor>,
    ) -> Result<Page<ReplayEntry, DeadLetterCursor>> {
        replayable::next_page(self, replay, after).await
    }

    async fn finish_listing(&self, replay: &Replay) -> Result<()> {
        let sql = format!(
            "UPDATE replays SET listed_cutoff = $2,
                 total = {}(total, moved + expired + (SELECT count(*) FROM (
                     SELECT DISTINCT hook, repeats FROM replay_entries WHERE replay = $1 AND repeats <> '') listed))
             WHERE {IS_AS_READ}",
            D::GREATEST
        );
        let statement = Statement::new(sql, values![&*replay.id, replay.cutoff]);
        self.write(statement).await.map(drop)
    }

    async fn change_entries(&self, replay: &Replay, changes: &EntryChanges) -> Result<()> {
        let mut statements = Vec::new();
        let mut removed = Vec::from_iter(&changes.removed);
        removed.sort_by_key(|entry| (&entry.lane, &entry.repeats, entry.dead_at, entry.hook));
        for range in
            removed.chunk_by(|one, other| one.lane == other.lane && one.repeats == other.repeats)
        {
            let last = range[range.len() - 1];
            let sql = format!(
                "DELETE FROM replay_entries WHERE replay = $1 AND sink = $2 AND tenant = $3
                     AND (dead_at, hook) >= ($4, $5) AND (dead_at, hook) <= ({}, {})
                     AND repeats = $6 AND hook + 0 IN ({})",
                last.dead_at,
                last.hook,
                list(range.iter().map(|entry| entry.hook))
            );
            statements.push(Statement::new(sql, encode(replay, range[0])));
        }

        let insert = format!(
            "INSERT INTO replay_entries(replay, {KEY}) VALUES {{rows}} ON CONFLICT DO NOTHING"
        );
        statements.extend(with_rows(&insert, &changes.added, |entry| {
            encode(replay, entry)
        }));

        if changes.expired > 0 {
            let sql = "UPDATE replays SET expired = expired + $2 WHERE id = $1";
            statements.push(Statement::new(sql, values![&*replay.id, changes.expired]));
        }

        if !statements.is_empty() {
            self.write_all(statements).await?;
        }
        Ok(())
    }

    async fn lanes_with_entries(&self, replay: &Replay) -> Result<Vec<Lane>> {
        let sql = "SELECT DISTINCT sink, tenant FROM replay_entries WHERE replay = $1";
        let rows = self.read(Statement::new(sql, values![&*replay.id])).await?;
        rows.iter().map(decode_lane).collect()
    }

    async fn first_entries(
        &self,
        replay: &Replay,
        lanes: &[(Lane, usize)],
    ) -> Result<Vec<ReplayEntry>> {
        let mut values = values![&*replay.id];
        let selects = lanes.iter().map(|(lane, limit)| {
            values.extend(values![&lane.sink, &*lane.tenant]);
            let (sink, tenant) = (values.len() - 1, values.len());
            format!(
                "SELECT * FROM (
                     SELECT {KEY} FROM replay_entries WHERE replay = $1 AND sink = ${sink} AND tenant = ${tenant}
                     ORDER BY dead_at, hook, repeats LIMIT {limit}) lane"
            )
        });
        let sql = format!(
            "{} ORDER BY dead_at, hook",
            Vec::from_iter(selects).join(" UNION ALL ")
        );
        let rows = self.read(Statement::new(sql, values)).await?;
        rows.iter().map(decode).collect()
    }

    async fn entries_after(
        &self,
        replay: &Replay,
        after: Option<&ReplayEntry>,
    ) -> Result<Vec<ReplayEntry>> {
        let (range, values) = match after {
            Some(last) => (
                format!("AND ({KEY}) > ($2, $3, $4, $5, $6)"),
                encode(replay, last),
            ),
            None => (String::new(), values![&*replay.id]),
        };
        let sql = format!(
            "SELECT {KEY} FROM replay_entries WHERE replay = $1 {range} ORDER BY {KEY} LIMIT {BULK_BATCH}"
        );
        let rows = self.read(Statement::new(sql, values)).await?;
        rows.iter().map(decode).collect()
    }

    async fn examine(&self, replay: &Replay, entries: &[ReplayEntry]) -> Result<Vec<Replayable>> {
        let hooks = list(entries.iter().map(|entry| entry.hook));
        let read = async |sql: String| -> Result<HashMap<i64, Vec<Row>>> {
            let mut by_hook = HashMap::<_, Vec<_>>::new();
            for row in self.read(Statement::new(sql, Vec::new())).await? {
                by_hook.entry(row.get("hook")?).or_default().push(row);
            }
            Ok(by_hook)
        };

        let deliveries = read(format!(
            "SELECT hook, sink, state, due, origin, replay, delivered_at FROM deliveries WHERE hook IN ({hooks})"
        ))
        .await?;
        let ledger = match replay.kind {
            ReplayKind::Filtered => read(format!(
                "SELECT hook, sink FROM reroutes
                 WHERE hook IN ({hooks}) AND successors = '[]' AND sink <> '' AND sink NOT LIKE '(trial) %'"
            ))
            .await?,
            _ => HashMap::new(),
        };
        // Last, so that a hook which expires meanwhile is found to be gone.
        let stored = read(format!(
            "SELECT seq AS hook, id, source, {} AS body_bytes FROM hooks WHERE seq IN ({hooks})",
            D::BODY_SIZE
        ))
        .await?;

        let examined = entries.iter().map(|entry| {
            let Some(hook) = rows_of(&stored, entry).first() else {
                return Ok(Replayable::Gone);
            };
            let deliveries = rows_of(&deliveries, entry).iter().map(Stored::decode);
            let deliveries = deliveries.collect::<Result<Vec<_>>>()?;
            let filtered_at = rows_of(&ledger, entry).iter().map(|row| row.get("sink"));
            candidate(
                replay,
                entry,
                hook,
                deliveries,
                filtered_at.collect::<Result<_>>()?,
            )
        });
        examined.collect()
    }

    async fn delete_leftover_entries(&self) -> Result<bool> {
        // One index lookup for each replay that has entries.
        let sql = "WITH RECURSIVE listed(id) AS (
                       SELECT min(replay) FROM replay_entries
                       UNION ALL
                       SELECT (SELECT min(replay) FROM replay_entries WHERE replay > id) FROM listed WHERE id IS NOT NULL)
                   SELECT id FROM listed
                   WHERE id IS NOT NULL AND id NOT IN (SELECT id FROM replays WHERE finished_at IS NULL) LIMIT 1";
        let Some(row) = self.read(Statement::new(sql, Vec::new())).await?.pop() else {
            return Ok(false);
        };

        // A range, because PostgreSQL may compare every entry with every key of a list.
        let sql = format!(
            "DELETE FROM replay_entries WHERE replay = $1 AND ({KEY}) <= (
                 SELECT {KEY} FROM (
                     SELECT {KEY} FROM replay_entries WHERE replay = $1 ORDER BY {KEY} LIMIT {BULK_BATCH}) page
                 ORDER BY sink DESC, tenant DESC, dead_at DESC, hook DESC, repeats DESC LIMIT 1)"
        );
        self.write(Statement::new(sql, values![row.get::<String>("id")?]))
            .await?;
        Ok(true)
    }
}

/// A delivery of an entry's hook.
struct Stored {
    sink: SinkId,
    state: DeliveryState,
    due: i64,
    origin: Origin,
    replay: Option<String>,
    delivered_at: Option<i64>,
}

impl Stored {
    fn decode(row: &Row) -> Result<Self> {
        Ok(Self {
            sink: row.get("sink")?,
            state: row.get("state")?,
            due: row.get("due")?,
            origin: Origin::from_number(row.get("origin")?),
            replay: row.get("replay")?,
            delivered_at: row.get("delivered_at")?,
        })
    }

    /// Its origin once a replay has requeued it.
    fn next_origin(&self) -> Origin {
        match (self.origin, self.state, self.delivered_at) {
            (Origin::Returned, Delivered, _) | (Origin::Returned, _, None) => Origin::Moved,
            (origin, ..) => origin,
        }
    }

    fn is_of(&self, replay: &Replay) -> bool {
        self.replay.as_ref() == Some(&replay.id)
    }

    /// Whether the replay has yet to repeat it.
    fn is_due(&self, replay: &Replay) -> bool {
        match (self.state, replay.kind) {
            (Dead, ReplayKind::Dlq) => self.due <= replayable::last_failure(replay),
            (Delivered, ReplayKind::Delivered) => self.due <= replay.cutoff && !self.is_of(replay),
            _ => false,
        }
    }
}

fn candidate(
    replay: &Replay,
    entry: &ReplayEntry,
    hook: &Row,
    deliveries: Vec<Stored>,
    filtered_at: Vec<SinkId>,
) -> Result<Replayable> {
    let (sink, origin) = match &entry.repeats {
        Some(sink) => match deliveries.iter().find(|it| it.sink == *sink) {
            Some(stored) if stored.is_due(replay) => (sink.clone(), stored.next_origin()),
            _ => return Ok(Replayable::Handled),
        },
        None if replay.to.is_some() && deliveries.iter().any(|it| it.is_of(replay)) => {
            return Ok(Replayable::Handled);
        }
        None => (SinkId::unrouted(), Origin::Routed),
    };

    let sinks = |is_wanted: &dyn Fn(&Stored) -> bool| {
        let wanted = deliveries.iter().filter(|it| is_wanted(it));
        wanted.map(|it| it.sink.clone()).collect()
    };
    Ok(Replayable::Due(Box::new(ReplayCandidate {
        delivery: Delivery {
            key: Key::new(entry.hook, 0),
            id: hook.get("id")?,
            sink,
            origin,
            source: hook.get("source")?,
            tenant: Arc::clone(&entry.lane.tenant),
            due: 0,
            body_bytes: hook.get::<i64>("body_bytes")? as usize,
            tries: Tries::default(),
            replay: Some(replay.id.clone()),
            envelope: None,
        },
        served: sinks(&|it| it.origin != Origin::Directed),
        added: sinks(&|it| it.is_of(replay)),
        directed: sinks(&|it| it.origin == Origin::Directed),
        pending: sinks(&|it| it.state == Pending),
        filtered_at,
    })))
}

fn rows_of<'a>(by_hook: &'a HashMap<i64, Vec<Row>>, entry: &ReplayEntry) -> &'a [Row] {
    by_hook.get(&entry.hook).map_or(&[], Vec::as_slice)
}

fn encode(replay: &Replay, entry: &ReplayEntry) -> Vec<Value> {
    let (Lane { sink, tenant }, repeats) = (&entry.lane, entry.repeats.clone().unwrap_or_default());
    values![
        &*replay.id,
        sink,
        &**tenant,
        entry.dead_at,
        entry.hook,
        &repeats
    ]
}

fn decode_lane(row: &Row) -> Result<Lane> {
    Ok(Lane {
        sink: row.get("sink")?,
        tenant: row.get("tenant")?,
    })
}

fn decode(row: &Row) -> Result<ReplayEntry> {
    let repeats: SinkId = row.get("repeats")?;
    Ok(ReplayEntry {
        lane: decode_lane(row)?,
        dead_at: row.get("dead_at")?,
        hook: row.get("hook")?,
        repeats: Some(repeats).filter(|sink| *sink != SinkId::default()),
    })
}
