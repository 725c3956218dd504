//! The nodes that share a store.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The live nodes. SQLite has exactly one.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Nodes {
    pub(crate) nodes: Vec<Node>,
}

/// A process that uses the store.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Node {
    pub(crate) id: String,
    /// Its host and process id, as `HOST:PID`.
    #[serde(default)]
    pub(crate) process: Option<String>,
    /// The version of its program.
    pub(crate) version: Option<String>,
    pub(crate) started_at: i64,
    /// The time of its last heartbeat.
    pub(crate) seen_at: i64,
    /// Whether its configuration file has the active routes, and the active addresses of ordered sinks.
    pub(crate) is_active: bool,
    /// A short digest of the routes and destinations in its configuration file, if it is known.
    pub(crate) file: Option<String>,
    /// Whether its file counts when the nodes agree on the active routes. False for embedders.
    pub(crate) has_vote: bool,
    /// The sinks that fail on this node.
    pub(crate) failing_sinks: Vec<String>,
}
