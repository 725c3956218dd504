//! Reads and compares the tenants and sources of store files, without migrating or changing them.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;
use serde_json::Value;

use super::actions::read_column;
use crate::model::ConfigKey;
use crate::store::secrets::{PLAINTEXT, SecretsKeys};

/// The stored configuration of one file. It contains secrets, and so does not implement `Debug`.
pub(super) struct Definitions {
    /// The keys without which the store does not open.
    pub(super) key_ids: Vec<String>,
    /// As stored, so possibly encrypted.
    specs: BTreeMap<ConfigKey, String>,
    /// The epoch at which a tenant with each name last ended.
    endings: BTreeMap<String, i64>,
}

/// What happened to a tenant or source after a backup was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Created,
    Changed,
    Deleted,
    /// Its tenant was deleted, and another has taken the name.
    Replaced,
    /// It was stored again, and one of its definitions cannot be decrypted.
    Unknown,
}

impl Definitions {
    /// The tenant of each definition.
    pub(super) fn tenants(&self) -> impl Iterator<Item = String> {
        self.specs.keys().map(|key| key.tenant.clone())
    }

    /// Older schemas lack some of the tables.
    pub(super) fn read(db: &Connection) -> rusqlite::Result<Self> {
        let has = |table: &str| {
            db.prepare("SELECT 1 FROM sqlite_schema WHERE type = 'table' AND name = ?1")?
                .exists([table])
        };

        let mut key_ids = Vec::new();
        if has("encryption")? {
            let sql = "SELECT key_id, previous_key_id FROM encryption";
            let ids: [Option<String>; 2] =
                db.query_row(sql, [], |row| Ok([row.get(0)?, row.get(1)?]))?;
            key_ids.extend(ids.into_iter().flatten().filter(|id| id != PLAINTEXT));
        }

        let mut specs = BTreeMap::new();
        for (table, name) in [("tenants", "NULL"), ("sources", "name")] {
            if !has(table)? {
                continue;
            }
            let mut select = db.prepare(&format!("SELECT tenant, {name}, spec FROM {table}"))?;
            let mut rows = select.query([])?;
            while let Some(row) = rows.next()? {
                let (tenant, source) = (row.get(0)?, row.get(1)?);
                // A corrupt definition breaks only its tenant, so it must not prevent a restore.
                specs.insert(ConfigKey { tenant, source }, row.get(2).unwrap_or_default());
            }
        }

        Ok(Self {
            key_ids,
            specs,
            endings: read_column(db, "ended_tenants", "tenant", "epoch")?,
        })
    }

    /// The changes that lead from `backup` to these definitions, in order of tenant.
    pub(super) fn changes_since(
        &self,
        backup: &Self,
        keys: &SecretsKeys,
    ) -> Vec<(ConfigKey, Change)> {
        let all: BTreeSet<_> = self.specs.keys().chain(backup.specs.keys()).collect();
        let change = |key: &ConfigKey| match (backup.specs.get(key), self.specs.get(key)) {
            (None, _) => Some(Change::Created),
            (_, None) => Some(Change::Deleted),
            _ if self.endings.get(&key.tenant) != backup.endings.get(&key.tenant) => {
                Some(Change::Replaced)
            }
            (Some(old), Some(new)) if old == new => None,
            (Some(old), Some(new)) => {
                // Equal definitions have different ciphertexts.
                let open =
                    |stored| serde_json::from_str::<Value>(&keys.decrypt(key, stored).ok()?).ok();
                match open(old).zip(open(new)) {
                    Some((old, new)) => (old != new).then_some(Change::Changed),
                    None => Some(Change::Unknown),
                }
            }
        };
        all.into_iter()
            .filter_map(|key| Some((key.clone(), change(key)?)))
            .collect()
    }
}
