//! Keeps stored deliveries on their routes while those change.
//!
//! The store holds the *active* routes, in which every sink has an id. Each node also has routes of
//! its *own*, which it stores once all nodes agree. Each folder depends only on those before it:
//!
//! - `table` represents routes and their history.
//! - `rules` makes every decision, without I/O or locks.
//! - `node` has the [`Router`], which applies the rules to a [`RouteStore`] from within the
//!   dispatcher's claims.
//!
//! The same rules apply to API calls, reloads and restarts. They are documented beside their code:
//! sink ids in `rules/plan.rs`, the destination of a backlog in `rules/decide.rs`, the steps of a
//! move in `rules/mover.rs`, new hooks in `rules/admission.rs`, and rollouts in `rules/mod.rs`.
//!
//! # Terms
//!
//! - A *lane* is the deliveries of one tenant at one sink.
//! - An *epoch* numbers one change of the active routes.
//! - A *transfer* is the stored task of moving a backlog away from a sink.
//! - The *ledger* records each delivery that a route change has moved or filtered out. The API
//!   shows it as a hook's `reroutes`.
//! - A *canary* is a node whose configuration file has routes that are not active yet.
//!
//! # Guarantees
//!
//! - A hook that is sent or enqueued after a change has taken effect follows that change, whichever
//!   node receives it.
//! - Renaming a sink moves nothing and changes no order.
//! - A backlog follows a swap, and reaches another destination only through the new sink's filter.
//! - No delivery disappears. A delivery that is moved or filtered out enters the ledger and can be
//!   replayed, and one that loses its route becomes a dead letter.
//! - A sink that keeps order receives a moved backlog before newer hooks, even during a rollout,
//!   unless that backlog is paused. If the sink was already on the route, the hooks that it had
//!   before the change can keep their position.
//! - A tenant never inherits the hooks of a deleted tenant with the same name.
//! - A hook is stored only while the store has the source that verified it.
//! - A configuration file moves or dead-letters nothing until every node has loaded it. After a
//!   rollback, each pending hook is where the active routes would have put it.
//!
//! # Tests
//!
//! `simulation` runs several nodes without SQL, and `store/postgres/tests/admission.rs` tests the
//! SQL behind the same rules. `store/contract/swaps.rs` swaps a tenant on real stores.
//! `tests/it/routing/` compares one real node with an independent model.

mod node;
mod rules;
#[cfg(test)]
mod simulation;
mod table;

pub(crate) use self::node::AllFiltered;
pub(crate) use self::node::{
    BacklogMove, Change, File, Gate, MoveOutcome, PAGE, Reference, RenameCache, Renames, Rerouted,
    Rollout, RouteRecords, RouteStore, Router, RouterState, reused_names,
};
pub(crate) use self::rules::again::{ReplayAction, Unroutable};
pub(crate) use self::rules::agreement::{Peer, Peers, Presence, Role};
pub(crate) use self::rules::decide::unreadable;
pub(crate) use self::table::active::Active;
pub(crate) use self::table::legacy::History;
pub(crate) use self::table::log::{Author, Commit, Epoch, RouteChanges};
pub(crate) use self::table::route::{Addresses, Route};
#[cfg(any(test, feature = "postgres"))]
pub(crate) use self::{node::Written, rules::admission::Precedence};
