//! The running configuration, and the errors of changing it.

use axum::Json;
use serde_json::Value;

use super::{ApiResult, Caller, Context};
use crate::admin::extract::JsonBody;
use crate::admin::types::{ErrorBody, Explanation, Identity, List, Plugin, Sample};
use crate::http::error::ApiError;
use crate::reload::{ChangeError, Missing, Subject};

/// Get the configuration file
#[utoipa::path(get, path = "/v1/config", tag = "config", responses(
    (status = 200, description = "The file, with secrets redacted.", body = Object),
))]
pub(super) async fn get_config(operator: Context) -> Json<Value> {
    Json(operator.live.file())
}

/// Get the rights of the caller's token
#[utoipa::path(get, path = "/v1/whoami", tag = "config", responses(
    (status = 200, description = "The effective scopes and tenants.", body = Identity),
))]
pub(super) async fn whoami(operator: Context, caller: Caller) -> Json<Identity> {
    let scopes = caller.scopes().iter();
    Json(Identity {
        scopes: scopes.map(|scope| scope.name().to_owned()).collect(),
        tenants: caller.tenants().cloned().map(Vec::from_iter),
        at: operator.now(),
    })
}

/// List the linked sink plugins
#[utoipa::path(get, path = "/v1/plugins", tag = "config", responses(
    (status = 200, description = "Each plugin with the schema of its options.", body = List<Plugin>),
))]
pub(super) async fn list_plugins(operator: Context) -> Json<List<Plugin>> {
    let plugins = operator.live.registry().plugins().map(|plugin| Plugin {
        kind: plugin.kind.to_owned(),
        summary: plugin.summary.to_owned(),
        options: (plugin.schema)(),
    });
    Json(List {
        entries: plugins.collect(),
    })
}

/// Show which sinks a sample hook would reach
///
/// The sample is not verified, stored or delivered.
#[utoipa::path(post, path = "/v1/explain", tag = "config", request_body = Sample, responses(
    (status = 200, description = "Each sink of the route.", body = Explanation),
    (status = 404, description = "`source_not_found` or `tenant_not_found`.", body = ErrorBody),
))]
pub(super) async fn explain(
    operator: Context,
    JsonBody(sample): JsonBody<Sample>,
) -> ApiResult<Json<Explanation>> {
    Ok(Json(operator.live.explain(&sample)?))
}

impl From<ChangeError> for ApiError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::InvalidTenant => Self::bad_request("invalid_tenant"),
            ChangeError::Invalid(problems) => {
                let field = problems.iter().next().map(|problem| &*problem.path);
                let lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
                Self::field(field.unwrap_or_default(), &lines.join("; "))
            }
            ChangeError::NotFound(missing) => missing.into(),
            ChangeError::SourceExists => Self::conflict("source_exists"),
            ChangeError::DefinedInFile => Self::conflict("tenant_read_only")
                .with_message("the configuration file defines this tenant; change it there"),
            ChangeError::Deleted(name) => {
                Self::conflict("tenant_deleted").with_message(name.to_string())
            }
            ChangeError::Gone(name) => {
                Self::not_found("tenant_deleted").with_message(name.to_string())
            }
            ChangeError::Removed(name) => {
                Self::conflict("tenant_removed").with_message(name.to_string())
            }
            ChangeError::HasDeliveries(backlog) => Self::conflict("source_has_deliveries")
                .with_backlog(backlog.pending, backlog.in_flight),
            ChangeError::Store(error) => error.into(),
            ChangeError::ClaimCheck(error) => {
                tracing::warn!(%error, "cannot erase a tenant's bodies");
                Self::unavailable("store_unavailable")
                    .with_message("the claim-check store failed; repeat the request")
            }
        }
    }
}

impl From<Missing> for ApiError {
    fn from(missing: Missing) -> Self {
        let code = match missing.subject {
            Subject::Hook => "hook_not_found",
            Subject::Replay => "replay_not_found",
            Subject::Request => "request_not_found",
            Subject::Sink => "sink_not_found",
            Subject::Source => "source_not_found",
            Subject::Tenant => "tenant_not_found",
        };
        Self::not_found(code).with_message(missing.to_string())
    }
}
