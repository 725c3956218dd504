//! Reads and compares the deletions, erasures, pauses and replays of store files, without migrating
//! or changing them.

use std::collections::BTreeMap;

use rusqlite::Connection;
use rusqlite::types::FromSql;

use crate::model::ReplayState;

/// What an operator did after a backup was taken, besides changing definitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Erased {
        tenant: String,
    },
    Deleted {
        tenant: String,
    },
    Paused(Subject),
    Resumed(Subject),
    Cancelled {
        replay: String,
    },
    /// The store keeps only the latest finished replays.
    FinishedOrCancelled {
        replay: String,
    },
}

/// What can be paused.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Tenant(String),
    Sink(String),
    Replay(String),
}

pub(super) struct Actions {
    /// By tenant: the epoch of its last end, that of the last reuse of its name, and the time of its
    /// last erasure.
    endings: BTreeMap<String, i64>,
    reuses: BTreeMap<String, i64>,
    erasures: BTreeMap<String, i64>,
    /// Since when each has been paused. Sinks are keyed by their ids.
    paused_tenants: BTreeMap<String, i64>,
    paused_sinks: BTreeMap<String, i64>,
    sink_names: BTreeMap<String, String>,
    replay_states: BTreeMap<String, String>,
}

impl Actions {
    pub(super) fn read(db: &Connection) -> rusqlite::Result<Self> {
        Ok(Self {
            endings: read_column(db, "ended_tenants", "tenant", "epoch")?,
            reuses: read_column(db, "ended_tenants", "tenant", "reused_epoch")?,
            erasures: read_column(db, "ended_tenants", "tenant", "erased_at")?,
            paused_tenants: read_column(db, "tenant_pauses", "tenant", "at")?,
            paused_sinks: read_column(db, "pauses", "sink", "at")?,
            sink_names: read_column(db, "sink_names", "id", "name")?,
            replay_states: read_column(db, "replays", "id", "state")?,
        })
    }

    /// The actions that lead from `backup` to this store.
    pub(super) fn since(&self, backup: &Self) -> Vec<Action> {
        let removals = self.endings.keys();
        let mut actions = Vec::from_iter(removals.filter_map(|it| self.removal_since(backup, it)));
        let (paused, resumed) = (self.pauses_beyond(backup), backup.pauses_beyond(self));
        actions.extend(paused.into_iter().map(Action::Paused));
        actions.extend(resumed.into_iter().map(Action::Resumed));
        let replays = backup.replay_states.iter();
        actions.extend(replays.filter_map(|(id, state)| self.change_of_replay(id, state)));
        actions
    }

    /// The ids that this store's paused sinks have in `backup`. A later sink stands for its
    /// predecessors of the same name, which pass the pause on to it.
    pub(super) fn paused_sinks_in(&self, backup: &Self) -> Vec<String> {
        let mut ids = Vec::new();
        for id in self.paused_sinks.keys() {
            let name = self.sink_names.get(id).unwrap_or(id);
            let namesakes = backup.sink_names.iter().filter(|(_, it)| *it == name);
            let namesakes = Vec::from_iter(namesakes.map(|(id, _)| id.clone()));
            match backup.sink_names.contains_key(id) || namesakes.is_empty() {
                true => ids.push(id.clone()),
                false => ids.extend(namesakes),
            }
        }
        ids
    }

    fn removal_since(&self, backup: &Self, name: &str) -> Option<Action> {
        let tenant = name.to_owned();
        if self.erasures.get(name) > backup.erasures.get(name) {
            return Some(Action::Erased { tenant });
        }
        let (old, new) = (backup.endings.get(name), self.endings.get(name));
        // Reusing the name of a tenant that was already deleted moves its end too.
        let is_reuse =
            old.is_some() && backup.reuses.get(name) != old && self.reuses.get(name) == new;
        (old != new && !is_reuse).then_some(Action::Deleted { tenant })
    }

    /// What is paused here, and not in `other`.
    fn pauses_beyond(&self, other: &Self) -> Vec<Subject> {
        let tenants = self.paused_tenants.keys();
        let tenants = tenants.filter(|name| !other.paused_tenants.contains_key(*name));
        let sinks = self.paused_sinks.keys();
        let sinks = sinks.filter(|id| !other.paused_sinks.contains_key(*id));
        let names = sinks.map(|id| self.sink_names.get(id).unwrap_or(id).clone());
        let mut subjects = Vec::from_iter(tenants.cloned().map(Subject::Tenant));
        subjects.extend(names.map(Subject::Sink));
        // Several sinks can have had one name.
        subjects.sort();
        subjects.dedup();
        subjects
    }

    fn change_of_replay(&self, id: &str, old: &str) -> Option<Action> {
        use ReplayState::{Cancelled, Paused, Running};
        let parse = |state: &str| serde_json::from_value::<ReplayState>(state.into()).ok();
        let (old, replay) = (parse(old).filter(|it| !it.is_finished())?, id.to_owned());
        let Some(new) = self.replay_states.get(id) else {
            return Some(Action::FinishedOrCancelled { replay });
        };
        match (old, parse(new)?) {
            (_, Cancelled) => Some(Action::Cancelled { replay }),
            (_, new) if new.is_finished() => Some(Action::FinishedOrCancelled { replay }),
            (Running, Paused) => Some(Action::Paused(Subject::Replay(replay))),
            (Paused, Running) => Some(Action::Resumed(Subject::Replay(replay))),
            _ => None,
        }
    }
}

/// The values of a column that are not null, by key. An older schema may lack the column.
pub(super) fn read_column<T: FromSql>(
    db: &Connection,
    table: &str,
    key: &str,
    column: &str,
) -> rusqlite::Result<BTreeMap<String, T>> {
    let mut columns = db.prepare("SELECT 1 FROM pragma_table_info(?1) WHERE name = ?2")?;
    if !columns.exists([table, column])? {
        return Ok(BTreeMap::new());
    }
    let sql = format!("SELECT {key}, {column} FROM {table} WHERE {column} IS NOT NULL");
    let mut select = db.prepare(&sql)?;
    let rows = select.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
    rows.collect()
}
