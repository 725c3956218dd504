//! Access to a store through the `sqlite3` and `psql` programs.

use std::fs::{self, File};
use std::io::{ErrorKind, Read as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{Advice, fadvise};

use crate::{Failure, process};

#[derive(Clone, Debug)]
pub(super) enum Store {
    Sqlite(PathBuf),
    Postgres {
        /// A URL without a database name.
        server: String,
        database: String,
    },
}

impl Store {
    pub(super) fn url(&self) -> String {
        match self {
            Self::Sqlite(path) => format!("sqlite:{}", path.display()),
            Self::Postgres { server, database } => postgres_url(server, database),
        }
    }

    pub(super) fn file(&self) -> Option<&Path> {
        match self {
            Self::Sqlite(path) => Some(path),
            Self::Postgres { .. } => None,
        }
    }

    pub(super) fn execute(&self, sql: &str) -> Result<String, Failure> {
        match self {
            Self::Sqlite(path) => process::output(
                Command::new("sqlite3")
                    .args(["-bail", "-init", "/dev/null", "-cmd", ".timeout 10000"])
                    .arg(path)
                    // A leading comment would be taken for an option.
                    .arg(format!("\n{sql}")),
            ),
            Self::Postgres { server, database } => psql(server, database, sql),
        }
    }

    pub(super) fn number(&self, sql: &str) -> Result<u64, Failure> {
        let text = self.execute(sql)?;
        text.parse()
            .map_err(|_| format!("expected a number from `{sql}`, got `{text}`").into())
    }

    pub(super) fn remove(&self) -> Result<(), Failure> {
        match self {
            Self::Sqlite(path) => {
                for file in sqlite_files(path) {
                    if let Err(error) = fs::remove_file(file)
                        && error.kind() != ErrorKind::NotFound
                    {
                        return Err(error.into());
                    }
                }
            }
            Self::Postgres { server, database } => {
                psql(
                    server,
                    "postgres",
                    &format!("DROP DATABASE IF EXISTS {database} WITH (FORCE)"),
                )?;
            }
        }
        Ok(())
    }

    /// Leaves an empty store that `dispatcher` can serve.
    pub(super) fn reset(&self, dispatcher: &Path) -> Result<(), Failure> {
        self.remove()?;
        if let Self::Postgres { server, database } = self {
            psql(server, "postgres", &format!("CREATE DATABASE {database}"))?;
            process::output(Command::new(dispatcher).args(["schema", "--url", &self.url()]))?;
        }
        Ok(())
    }

    pub(super) fn has_table(&self, name: &str) -> Result<bool, Failure> {
        let sql = match self {
            Self::Sqlite(_) => format!("SELECT name FROM sqlite_schema WHERE name = '{name}'"),
            Self::Postgres { .. } => format!("SELECT to_regclass('{name}')"),
        };
        Ok(!self.execute(&sql)?.is_empty())
    }

    /// The table to which this schema version adds dedupe keys.
    pub(super) fn key_table(&self) -> Result<&'static str, Failure> {
        Ok(match self.has_table("dedupe_keys")? {
            true => "dedupe_keys",
            false => "repeats",
        })
    }

    /// Loads the store into the page cache, from which it may have been evicted since seeding.
    pub(super) fn prewarm(&self) -> Result<(), Failure> {
        match self {
            Self::Sqlite(path) => {
                let mut file = File::open(path)?;
                // Readahead creates large folios, and `write_bytes` counts a dirty folio in full.
                fadvise(&file, 0, None, Advice::Random)?;
                let mut buffer = vec![0; 4 << 20];
                while file.read(&mut buffer)? > 0 {}
            }
            Self::Postgres { .. } => {
                // No other relation is read at random.
                self.execute(
                    "CREATE EXTENSION IF NOT EXISTS pg_prewarm SCHEMA public;
                     SELECT public.pg_prewarm('repeats_pkey', 'read')",
                )?;
            }
        }
        Ok(())
    }

    pub(super) fn checkpoint(&self) -> Result<(), Failure> {
        self.execute(match self {
            Self::Sqlite(_) => "PRAGMA wal_checkpoint(PASSIVE)",
            Self::Postgres { .. } => "CHECKPOINT",
        })?;
        Ok(())
    }

    /// The size of the tables and indexes.
    pub(super) fn bytes(&self) -> Result<u64, Failure> {
        self.number(match self {
            Self::Sqlite(_) => {
                "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
            }
            Self::Postgres { .. } => {
                "SELECT sum(pg_total_relation_size(oid)) FROM pg_class
                 WHERE relkind = 'r' AND relnamespace = 'dispatch'::regnamespace"
            }
        })
    }

    /// A counter of bytes written: by the node for SQLite, to the WAL for PostgreSQL.
    pub(super) fn written(&self, node: u32) -> Result<u64, Failure> {
        match self {
            Self::Sqlite(_) => {
                // Pages still in the WAL will be written again. That counts toward this process.
                self.checkpoint()?;
                Ok(process::written(std::process::id())? + process::written(node)?)
            }
            Self::Postgres { .. } => self.number("SELECT pg_current_wal_insert_lsn() - '0/0'"),
        }
    }

    /// The parent of the database server's processes.
    pub(super) fn server_pid(&self) -> Result<Option<u32>, Failure> {
        if let Self::Sqlite(_) = self {
            return Ok(None);
        }
        let sql = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
        let pid = self.number(sql)?.try_into()?;
        if !process::name(pid).is_ok_and(|name| name == "postgres") {
            return Err("PostgreSQL must run on this host for its CPU time to be measured".into());
        }
        process::parent(pid).map(Some)
    }
}

fn sqlite_files(path: &Path) -> [PathBuf; 4] {
    ["", "-journal", "-wal", "-shm"].map(|suffix| {
        let mut name = path.as_os_str().to_owned();
        name.push(suffix);
        name.into()
    })
}

fn postgres_url(server: &str, database: &str) -> String {
    format!(
        "{}/{database}?sslmode=disable",
        server.trim_end_matches('/')
    )
}

fn psql(server: &str, database: &str, sql: &str) -> Result<String, Failure> {
    let directory = PathBuf::from(std::env::var_os("POSTGRES_BIN").unwrap_or_default());
    process::output(
        Command::new(directory.join("psql"))
            .env("PGOPTIONS", "-c search_path=dispatch")
            .args(["--no-psqlrc", "--quiet", "--no-align", "--tuples-only"])
            .args(["--command", sql, &postgres_url(server, database)]),
    )
}
