//! The stored state of replays.

use async_trait::async_trait;

use super::replayable::Selection;
use super::{Storage, Update, quarantine, replayable};
use crate::database::filter::{and_repeated, is_failed_export, matches};
use crate::database::{Row, Statement, Value, count, list, values};
use crate::model::DeliveryState::{Dead, Delivered};
use crate::model::{
    Filter, NewReplay, Replay, ReplayChange, ReplayKind, ReplayStart, ReplayState, Result, SinkId,
    Transition,
};
use crate::store::backend::Replays;

/// The most unfinished replays of one kind, tenant and sink. Those that wait for a paused or failing
/// tenant or sink therefore keep no other from starting.
const MAX_UNFINISHED: usize = 16;
/// Older finished replays are deleted.
const MAX_FINISHED: i64 = 100;
/// The limit of [`Replay::total`].
const MAX_COUNTED: usize = 1_000_000;
/// The stored filter of these starts with `KIND:`.
const PREFIXED_KINDS: [ReplayKind; 3] = [
    ReplayKind::Quarantine,
    ReplayKind::Delivered,
    ReplayKind::Filtered,
];
/// Likewise for a replay with `to`, whose filter is stored together with that sink.
const TO_PREFIX: &str = "to:";
/// Selects the replays whose `moved` counts deliveries. The others count hooks.
pub(in crate::store) const COUNTS_DELIVERIES: &str =
    "filter NOT LIKE 'filtered:%' AND filter NOT LIKE 'quarantine:%'";
/// Selects the replay `$1`, unless it has been requested again since its cutoff was `$2`.
pub(super) const IS_AS_READ: &str = "id = $1 AND coalesce(cutoff, created_at) = $2";

#[async_trait]
impl<D: Storage> Replays for D {
    async fn list_replays(&self, state: Option<ReplayState>) -> Result<Vec<Replay>> {
        let values = values![state.map(ReplayState::as_str)];
        let mut replays = select(self, "state = coalesce($1, state)", values).await?;
        // An unreadable one is decoded as cancelled.
        replays.retain(|replay| state.is_none_or(|state| replay.state == state));
        Ok(replays)
    }

    async fn replay(&self, id: &str) -> Result<Option<Replay>> {
        Ok(select(self, "id = $1", values![id]).await?.pop())
    }

