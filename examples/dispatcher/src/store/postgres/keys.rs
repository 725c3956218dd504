//! The queues of ordering keys. [`KeyEffect`] defines the terms.
//!
//! Claims and settlements enter deliveries in `key_queue`. The trigger `advance_keys` promotes the
//! next head, whoever ends the previous one.

use std::collections::HashSet;

use dispatch_api::__private::KeyEffect;
use serde::Serialize;

use super::claim::HOLD_NODE;
use super::query::{Commit, Encoding, Query, json};
use super::{Postgres, queries};
use crate::model::{BLOCKED, Lane, Result, Transition};
use crate::routing::Gate;
use crate::store::claim::Plan;

/// Creates or locks the lanes' rows. `DO UPDATE` locks a row even if its condition is false.
pub(super) const LOCK_LANES: &str = r#"
    INSERT INTO strict_lanes
    SELECT DISTINCT sink COLLATE "C", tenant COLLATE "C"
    FROM json_to_recordset($1::text::json) AS entry(sink text, tenant text) ORDER BY 1, 2
    ON CONFLICT (sink, tenant) DO UPDATE SET sink = excluded.sink WHERE false"#;

/// The parameters of the statements that apply the key effects of a settlement.
#[derive(Default)]
pub(super) struct KeyEffects {
    /// Those in which the settlement changes a queue, also through the trigger. One statement locks
    /// them all, in a fixed order.
    pub(super) lanes: HashSet<Lane>,
    pub(super) blocking: Vec<Settled>,
    pub(super) releasing: Vec<Settled>,
    pub(super) exhausting: Vec<Settled>,
}

#[derive(Serialize)]
pub(super) struct Settled {
    #[serde(flatten)]
    lane: Lane,
    hook: i64,
    node: i64,
    key: Option<String>,
    first_at: Option<u64>,
}

impl KeyEffects {
    pub(super) fn of(transitions: &[Transition], encoding: Encoding) -> Self {
        let mut effects = Self::default();
        for transition in transitions {
            let settled = |key| Settled {
                lane: transition.lane(),
                hook: transition.key.hook,
                node: transition.key.node,
                key,
                first_at: transition.tries.first_at,
            };
            match &transition.key_effect {
                KeyEffect::Block(key) => effects.blocking.push(settled(Some(encoding.escape(key)))),
                KeyEffect::Release => effects.releasing.push(settled(None)),
                KeyEffect::Exhaust(key) => {
                    effects.exhausting.push(settled(Some(encoding.escape(key))));
                }
                KeyEffect::None if transition.key.is_head => {}
                KeyEffect::None => continue,
            }
            effects.lanes.insert(transition.lane());
        }
        effects
    }

    pub(super) fn is_empty(&self) -> bool {
        self.blocking.is_empty() && self.releasing.is_empty() && self.exhausting.is_empty()
    }
}

impl Postgres {
    /// Parks the found deliveries that are behind the head of their key, and removes them from `plan`.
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
        let lanes = HashSet::<_>::from_iter(entries.iter().map(|entry| &entry.lane));
        let (strict, others): (Vec<_>, Vec<_>) = entries.iter().partition(|it| it.is_strict);
        // Any settlement that depends on these entries makes them durable with it.
        let [_, _, heads, free] = self
            .transaction(
                Commit::Asynchronous,
                [
                    Query::new(HOLD_NODE, &[&node]),
                    Query::new(LOCK_LANES, &[&json(&lanes)]),
                    Query::new(&queries::ENTER_KEYS, &[&json(&strict), &node, &BLOCKED])
                        .only_if(!strict.is_empty()),
                    Query::new(&queries::PARK_KEYS, &[&json(&others), &node])
                        .only_if(!others.is_empty()),
                ],
            )
            .await?;

        let mut admitted = HashSet::new();
        for row in heads.iter().chain(&free) {
            admitted.insert((row.try_get("hook")?, row.try_get("sink")?));
        }
        plan.drop_parked(&entries, &admitted);
        Ok(())
    }
}
