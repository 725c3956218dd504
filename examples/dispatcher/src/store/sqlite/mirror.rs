//! Brings a snapshot of the database up to date.
//!
//! Temporary triggers log the primary key of each changed row. Copying a row's current state is
//! idempotent, so the log may start before the snapshot and be applied in any order.

use std::path::Path;

use rusqlite::Connection;
use rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER;
use tokio::time::Instant;

use super::statements::execute;

struct Table {
    name: String,
    /// Empty for a few tiny tables, which are copied whole.
    key: Vec<String>,
}

impl Table {
    fn all(db: &Connection) -> rusqlite::Result<Vec<Self>> {
        // `sqlite_sequence` is last, because copying the others changes it.
        let mut names = db.prepare("SELECT name FROM main.sqlite_schema WHERE type = 'table' ORDER BY name = 'sqlite_sequence'")?;
        let mut key =
            db.prepare("SELECT name FROM pragma_table_info(?1, 'main') WHERE pk > 0 ORDER BY pk")?;
        let tables = names.query_map([], |row| {
            let name: String = row.get("name")?;
            let key = key.query_map([&name], |row| row.get("name"))?;
            let key = key.collect::<rusqlite::Result<_>>()?;
            Ok(Self { name, key })
        })?;
        tables.collect()
    }

    fn key_columns(&self, qualifier: &str) -> String {
        let columns = self.key.iter().map(|name| format!("{qualifier}{name}"));
        columns.collect::<Vec<_>>().join(", ")
    }

    /// Returns whether the table's copy is up to date.
    fn copy_changes(&self, db: &Connection, deadline: Instant) -> rusqlite::Result<bool> {
        let (name, key) = (&self.name, self.key_columns(""));
        let delete = format!("DELETE FROM mirror.{name}");
        // A row that this replaces through another unique index has changed too, and is in the log.
        let insert = format!("INSERT OR REPLACE INTO mirror.{name} SELECT * FROM main.{name}");
        if key.is_empty() {
            db.execute_batch(&format!("{delete}; {insert}"))?;
            return Ok(true);
        }

        // One row at a time: for `(…) IN (SELECT …)`, SQLite scans the whole table.
        let next = format!("FROM changed_{name} ORDER BY rowid LIMIT 1");
        let [delete, insert] =
            [delete, insert].map(|sql| format!("{sql} WHERE ({key}) = (SELECT {key} {next})"));
        let forget = format!("DELETE FROM changed_{name} WHERE rowid = (SELECT rowid {next})");

        let mut has_next = db.prepare(&format!("SELECT 1 {next}"))?;
        while has_next.exists([])? {
            for sql in [&delete, &insert, &forget] {
                execute(db, sql, [])?;
            }
            if Instant::now() >= deadline {
                return Ok(!has_next.exists([])?);
            }
        }
        Ok(true)
    }
}

/// Starts logging the changes that this connection makes.
pub(super) fn start_log(db: &Connection) -> rusqlite::Result<()> {
    for table in Table::all(db)?.iter().filter(|table| !table.key.is_empty()) {
        let name = &table.name;
        let [key, old, new] = ["", "old.", "new."].map(|row| table.key_columns(row));
        db.execute_batch(&format!(
            "CREATE TEMP TABLE changed_{name} AS SELECT {key} FROM main.{name} LIMIT 0;
             CREATE TEMP TRIGGER log_insert_{name} AFTER INSERT ON main.{name} BEGIN
                 INSERT INTO changed_{name} VALUES({new});
             END;
             CREATE TEMP TRIGGER log_update_{name} AFTER UPDATE ON main.{name} BEGIN
                 INSERT INTO changed_{name} SELECT {old} UNION SELECT {new};
             END;
             CREATE TEMP TRIGGER log_delete_{name} AFTER DELETE ON main.{name} BEGIN
                 INSERT INTO changed_{name} VALUES({old});
             END"
        ))?;
    }
    Ok(())
}