    async fn start_replay(&self, new: &NewReplay) -> Result<ReplayStart> {
        let mut filter = serde_json::to_string(&new.filter).expect("text and numbers are JSON");
        if let Some(to) = &new.to {
            filter = format!("{TO_PREFIX}{}", serde_json::json!([to, new.filter]));
        } else if PREFIXED_KINDS.contains(&new.kind) {
            filter = format!("{}:{filter}", new.kind.as_str());
        }

        let total = match new.to {
            Some(_) => self.count_hooks(&new.filter).await?,
            None => self.count_replayable(new.kind, &new.filter).await?,
        };
        if let Some(same) = extend(self, &filter, total).await? {
            return Ok(ReplayStart::Exists(same));
        }

        let mut rivals = select(self, "finished_at IS NULL", Vec::new()).await?;
        rivals.retain(|other| {
            (other.kind, &other.to) == (new.kind, &new.to)
                && (&other.filter.tenant, &other.filter.sink)
                    == (&new.filter.tenant, &new.filter.sink)
        });
        let has_room = rivals.len() < MAX_UNFINISHED;

        let insert = format!(
            "INSERT INTO replays(id, state, filter, rate, max_lag_ms, created_at, updated_at, total)
             SELECT $1, 'running', $2, $3, $4, $5, $5, $6
             WHERE NOT EXISTS(SELECT 1 FROM replays WHERE finished_at IS NULL AND filter = $2)
                 AND {has_room}
             ON CONFLICT DO NOTHING
             RETURNING *"
        );
        let id = new.id.to_string();
        let values = values![id, &*filter, new.rate, new.max_lag_ms, self.now(), total];
        let created = self.write(Statement::new(insert, values)).await?;
        let Some(created) = created.first() else {
            let same = extend(self, &filter, total).await?;
            return Ok(same.map_or(ReplayStart::TooMany, ReplayStart::Exists));
        };

        let trim = "DELETE FROM replays WHERE finished_at <= (
                        SELECT finished_at FROM replays WHERE finished_at IS NOT NULL
                        ORDER BY finished_at DESC LIMIT 1 OFFSET $1)";
        let trim = Statement::new(trim, values![MAX_FINISHED]);
        self.write(trim).await?;
        decode(created).map(ReplayStart::Created)
    }

    async fn update_replay(&self, id: &str, change: ReplayChange) -> Result<Option<Replay>> {
        let sql = "UPDATE replays SET
                       state = coalesce($2, state),
                       rate = coalesce($3, rate),
                       max_lag_ms = coalesce($4, max_lag_ms),
                       updated_at = $5,
                       finished_at = CASE $2 WHEN 'cancelled' THEN CAST($5 AS bigint) END,
                       error = CASE $2 WHEN 'running' THEN NULL ELSE error END,
                       delivered_before = CASE $2 WHEN 'running' THEN delivered ELSE delivered_before END,
                       dead_before = CASE $2 WHEN 'running' THEN dead ELSE dead_before END
                   WHERE id = $1 AND finished_at IS NULL";
        let state = change.state.map(ReplayState::as_str);
        let values = values![id, state, change.rate, change.max_lag_ms, self.now()];
        self.write(Statement::new(sql, values)).await?;
        self.replay(id).await
    }

    async fn pause_replay(&self, id: &str, error: &str) -> Result<()> {
        let sql = "UPDATE replays SET state = 'paused', error = $2, updated_at = $3
                   WHERE id = $1 AND state = 'running'";
        let statement = Statement::new(sql, values![id, error, self.now()]);
        self.write(statement).await.map(drop)
    }

    async fn complete_replay(&self, replay: &Replay) -> Result<()> {
        let sql = format!(
            "UPDATE replays SET state = 'done', updated_at = $3, finished_at = $3
             WHERE {IS_AS_READ} AND state = 'running'"
        );
        let values = values![&*replay.id, replay.cutoff, self.now()];
        self.write(Statement::new(sql, values)).await.map(drop)
    }

    async fn set_replay_waiting(&self, replay: &Replay, cause: Option<&str>) -> Result<()> {
        let sql = format!("UPDATE replays SET waiting = $3 WHERE {IS_AS_READ}");
        let values = values![&*replay.id, replay.cutoff, cause];
        self.write(Statement::new(sql, values)).await.map(drop)
    }

    async fn requeue(
        &self,
        replay: &Replay,
        sink: &SinkId,
        hooks: &[i64],
        moves: Vec<Transition>,
    ) -> Result<usize> {
        let selected = format!("sink = $3 AND hook IN ({})", list(hooks.iter().copied()));
        let condition = format!(
            "{selected} AND EXISTS(SELECT 1 FROM replays WHERE id = $2 AND state = 'running')"
        );

        let values = values![self.now(), &*replay.id, sink];
        let mut update = match replay.kind {
            ReplayKind::Dlq => {
                Update::requeue_keeping(Dead, &is_failed_export(), &condition, values)
            }
            _ => Update::requeue(Delivered, &condition, values),
        };
        update.moves = moves;
        update.replay = Some(replay.id.clone());
        self.update(update).await
    }

    async fn count_replayable(&self, kind: ReplayKind, filter: &Filter) -> Result<i64> {
        match kind {
            ReplayKind::Dlq => {
                let mut values = Vec::new();
                let matches = matches(self, filter, Dead, &mut values);
                let mut is_repeated = and_repeated(self, &mut values, filter.sink.as_deref());
                if filter.sink.is_none() {
                    is_repeated += &format!(" AND NOT ({})", is_failed_export());
                }
                let from = format!("deliveries d WHERE {matches}{is_repeated}");
                count(self, &from, values, MAX_COUNTED).await
            }
            ReplayKind::Quarantine => quarantine::count(self, filter).await,
            ReplayKind::Delivered | ReplayKind::Filtered => {
                replayable::total(self, Selection::new(kind, None), filter, MAX_COUNTED).await
            }
        }
    }

    async fn count_hooks(&self, filter: &Filter) -> Result<i64> {
        replayable::total(self, Selection::AllHooks, filter, MAX_COUNTED).await
    }
}

