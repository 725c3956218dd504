//! The decisions of routing, without I/O or locks. All of them start from a node's `view`.
//!
//! - `plan` turns new routes into a change of the active ones, and `proposal` decides whether the
//!   node stores it.
//! - `admission` decides whether a new hook can be routed yet, and `place` chooses its lanes.
//! - `decide` finds where a stored delivery belongs.
//! - `again` decides where replays and resends go, and `directed` which hooks a named sink takes.
//! - `standing` and `agreement` decide which version becomes active.
//! - `mover` schedules the transfers of backlogs, and `held` finds what a pause keeps from them.

pub(super) mod admission;
pub(super) mod again;
pub(super) mod agreement;
pub(super) mod decide;
mod directed;
mod held;
pub(super) mod mover;
pub(super) mod place;
pub(super) mod plan;
pub(super) mod proposal;
pub(super) mod standing;
pub(super) mod view;