pub(super) fn stop_log(db: &Connection) -> rusqlite::Result<()> {
    for Table { name, .. } in Table::all(db)? {
        db.execute_batch(&format!(
            "DROP TRIGGER IF EXISTS temp.log_insert_{name};
             DROP TRIGGER IF EXISTS temp.log_update_{name};
             DROP TRIGGER IF EXISTS temp.log_delete_{name};
             DROP TABLE IF EXISTS temp.changed_{name}"
        ))?;
    }
    Ok(())
}

/// Applies logged changes to `copy` until the deadline. Returns whether it is up to date. After an
/// error, the copy must be discarded.
pub(super) fn catch_up(db: &Connection, copy: &Path, deadline: Instant) -> rusqlite::Result<bool> {
    db.execute("ATTACH ?1 AS mirror", [copy.to_string_lossy()])?;

    let apply = || {
        // The rows that triggers have written are in the log themselves.
        db.set_db_config(SQLITE_DBCONFIG_ENABLE_TRIGGER, false)?;
        db.execute_batch("PRAGMA mirror.journal_mode = MEMORY")?;
        let transaction = db.unchecked_transaction()?;
        let mut is_current = true;
        for table in Table::all(db)? {
            is_current &= table.copy_changes(db, deadline)?;
        }
        transaction.commit()?;
        Ok(is_current)
    };
    let applied = apply();

    db.set_db_config(SQLITE_DBCONFIG_ENABLE_TRIGGER, true)?;
    db.execute_batch("DETACH mirror")?;
    applied
}

#[cfg(test)]
mod tests {
    use super::super::open;
    use super::super::statements::run;
    use super::*;
    use crate::database::Statement;

    fn contents(db: &Connection) -> Vec<String> {
        let tables = Table::all(db)
            .unwrap()
            .into_iter()
            .map(|Table { name, .. }| {
                let all = Statement::new(format!("SELECT * FROM {name}"), Vec::new());
                format!("{name}: {:?}", run(db, &all).unwrap())
            });
        let mut tables: Vec<_> = tables.collect();
        tables.sort();
        tables
    }

    #[test]
    fn a_copy_that_has_caught_up_equals_the_database() {
        let folder = tempfile::tempdir().unwrap();
        let copy = folder.path().join("copy.db");
        let db = open::read_write(None).unwrap();
        let change = |round: i64| {
            db.execute_batch(&format!(
                "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100)
                 INSERT INTO hooks(seq, id, kept_at, source, tenant, request, body) SELECT 100 * {round} + i, randomblob(16), i, 's', NULL, '', x'' FROM n;
                 INSERT OR IGNORE INTO deliveries(hook, sink, tenant, state, due) SELECT seq, 'a', '', 0, 0 FROM hooks;
                 UPDATE deliveries SET sink = sink || {round} WHERE hook % 5 = {round};
                 DELETE FROM hooks WHERE seq % 7 = {round};
                 DELETE FROM key_queue;
                 INSERT INTO key_queue SELECT seq + {round}, 'a', '', seq, 0, 1 FROM hooks;
                 INSERT OR REPLACE INTO tenants VALUES('acme', {round});
                 INSERT INTO quarantine VALUES(NULL, randomblob(16), 's', NULL, 0, 0, '', 9, x'', x'');
                 UPDATE retention SET swept = {round}"
            ))
            .unwrap();
        };
        change(0);
        start_log(&db).unwrap();
        change(1);
        db.execute("VACUUM INTO ?1", [copy.to_str()]).unwrap();
        change(2);
        assert!(!catch_up(&db, &copy, Instant::now()).unwrap());
        change(3);
        let later = Instant::now() + std::time::Duration::from_secs(600);
        assert!(catch_up(&db, &copy, later).unwrap());
        assert_eq!(contents(&open::read_only(&copy).unwrap()), contents(&db));
    }
}
