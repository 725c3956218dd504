//! The change of the active routes that a node would store.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use super::agreement::{Mandate, Presence, Role};
use super::plan::{Plan, Wanted};
use super::standing::{Comparison, Standing};
use super::view::{Staged, View};
use crate::model::{SinkId, Transfer};
use crate::routing::table::active::Active;
use crate::routing::table::legacy::History;
use crate::routing::table::log::Commit;
use crate::routing::table::log::{Author, RouteChanges};
use crate::routing::table::lookup::Routes as _;
use crate::routing::table::route::{Route, State};

pub(crate) struct Proposal {
    pub(crate) commit: Commit,
    pub(crate) in_use: InUse,
    pub(crate) late_transfers: BTreeSet<Transfer>,
}

/// Which of the sinks in a change's transfers some route sends hooks to.
pub(crate) struct InUse {
    pub(crate) before: HashSet<SinkId>,
    pub(crate) after: HashSet<SinkId>,
}

impl Proposal {
    fn new(active: &Active, plan: Plan, staged: &Staged, author: Author) -> Self {
        let sinks = plan
            .transfers
            .iter()
            .flat_map(|transfer| transfer.successor.iter().chain([&transfer.from.sink]));
        let sinks = HashSet::<&SinkId>::from_iter(sinks);
        let uses = plan.routes_to(active);
        let with_uses = |uses: &dyn Fn(&SinkId) -> usize| {
            sinks
                .iter()
                .copied()
                .filter(|id| uses(id) > 0)
                .cloned()
                .collect()
        };
        let in_use = InUse {
            before: with_uses(&|id| active.routes_to(id)),
            after: with_uses(&|id| {
                uses.get(id)
                    .copied()
                    .unwrap_or_else(|| active.routes_to(id))
            }),
        };

        let routes = plan.routes.ids().map(|id| {
            let route = Route::clone(plan.routes.get(&id));
            (id, route)
        });
        Self {
            commit: Commit {
                after: active.epoch,
                revision: staged.identity.revision,
                author,
                routes: routes.collect(),
                names: plan.names.into_iter().collect(),
                transfers: plan.transfers.into_iter().collect(),
                ..Commit::default()
            },
            in_use,
            late_transfers: plan.late_transfers,
        }
    }
}

impl View {
    pub(crate) fn propose(
        &self,
        staged: &Staged,
        presence: &Presence,
        is_shared: bool,
        patience: Duration,
        now: i64,
    ) -> Option<Proposal> {
        let is_idle = staged.routes.ids().next().is_none() && self.standing.differing.is_empty();
        let switch = self.peers.address_switch(presence);
        let mandate = match switch {
            Some(_) => Mandate::All,
            None => self.peers.mandate(presence, self.active.author),
        };

        let mut wanted = match is_idle && staged.identity.role == self.identity.role {
            true => Wanted::new(),
            false => self.with_staged(staged, |comparison, standing| {
                let wanted = comparison.wanted(&standing, mandate);
                match &switch {
                    Some(switch) => comparison.without_changes_to(&switch.in_use, wanted),
                    None => wanted,
                }
            }),
        };
        wanted.retain(|id, _| !self.awaits_route(id, staged, patience));

        let takes_over = is_idle && !self.peers.has_voter();
        let author = match staged.identity.role {
            Role::Serve
                if mandate == Mandate::All || presence.is_active && mandate != Mandate::None =>
            {
                Author::Serve
            }
            Role::Embedder if takes_over => Author::Embedder,
            _ => self.active.author,
        };
        if wanted.is_empty() && author == self.active.author {
            return None;
        }

        let mut plan = Plan::new(&self.active, &wanted, staged.identity.revision.number, now);
        // The admin API can give a tenant of a canary its sinks through a node that is active.
        let has_canary = !presence.is_active || self.peers.presences().any(|peer| !peer.is_active);
        if is_shared && has_canary {
            plan.add_trial_transfers(&self.active);
        }
        Some(Proposal::new(&self.active, plan, staged, author))
    }

    /// The first active routes continue the history that older versions recorded, if any.
    pub(crate) fn propose_first(
        &self,
        staged: &Staged,
        history: History,
        patience: Duration,
        now: i64,
    ) -> Proposal {
        let history = history.into_routes(&staged.over(&self.own));
        let (routes, names) = (history.routes.clone(), history.names.clone());
        let mut active = Active::default();
        active.apply(RouteChanges {
            epoch: self.active.epoch,
            ..history
        });

        let role = staged.identity.role;
        let is_guest = role != Role::Serve && active.author == Author::Serve;
        let mut wanted = self.with_staged(
            staged,
            |Comparison { own, .. }, Standing { differing, .. }| {
                let ids = differing.into_iter().chain(active.table.ids());
                let routes = ids.map(|id| (Arc::clone(own.get(&id)), id));
                let routes = routes.filter(|(own, id)| {
                    own.state != State::Suspended && (own.exists() || active.table.get(id).exists())
                });
                Wanted::from_iter(routes.map(|(own, id)| (id, own)))
            },
        );
        wanted.retain(|id, _| !self.awaits_route(id, staged, patience));
        if is_guest {
            // It only adds the filters of the routes that it has in common with `serve`.
            wanted.retain(|id, own| {
                let (own, stored) = (own.sinks(), active.table.get(id).sinks());
                own.len() == stored.len()
                    && own
                        .iter()
                        .zip(stored)
                        .all(|(own, stored)| own.is_same_sink(stored))
            });
        }

        let author = if is_guest || role == Role::Serve {
            Author::Serve
        } else {
            Author::Embedder
        };

        let plan = Plan::new(&active, &wanted, staged.identity.revision.number, now);
        let kept_names = Vec::from_iter(
            names
                .into_iter()
                .filter(|(id, _)| !plan.names.contains_key(id)),
        );
        let mut proposal = Proposal::new(&active, plan, staged, author);
        proposal.commit.names.extend(kept_names);
        proposal.commit.routes.extend(
            routes
                .into_iter()
                .filter(|(id, _)| !wanted.contains_key(id)),
        );
        proposal
    }

    /// The names of the node's sinks that a change builds again with other options.
    pub(crate) fn rebuilt_sinks(&self, staged: &Staged) -> BTreeSet<Arc<str>> {
        let mut rebuilt = BTreeSet::new();
        for id in staged.routes.ids() {
            let old = self.own.get(&id);
            for new in staged.routes.get(&id).sinks() {
                let same = old
                    .sinks()
                    .iter()
                    .find(|old| old.name == new.name || old.has_destination_of(new));
                if same.is_some_and(|old| old.instance != new.instance) {
                    rebuilt.insert(Arc::clone(&new.name));
                }
            }
        }
        rebuilt
    }
}
