//! Keeps stored deliveries on their routes while those change. `docs/routing.md` has the design.
//!
//! The store holds the *active* routes, in which every sink has an id. Each node also has routes of
//! its *own*, which it stores once all nodes agree. Each folder depends only on those before it:
//!
//! - `table` represents routes and their history.
//! - `rules` makes every decision, without I/O or locks.
//! - `node` has the [`Router`], which applies the rules to a [`RouteStore`] from within the
//!   dispatcher's claims.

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
pub(crate) use self::table::active::Active;
pub(crate) use self::table::legacy::History;
pub(crate) use self::table::log::{Author, Commit, Epoch, RouteChanges};
pub(crate) use self::table::route::{Addresses, Route};
#[cfg(any(test, feature = "postgres"))]
pub(crate) use self::{node::Written, rules::admission::Precedence};
