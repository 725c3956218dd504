//! Stored configuration: tenants and sources, and their change feed.

use std::collections::BTreeMap;

use async_trait::async_trait;

use super::{Storage, encryption};
use crate::database::filter::{and, is_row, table_of};
use crate::database::row::{decode_key, first};
use crate::database::{Row, Statement, values};
use crate::model::{ConfigChanges, ConfigKey, Expect, Result, Revision, Spec, Stored};
use crate::store::SecretsKeys;
use crate::store::backend::Configuration;

/// The log from a revision on, each change with the current spec. Like [`SNAPSHOT`] it is one
/// statement, so that no spec is newer than the last revision.
const CHANGES: &str = "
    SELECT revision, nonce, tenant, name, CASE
        WHEN revision = $1 THEN NULL
        WHEN name IS NULL THEN (SELECT spec FROM tenants t WHERE t.tenant = l.tenant)
        ELSE (SELECT spec FROM sources s WHERE s.tenant = l.tenant AND s.name = l.name) END AS spec
    FROM config_log l
    WHERE revision >= $1 AND EXISTS(SELECT 1 FROM config_log WHERE revision = $1 AND nonce = $2)";

/// The whole log, and every spec.
const SNAPSHOT: &str = "
    SELECT revision, nonce, tenant, name, NULL AS spec FROM config_log
    UNION ALL SELECT 0, 0, tenant, NULL, spec FROM tenants
    UNION ALL SELECT 0, 0, tenant, name, spec FROM sources";

#[async_trait]
impl<D: Storage> Configuration for D {
    async fn config_changes(&self, since: Revision) -> Result<ConfigChanges> {
        let log = Statement::new(CHANGES, values![since.number, since.nonce]).prepared();
        let mut rows = self.read(log).await?;
        let is_snapshot = rows.is_empty();
        if is_snapshot {
            rows = self.read(Statement::new(SNAPSHOT, Vec::new())).await?;
        }

        let (mut revision, mut entries) = (Revision::default(), BTreeMap::new());
        let mut changed_at = BTreeMap::new();
        for row in &rows {
            let (number, nonce) = (row.get("revision")?, row.get("nonce")?);
            if number > revision.number {
                revision = Revision { number, nonce };
            }
            let is_entry = match is_snapshot {
                true => number == 0,
                false => number > since.number,
            };
            let key = decode_key(row)?;
            let last = changed_at.entry(key.clone()).or_insert(number);
            *last = number.max(*last);
            if is_entry {
                entries
                    .entry(key)
                    .or_insert_with_key(|key| decode_spec(self.secrets_keys(), key, row));
            }
        }

        if entries
            .values()
            .any(|entry| matches!(entry, Stored::Unreadable(_)))
        {
            // A node that missed a change of key keeps its tenants as they are.
            encryption::check(self).await?;
        }
        Ok(ConfigChanges {
            revision,
            is_snapshot,
            entries,
            changed_at,
        })
    }

    async fn put_config(&self, key: &ConfigKey, spec: &Spec, expect: Expect) -> Result<bool> {
        let spec = serde_json::to_string(spec).expect("a JSON object serializes");
        loop {
            let key_id = encryption::key_for_writing(self).await?;
            let stored = self.secrets_keys().encrypt(&key_id, key, spec.clone())?;
            let statements = vec![encryption::lock::<D>(), put(key, stored, &key_id, expect)];
            let results = self.write_all(statements).await?;
            // Otherwise the key has changed meanwhile, and nothing was written.
            if first(&results[0], "key_id")? == Some(key_id) {
                return Ok(!results[1].is_empty());
            }
        }
    }

    async fn delete_config(&self, key: &ConfigKey) -> Result<bool> {
        let mut values = Vec::new();
        let (table, is_row) = (table_of(key), is_row(key, &mut values));
        let sql = format!("DELETE FROM {table} WHERE {is_row} RETURNING tenant");
        Ok(!self.write(Statement::new(sql, values)).await?.is_empty())
    }

    async fn replace_config(&self, key: &ConfigKey, old: &Spec, new: &Spec) -> Result<bool> {
        let mut values = Vec::new();
        let (table, is_row) = (table_of(key), is_row(key, &mut values));
        let select = format!("SELECT spec FROM {table} WHERE {is_row}");
        let rows = self.read(Statement::new(select, values.clone())).await?;
        let is_old = |row: &&Row| matches!(decode_spec(self.secrets_keys(), key, row), Stored::Present(spec) if spec == *old);
        let Some(row) = rows.first().filter(is_old) else {
            return Ok(false);
        };

        let key_id = encryption::key_for_writing(self).await?;
        let new = serde_json::Value::from(new.clone()).to_string();
        let new = self.secrets_keys().encrypt(&key_id, key, new)?;
        let is_unchanged = and(&mut values, "spec = ?", Some(row.get::<String>("spec")?));
        let is_current = and(
            &mut values,
            "(SELECT key_id FROM encryption) = ?",
            Some(key_id),
        );
        values.push(new.into());
        let update = format!(
            "UPDATE {table} SET spec = ${} WHERE {is_row}{is_unchanged}{is_current} RETURNING tenant",
            values.len()
        );
        let statements = vec![encryption::lock::<D>(), Statement::new(update, values)];
        Ok(!self.write_all(statements).await?[1].is_empty())
    }
}

/// Writes a spec if `key_id` is still the current key, and returns a row if it did.
fn put(key: &ConfigKey, stored: String, key_id: &str, expect: Expect) -> Statement {
    let mut values = values![stored, key_id];
    let (table, is_row) = (table_of(key), is_row(key, &mut values));
    let (columns, parameters) = match key.source {
        Some(_) => ("tenant, name", "$3, $4"),
        None => ("tenant", "$3"),
    };
    let is_current = "(SELECT key_id FROM encryption) = $2";
    let insert = format!(
        "INSERT INTO {table}(spec, {columns}) SELECT $1, {parameters} WHERE {is_current}
         ON CONFLICT({columns})"
    );
    let sql = match expect {
        Expect::Any => format!("{insert} DO UPDATE SET spec = excluded.spec"),
        Expect::Absent => format!("{insert} DO NOTHING"),
        Expect::Present => format!("UPDATE {table} SET spec = $1 WHERE {is_row} AND {is_current}"),
    };
    Statement::new(sql + " RETURNING tenant", values).prepared()
}

pub(in crate::store) fn decode_spec(keys: &SecretsKeys, key: &ConfigKey, row: &Row) -> Stored {
    let stored = match row.get::<Option<String>>("spec") {
        Ok(Some(stored)) => stored,
        Ok(None) => return Stored::Deleted,
        Err(_) => return Stored::Unreadable("the stored configuration is not text".to_owned()),
    };
    let spec = keys.decrypt(key, &stored);
    match spec.map(|spec| serde_json::from_str(&spec)) {
        Ok(Ok(spec)) => Stored::Present(spec),
        // The parser's message could quote a secret.
        Ok(Err(_)) => {
            Stored::Unreadable("the stored configuration is not a JSON object".to_owned())
        }
        Err(error) => Stored::Unreadable(error.to_string()),
    }
}
