//! Strict order: only the head of an ordering key is handed out.
//!
//! A claim enters the deliveries that it reads in `key_queue`. The trigger `advance_keys` promotes
//! the next head, whoever ends the previous one.

use std::collections::HashSet;

use super::claim::HOLD_NODE;
use super::query::{Commit, Query, json};
use super::{Postgres, queries};
use crate::model::{BLOCKED, Result};
use crate::routing::Gate;
use crate::store::claim::Plan;

/// Creates or locks the lanes' rows. `DO UPDATE` locks a row even if its condition is false.
const LOCK_LANES: &str = r#"
    INSERT INTO strict_lanes
    SELECT DISTINCT sink COLLATE "C", tenant COLLATE "C"
    FROM json_to_recordset($1::text::json) AS entry(sink text, tenant text) ORDER BY 1, 2
    ON CONFLICT (sink, tenant) DO UPDATE SET sink = excluded.sink WHERE false"#;

impl Postgres {
    /// Parks the found deliveries that are not the head of their key, and removes them from `plan`.
    pub(super) async fn park_blocked(
        &self,
        node: i64,
        plan: &mut Plan,
        claim: &Gate,
    ) -> Result<()> {
        let mut entries = plan.key_entries(claim);
        if entries.is_empty() {
            return Ok(());
        }

        for entry in &mut entries {
            entry.key = self.0.encoding.escape(&entry.key);
        }
        let text = json(&entries);
        // Any settlement that depends on these entries makes them durable with it.
        let [_, _, rows] = self
            .transaction(
                Commit::Asynchronous,
                [
                    Query::new(HOLD_NODE, &[&node]),
                    Query::new(LOCK_LANES, &[&text]),
                    Query::new(&queries::ENTER_KEYS, &[&text, &node, &BLOCKED]),
                ],
            )
            .await?;

        let mut heads = HashSet::new();
        for row in &rows {
            heads.insert((row.try_get("hook")?, row.try_get("sink")?));
        }
        plan.retain_heads(&entries, &heads);
        Ok(())
    }
}