/// Moves the cutoff of the unfinished replay with this filter to the present.
async fn extend<D: Storage>(db: &D, filter: &str, total: i64) -> Result<Option<Replay>> {
    let sql = format!(
        "UPDATE replays SET cutoff = $2, listed_cutoff = NULL, waiting = NULL, total = {}(total, $3)
         WHERE finished_at IS NULL AND filter = $1
         RETURNING *",
        D::GREATEST
    );
    let rows = db
        .write(Statement::new(sql, values![filter, db.now(), total]))
        .await?;
    rows.first().map(decode).transpose()
}

async fn select(db: &impl Storage, condition: &str, values: Vec<Value>) -> Result<Vec<Replay>> {
    let sql = format!("SELECT * FROM replays WHERE {condition} ORDER BY created_at DESC, id DESC");
    let rows = db.read(Statement::new(sql, values)).await?;
    rows.iter().map(decode).collect()
}

fn decode(row: &Row) -> Result<Replay> {
    let state = serde_json::from_value(row.get::<String>("state")?.into()).ok();
    let filter: String = row.get("filter")?;
    let prefixed = PREFIXED_KINDS
        .into_iter()
        .find_map(|kind| Some((kind, filter.strip_prefix(kind.as_str())?.strip_prefix(':')?)));
    let (kind, (to, filter)) = match filter.strip_prefix(TO_PREFIX) {
        Some(both) => (
            ReplayKind::Delivered,
            serde_json::from_str::<(String, Filter)>(both).ok().unzip(),
        ),
        None => {
            let (kind, filter) = prefixed.unwrap_or((ReplayKind::Dlq, &filter));
            (kind, (None, serde_json::from_str(filter).ok()))
        }
    };
    // A filter that this version does not understand must not become a replay of everything.
    let unreadable = (ReplayState::Cancelled, Filter::default());
    let (state, filter) = state.zip(filter).unwrap_or(unreadable);

    let total: i64 = row.get("total")?;
    let moved: i64 = row.get("moved")?;
    let delivered: i64 = row.get("delivered")?;
    let dead: i64 = row.get("dead")?;
    let expired: i64 = row.get("expired")?;
    let created_at = row.get("created_at")?;
    let cutoff = row.get::<Option<i64>>("cutoff")?.unwrap_or(created_at);
    let waiting: Option<String> = row.get("waiting")?;
    let skipped = match state {
        ReplayState::Done => (total - moved - expired).max(0),
        _ => 0,
    };

    Ok(Replay {
        id: row.get("id")?,
        kind,
        to,
        state,
        filter,
        rate: row.get("rate")?,
        max_lag_ms: row.get("max_lag_ms")?,
        created_at,
        cutoff,
        is_listed: row.get::<Option<i64>>("listed_cutoff")? == Some(cutoff),
        updated_at: row.get("updated_at")?,
        finished_at: row.get("finished_at")?,
        total: total.max(moved + expired),
        moved,
        scanned: moved + skipped + expired,
        skipped,
        expired,
        delivered,
        dead,
        error: row.get("error")?,
        waiting: waiting.filter(|_| state == ReplayState::Running),
        delivered_since_resume: delivered - row.get::<i64>("delivered_before")?,
        dead_since_resume: dead - row.get::<i64>("dead_before")?,
    })
}
