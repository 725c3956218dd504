//! Reports what a route change would do to the backlog and to the dead letters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dispatch_api::routes::RouteId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::router::{Change, Router};
use crate::model::{Delivery, Holdings, Outcome, Scope, SinkId, SinkNames as _};
use crate::routing::rules::agreement::Mandate;
use crate::routing::rules::decide::Judge;
use crate::routing::rules::plan::Plan;
use crate::routing::rules::view::{Staged, View};
use crate::routing::table::active::owner;
use crate::routing::table::lookup::{Overlay, Routes as _};
use crate::store_error::Result;

/// The most pending deliveries of one sink that a preview examines, and the most dead letters.
const MAX_EXAMINED: usize = 10_000;

/// Deliveries that a change affects in the same way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct BacklogMove {
    /// Their current sink.
    pub(crate) from: String,
    /// Their new sinks. This is the current sink if it keeps its name and gets other options.
    pub(crate) to: Vec<String>,
    /// The plugin and destination of `from` before the change, without secrets.
    #[serde(default)]
    pub(crate) from_destination: Option<String>,
    /// The same for each of `to`, after the change.
    #[serde(default)]
    pub(crate) to_destinations: Vec<String>,
    pub(crate) outcome: MoveOutcome,
    /// The number of pending deliveries.
    pub(crate) pending: u64,
    /// The number of dead letters that would have this outcome if they were replayed.
    #[serde(default)]
    pub(crate) dead_letters: u64,
    /// Only 10,000 deliveries of the current sink were examined.
    pub(crate) truncated: bool,
}

/// The effect of a change on a pending delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MoveOutcome {
    /// It moves to the new sinks.
    Moved,
    /// No filter of the new sinks selects its hook.
    Filtered,
    /// No sink can receive it, so it is dead-lettered.
    DeadLettered,
}

impl MoveOutcome {
    /// `None` if the delivery stays.
    pub(super) fn of(outcome: &Outcome) -> Option<Self> {
        match outcome {
            Outcome::Stay | Outcome::Wait => None,
            Outcome::Replace { targets, .. } if targets.is_empty() => Some(Self::Filtered),
            Outcome::Replace { .. } => Some(Self::Moved),
            Outcome::DeadLetter(_) => Some(Self::DeadLettered),
        }
    }
}

struct Preview {
    staged: Staged,
    plan: Plan,
    /// The sinks that keep their backlog, and get another name or other options.
    updated: BTreeSet<SinkId>,
}

