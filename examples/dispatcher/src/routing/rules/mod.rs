//! The decisions of routing, without I/O or locks. All of them start from a node's `view`.
//!
//! - `plan` turns new routes into a change of the active ones, and `proposal` decides whether the
//!   node stores it.
//! - `admission` decides whether a new hook can be routed yet, and `place` chooses its lanes.
//! - `decide` finds where a stored delivery belongs, and `absence` how long it waits for its tenant.
//! - `again` decides where replays and resends go, and `directed` which hooks a named sink takes.
//! - `standing` and `agreement` decide which version becomes active.
//! - `mover` schedules the transfers of backlogs, and `held` finds what a pause keeps from them.
//!
//! # Rollouts
//!
//! The store holds one *active* version of the configuration file's routes: its sources, tenants,
//! sink names and filters. These rules apply while the nodes have different files:
//!
//! - **Agreement.** Another version becomes active when every live `serve` node has loaded it.
//!   There is no timeout.
//! - **Options.** Nodes agree if they differ only in a sink's options. If that sink keeps no order,
//!   each node sends pending hooks to its own destination. To try a destination without giving it
//!   the backlog, the operator must also rename the sink.
//! - **One switch.** If the sink keeps order, only the nodes that have its active address (the
//!   queue, topic or URL) send to it. The address changes when none of those nodes is left. The
//!   nodes may still differ in the server that they connect to.
//! - **Canary.** An inactive version can only add deliveries, as `place` describes. Swaps and
//!   narrower filters take effect when the version becomes active. A node responds with 404 for a
//!   source or tenant that its own file lacks.
//! - **New routes.** If the active version lacks a source or tenant, the nodes that have it route
//!   and deliver its hooks. Their trial lanes follow a swap or a corrected file, and an ordered
//!   sink receives the backlog first.
//! - **Abstention.** A node that cannot send a delivery leaves it to the nodes that can. Strict
//!   order is preserved.
//! - **Rollback.** When the last node of an inactive version leaves, the deliveries in its trial
//!   lanes are routed by the active version. If a new tenant's hooks are at a sink of their source,
//!   they stay there and follow that sink's swaps. The other hooks of a new route wait five minutes
//!   for a node that has the route, so that a canary can restart. They are then dead-lettered.
//!   Hooks for a tenant's own sink wait in the same way, whichever program stored them.
//! - **Absence.** A node has left when it has shut down, or when its lease has expired while the
//!   database was reachable. A node that has just started needs 15 seconds to establish that
//!   another has left. Until then it routes no enqueued hook whose sinks depend on the result.

mod absence;
pub(super) mod admission;
pub(super) mod again;
pub(super) mod agreement;
pub(super) mod decide;
mod directed;
mod held;
mod missed;
pub(super) mod mover;
pub(super) mod place;
pub(super) mod plan;
pub(super) mod proposal;
pub(super) mod standing;
pub(super) mod view;
