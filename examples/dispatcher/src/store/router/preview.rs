//! Reports what a route change would do to the backlog.

use std::collections::{BTreeMap, BTreeSet};

use dispatch_api::routes::RoutePlan;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::operations::{PAGE, Routing};
use super::{page, scope_of};
use crate::store::lanes::Scope;
use crate::store::model::{Result, Transition};

/// The most deliveries of one sink that a preview examines.
const MAX_EXAMINED: usize = 10_000;

/// Pending deliveries that a change affects in the same way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct BacklogMove {
    /// Their current sink.
    pub(crate) from: String,
    /// Their new sinks. This is the current sink if it keeps its name and gets other options.
    pub(crate) to: Vec<String>,
    pub(crate) outcome: MoveOutcome,
    /// The number of pending deliveries.
    pub(crate) pending: u64,
    /// The number of dead letters that a replay would then treat in the same way.
    #[serde(default)]
    pub(crate) dead_letters: u64,
    /// Only 10,000 deliveries of the current sink were examined.
    pub(crate) truncated: bool,
}

/// What becomes of a pending delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MoveOutcome {
    /// It goes to the new sinks.
    Moved,
    /// No filter of the new sinks selects its hook.
    Filtered,
    /// No sink takes it.
    DeadLettered,
}

impl MoveOutcome {
    pub(super) fn of(transition: &Transition) -> Self {
        match (transition.moved_to.is_empty(), transition.is_replaced) {
            (false, _) => Self::Moved,
            (true, true) => Self::Filtered,
            (true, false) => Self::DeadLettered,
        }
    }
}

pub(super) async fn moves(db: &dyn Routing, plan: &RoutePlan) -> Result<Vec<BacklogMove>> {
    let mut scopes: BTreeSet<_> = plan.rebuilt.iter().map(Scope::sink).collect();
    for update in &plan.updates {
        scopes.extend(update.transfers.iter().map(scope_of));
    }
    let mut moves = Vec::new();
    for scope in &scopes {
        if scope.tenant.is_none() || !scopes.contains(&Scope::sink(&scope.sink)) {
            moves.extend(moves_from(db, plan, scope).await?);
        }
    }
    Ok(moves)
}

async fn moves_from(db: &dyn Routing, plan: &RoutePlan, scope: &Scope) -> Result<Vec<BacklogMove>> {
    let mut counts = BTreeMap::<_, usize>::new();
    let (mut cursor, mut examined) = (None, 0);
    while examined < MAX_EXAMINED {
        let mut deliveries = db.pending_before(scope, cursor.as_ref()).await?;
        examined += deliveries.len();
        for change in page::reroute(db, &plan.routes, &scope.sink, &deliveries).await? {
            *counts
                .entry((MoveOutcome::of(&change), change.moved_to))
                .or_default() += 1;
        }
        if deliveries.len() < PAGE {
            break;
        }
        cursor = deliveries.pop();
    }
    let staying = examined - counts.values().sum::<usize>();
    if let Some(rebuilt) = plan
        .rebuilt
        .get(&scope.sink)
        .filter(|_| staying > 0)
        .cloned()
    {
        counts.insert((MoveOutcome::Moved, vec![rebuilt]), staying);
    }
    let moves = counts
        .into_iter()
        .map(|((outcome, to), pending)| BacklogMove {
            from: scope.sink.to_string(),
            to: to.iter().map(ToString::to_string).collect(),
            outcome,
            pending: pending as u64,
            dead_letters: 0,
            truncated: examined >= MAX_EXAMINED,
        });
    Ok(moves.collect())
}