impl Router<'_> {
    pub(crate) async fn preview(self, change: &Change) -> Result<Vec<BacklogMove>> {
        let mut staged = self.stage(change);
        // The change would get a new revision.
        staged.identity.revision.number = i64::MAX;
        let Some((preview, scopes)) = Preview::new(&self.state.view(), staged) else {
            return Ok(Vec::new());
        };

        let sinks = scopes.iter().map(|scope| scope.sink.clone());
        let holdings = self.db.holdings(sinks.collect()).await?;
        let mut moves = Vec::new();
        for scope in &scopes {
            if let Some(holdings) = holdings.get(&scope.sink)
                && (scope.tenant.is_none() || !scopes.contains(&Scope::sink(&scope.sink)))
            {
                moves.extend(self.moves_from(&preview, scope, *holdings).await?);
            }
        }
        Ok(moves)
    }

    async fn moves_from(
        self,
        preview: &Preview,
        scope: &Scope,
        holdings: Holdings,
    ) -> Result<Vec<BacklogMove>> {
        let (mut moves, mut truncated) = (BTreeMap::new(), false);
        // Reading the dead letters of a sink costs in proportion to those of all sinks.
        let (pending, dead) = (holdings.pending > 0, holdings.dead > 0);
        for is_dead in pending
            .then_some(false)
            .into_iter()
            .chain(dead.then_some(true))
        {
            let (mut cursor, mut examined) = (None, 0);
            while examined == 0 || cursor.is_some() && examined < MAX_EXAMINED {
                let page = match is_dead {
                    true => self.db.dead_before(scope, cursor.as_ref()).await?,
                    false => self.db.pending_before(scope, cursor.as_ref()).await?,
                };
                cursor = page.get(self.db.page_len() - 1).map(Delivery::cursor);
                examined += self.db.page_len();

                let outcomes =
                    self.decide_all(page, |view, decide| preview.with_judge(view, decide));
                for (_, outcome) in outcomes.await? {
                    if let Some(key) = self.describe(preview, &scope.sink, &outcome) {
                        let counts: &mut [u64; 2] = moves.entry(key).or_default();
                        counts[usize::from(is_dead)] += 1;
                    }
                }
            }
            truncated |= cursor.is_some();
        }

        let moves = moves
            .into_iter()
            .map(|((outcome, to), [pending, dead_letters])| BacklogMove {
                from: self.state.label(&scope.sink).to_string(),
                to,
                from_destination: None,
                to_destinations: Vec::new(),
                outcome,
                pending,
                dead_letters,
                truncated,
            });
        Ok(moves.collect())
    }

    /// The outcome with the names of the new sinks, if the change affects the delivery.
    fn describe(
        self,
        preview: &Preview,
        sink: &SinkId,
        outcome: &Outcome,
    ) -> Option<(MoveOutcome, Vec<String>)> {
        let name = |id: &SinkId| {
            let new = preview.plan.names.get(id).map(Arc::clone);
            new.unwrap_or_else(|| self.state.label(id)).to_string()
        };
        match outcome {
            Outcome::Stay if preview.updated.contains(sink) => {
                Some((MoveOutcome::Moved, vec![name(sink)]))
            }
            Outcome::Replace { targets, .. } => {
                let names = targets.iter().map(|target| name(&target.sink));
                Some((MoveOutcome::of(outcome)?, names.collect()))
            }
            _ => Some((MoveOutcome::of(outcome)?, Vec::new())),
        }
    }
}

impl Preview {
    /// With the lanes to examine. `None` if this node would move nothing.
    fn new(view: &View, staged: Staged) -> Option<(Self, BTreeSet<Scope>)> {
        if view.is_by_name() {
            return None;
        }

        let mut wanted = view.with_staged(&staged, |comparison, standing| {
            comparison.wanted(&standing, Mandate::All)
        });
        let ids = BTreeSet::<RouteId>::from_iter(staged.routes.ids());
        wanted.retain(|id, _| ids.contains(id));
        let plan = Plan::new(&view.active, &wanted, 0, i64::MAX);

        let rebuilt = view
            .rebuilt_sinks(&staged)
            .into_iter()
            .flat_map(|name| view.ids(&name));
        let updated = plan.names.keys().cloned().chain(rebuilt);
        let updated = BTreeSet::from_iter(updated.filter(|id| view.active.uses(id) > 0));
        let mut scopes = BTreeSet::from_iter(updated.iter().map(Scope::sink));
        scopes.extend(plan.transfers.iter().map(|transfer| transfer.from.clone()));
        // Dead letters stay with the sinks that earlier changes replaced.
        for id in wanted.keys() {
            let route = view.active.table.get(id);
            let tenant = owner(id, route).map(String::as_str);
            scopes.extend(route.formers.iter().map(|former| Scope {
                sink: former.id.clone(),
                tenant: tenant.map(Arc::from),
            }));
        }

        Some((
            Self {
                staged,
                plan,
                updated,
            },
            scopes,
        ))
    }

    fn with_judge(&self, view: &View, decide: &mut dyn FnMut(Judge<'_>)) {
        decide(Judge {
            routes: &self.plan.after(&view.active),
            own: &Overlay {
                base: &view.own,
                changes: &self.staged.routes,
            },
            ..view.judge()
        });
    }
}
