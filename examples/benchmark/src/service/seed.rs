//! Fills a store with delivered hooks and their dedupe keys.

use std::path::Path;
use std::sync::Arc;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant, UNIX_EPOCH};

use serde_json::json;

use super::destination::Destination;
use super::expiry;
use super::node::{Config, DEFAULT_KEEP, Node};
use super::plan::Case;
use super::program::Program;
use super::store::Store;
use super::traffic::SMALL_BYTES;
use crate::{Failure, process, workload};

const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The length of a real hook's headers and metadata.
const REQUEST_BYTES: usize = 580;

pub(super) struct Seed<'a> {
    pub(super) dispatcher: &'a Path,
    pub(super) directory: &'a Path,
    pub(super) store: &'a Store,
    pub(super) hooks: u64,
    /// How many of the oldest hooks may expire in this run. Only these have headers and a body.
    pub(super) expiring: u64,
}

impl Seed<'_> {
    pub(super) fn create(&self) -> Result<(), Failure> {
        let start = Instant::now();
        self.store.reset(self.dispatcher)?;
        // A node creates the schema of an SQLite store.
        self.with_node(|_| Ok(()))?;
        self.fill()?;
        let filled = start.elapsed();
        self.catch_up()?;
        eprintln!(
            "seeded {} hooks ({} MiB) in {filled:.0?}; indexed in {:.0?}",
            self.hooks,
            self.store.bytes()? >> 20,
            start.elapsed() - filled,
        );
        Ok(())
    }

    fn fill(&self) -> Result<(), Failure> {
        let store = self.store;
        if let Store::Sqlite(_) = store {
            return store
                .execute(&self.expand(include_str!("sql/sqlite.sql"))?)
                .map(drop);
        }
        store.execute(&self.expand(include_str!("sql/postgres.sql"))?)?;
        let fill_table = |table| {
            store.execute(&format!("CALL public.fill_{table}()"))?;
            // Autovacuum would otherwise do this during a measurement.
            store.execute(&format!("VACUUM ANALYZE {table}")).map(drop)
        };
        scope(|scope| {
            ["hooks", "deliveries", "repeats"]
                .map(|table| scope.spawn(move || fill_table(table)))
                .into_iter()
                .try_for_each(|thread| thread.join().map_err(|_| "seeding panicked")?)
        })
    }

    fn expand(&self, sql: &str) -> Result<String, Failure> {
        let body = workload::body(SMALL_BYTES, &mut fastrand::Rng::with_seed(0));
        let request = json!({ "path": "/".repeat(REQUEST_BYTES) });
        Ok(sql
            .replace("{hooks}", &self.hooks.to_string())
            .replace("{full_size}", &self.expiring.to_string())
            .replace("{rate}", &expiry::rate(self.store).to_string())
            .replace("{keys}", self.store.key_table()?)
            .replace("{keep_ms}", &DEFAULT_KEEP.as_millis().to_string())
            .replace("{now_ms}", &UNIX_EPOCH.elapsed()?.as_millis().to_string())
            .replace("{request}", &request.to_string())
            .replace("{body}", str::from_utf8(&body)?))
    }

    /// Brings the search and dedupe indexes up to date. Release 1e6cff7 has neither.
    fn catch_up(&self) -> Result<(), Failure> {
        if !self.store.has_table("hook_blocks")? {
            return Ok(());
        }
        self.store.execute(include_str!("sql/search.sql"))?;
        self.run_until_idle()?;
        // After a rebuild of the dedupe index, the next start merges the last keys again.
        self.run_until_idle()
    }

    fn run_until_idle(&self) -> Result<(), Failure> {
        self.with_node(|node| {
            let start = Instant::now();
            while start.elapsed() < CATCH_UP_TIMEOUT {
                let before = process::cpu(node.pid())?;
                sleep(POLL_INTERVAL);
                node.check_running()?;
                let is_idle = process::cpu(node.pid())? - before < POLL_INTERVAL / 20;
                if is_idle {
                    return Ok(());
                }
            }
            Err(format!("the node is still indexing after {CATCH_UP_TIMEOUT:?}").into())
        })
    }

    fn with_node(
        &self,
        action: impl FnOnce(&mut Program) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let config = Config {
            store: self.store,
            keep: DEFAULT_KEEP,
            destination: &Destination::start(Case::Full, Arc::default())?,
            tenants: 1,
        };
        action(&mut Node::start(self.dispatcher, self.directory, &config)?.program)
    }
}
