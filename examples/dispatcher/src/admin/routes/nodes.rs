//! `/v1/nodes`.

use axum::Json;

use super::{ApiResult, Context};
use crate::admin::types::{Node, Nodes};
use crate::routing::Peer;

/// List the nodes of the store
#[utoipa::path(get, path = "/v1/nodes", tag = "status", responses(
    (status = 200, description = "The nodes that have not gone, oldest first.", body = Nodes),
))]
pub(super) async fn list_nodes(operator: Context) -> ApiResult<Json<Nodes>> {
    let mut nodes = operator.store.router().rollout().await?.nodes;
    nodes.sort_by_key(|node| node.id);
    let nodes = nodes.into_iter().map(describe).collect();
    Ok(Json(Nodes { nodes }))
}

fn describe(node: Peer) -> Node {
    let presence = node.presence;
    Node {
        id: node.id.to_string(),
        process: Some(presence.process),
        version: Some(presence.program),
        started_at: node.started_at,
        seen_at: node.seen_at,
        is_active: presence.is_active && presence.abstentions.is_empty(),
        file: Some(format!("{:08x}", presence.version.exact >> 32)),
        has_vote: presence.has_vote,
        failing_sinks: presence.failing.iter().map(ToString::to_string).collect(),
    }
}
