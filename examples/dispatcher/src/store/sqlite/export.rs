//! Reads a backup as the rows that a PostgreSQL store needs.

use std::path::Path;

use rusqlite::Connection;
use tempfile::TempDir;

use super::backup::{BackupError, Contents, at, copy_to};
use super::open::{self, FileError};
use crate::database::Value;
use crate::database::body::decompress;
use crate::model::BLOCKED;
use crate::tenant::sql::is_of_current_life;

/// The tables that both stores have, in an order that suits PostgreSQL's triggers. Both derive their
/// other tables from these, except `inputs`, which only `send` uses.
const TABLES: [&str; 31] = [
    "encryption",
    "tenants",
    "sources",
    "config_log",
    "route_history",
    "tenant_sinks",
    "route_log",
    "routes",
    "sink_names",
    "ended_tenants",
    "transfers",
    "pauses",
    "tenant_pauses",
    "delivery_pause",
    "hooks",
    "deliveries",
    "failures",
    "key_queue",
    "reroutes",
    "requeued",
    "repeats",
    "claims",
    "replays",
    "replay_entries",
    "quarantine",
    "evictions",
    "activity",
    "outages",
    "rejections",
    "last_hooks",
    "maintenance_failures",
];

/// On PostgreSQL, a hook's number begins with the time of its acceptance. It must not be a later one.
const RENUMBER: &str = "
    CREATE TABLE numbers(old INTEGER PRIMARY KEY, new INTEGER NOT NULL);
    INSERT INTO numbers
    SELECT seq, (max(kept_at) OVER (ORDER BY seq ROWS UNBOUNDED PRECEDING) << 20) + seq - (SELECT max(seq) FROM hooks) + 1048575
    FROM hooks";

/// Gathers all dedupe keys in `repeats`, except those of deleted tenants.
fn merge_keys() -> String {
    let is_current = is_of_current_life("seq", "k.tenant");
    format!(
        "INSERT INTO repeats SELECT tenant, source, key, hook, expires FROM dedupe_keys k WHERE {is_current}
         ON CONFLICT DO UPDATE SET hook = excluded.hook, expires = excluded.expires WHERE excluded.expires > expires"
    )
}

/// A temporary copy of a backup, in the current format.
pub(in crate::store) struct Export {
    db: Connection,
    pub(in crate::store) contents: Contents,
    pub(in crate::store) tables: Vec<Table>,
    /// The time in the last hook's new number.
    pub(in crate::store) last_accepted_at: i64,
}

#[derive(Clone, Debug)]
pub(in crate::store) struct Table {
    pub(in crate::store) name: &'static str,
    pub(in crate::store) columns: Vec<String>,
    pub(in crate::store) rows: i64,
}

impl Export {
    /// A folder for the copy: beside the backup, or else in the temporary folder.
    pub(in crate::store) fn folder(backup: &Path) -> std::io::Result<TempDir> {
        let beside = std::path::absolute(backup)?.with_file_name("");
        let folder = TempDir::with_prefix_in(".dispatcher-partial-", beside);
        folder.or_else(|_| TempDir::new())
    }

    pub(in crate::store) fn of(
        backup: &Path,
        copy: &Path,
        present: i64,
    ) -> Result<Self, BackupError> {
        let contents = copy_to(backup, copy)?;
        Self::prepare(copy, contents, present).map_err(at(copy))
    }

    fn prepare(path: &Path, contents: Contents, present: i64) -> Result<Self, FileError> {
        let db = open::read_write(Some(path))?;
        db.execute_batch("PRAGMA synchronous = OFF")?;
        set_back(&db, present)?;
        db.execute_batch(&format!("{RENUMBER}; {}", merge_keys()))?;

        let mut tables = Vec::new();
        for name in TABLES {
            let mut columns =
                db.prepare("SELECT name FROM pragma_table_info(?1) WHERE name <> 'body_size'")?;
            let columns = columns.query_map([name], |row| row.get("name"))?;
            tables.push(Table {
                name,
                columns: columns.collect::<rusqlite::Result<_>>()?,
                rows: db.query_row(&format!("SELECT count(*) FROM {name}"), [], |row| {
                    row.get(0)
                })?,
            });
        }

        let last = "SELECT coalesce(max(new), 0) >> 20 FROM numbers";
        let last_accepted_at = db.query_row(last, [], |row| row.get(0))?;
        Ok(Self {
            db,
            contents,
            tables,
            last_accepted_at,
        })
    }

    /// Passes each row to `take`, until that returns false.
    pub(in crate::store) fn read(
        &self,
        table: &Table,
        mut take: impl FnMut(Vec<Value>) -> bool,
    ) -> Result<(), FileError> {
        let columns = table.columns.iter().map(|column| match (table.name, &**column) {
            // A delivery whose hook is missing keeps its number.
            ("hooks", "seq") | ("deliveries" | "failures" | "key_queue" | "reroutes" | "requeued" | "replay_entries", "hook") => {
                format!("coalesce((SELECT new FROM numbers WHERE old = {column}), {column})")
            }
            ("ended_tenants", "last_hook" | "erased_hook") => {
                format!("coalesce((SELECT new FROM numbers WHERE old <= {column} ORDER BY old DESC LIMIT 1), {column} * 0)")
            }
            _ => column.clone(),
        });
        let (columns, is_hooks) = (Vec::from_iter(columns).join(", "), table.name == "hooks");
        let size = if is_hooks { "body_size" } else { "NULL" };
        let sql = format!("SELECT {columns}, {size} FROM {}", table.name);
        let body = table.columns.iter().position(|name| name == "body");

        let mut statement = self.db.prepare(&sql)?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            let values =
                (0..table.columns.len()).map(|column| row.get_ref(column).map(Value::from));
            let mut values = values.collect::<rusqlite::Result<Vec<_>>>()?;
            if let (Some(body), Ok(size @ Some(_))) = (body, row.get(table.columns.len()))
                && let Value::Blob(stored) = &mut values[body]
            {
                // A corrupt body fails its checksum there too, and becomes a dead letter.
                *stored = decompress(std::mem::take(stored), size).unwrap_or_default();
            }
            if !take(values) {
                break;
            }
        }
        Ok(())
    }
}

/// After a wrong step of the system's clock, a store's times stay ahead. On PostgreSQL its deliveries
/// would wait that long, and new hooks would overtake them. Equal times keep the order of acceptance.
fn set_back(db: &Connection, present: i64) -> rusqlite::Result<()> {
    let hooks = "UPDATE hooks SET kept_at = ?1 WHERE kept_at > ?1";
    if db.execute(hooks, [present])? == 0 {
        return Ok(());
    }
    for (table, time) in [
        ("deliveries", "due"),
        ("deliveries", "first_at"),
        ("deliveries", "grace_at"),
        ("key_queue", "due"),
    ] {
        let sql = format!("UPDATE {table} SET {time} = ?1 WHERE {time} > ?1 AND {time} < ?2");
        db.execute(&sql, [present, BLOCKED])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_table_is_copied_or_derived() {
        let db = open::read_write(None).unwrap();
        let names = "SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name";
        let mut names = db.prepare(names).unwrap();
        let names = names.query_map([], |row| row.get::<_, String>(0)).unwrap();
        let others = Vec::from_iter(
            names
                .map(Result::unwrap)
                .filter(|name| !TABLES.contains(&&**name)),
        );
        let derived = "backlog_bytes backlog_scan dedupe_buckets dedupe_keys dedupe_merge hook_blocks hook_terms inputs \
                       quarantine_shares quarantine_usage retention revisits sqlite_sequence";
        assert_eq!(others.join(" "), derived);
    }
}
