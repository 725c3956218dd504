//! `/v1/config` and `/v1/tenants/{tenant}/sources`.

use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use serde_json::{Map, Value, json};

use crate::admin::Operator;
use crate::admin::fields::Fields;
use crate::http::error::ApiError;
use crate::reload::{ChangeError, Removal, SourceView};

type Context = State<Arc<Operator>>;

pub(crate) async fn config(State(operator): Context) -> Json<Value> {
    Json(operator.live.file())
}

fn invalid(message: &str) -> ApiError {
    ApiError::bad_request("invalid_source").with_message(message)
}

fn spec(body: &Bytes) -> Result<Map<String, Value>, ApiError> {
    serde_json::from_slice(body).map_err(|_| invalid("expected a JSON object"))
}

impl From<ChangeError> for ApiError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::InvalidTenant => Self::bad_request("invalid_tenant"),
            ChangeError::SourceNotFound => Self::not_found("source_not_found"),
            ChangeError::SourceExists => Self::conflict("source_exists"),
            ChangeError::HasDeliveries(backlog) => Self::conflict("source_has_deliveries")
                .with_backlog(backlog.pending, backlog.in_flight),
            ChangeError::Store(error) => error.into(),
            other => invalid(&other.to_string().replace('\n', "; ")),
        }
    }
}

pub(crate) async fn list(
    State(operator): Context,
    Path(tenant): Path<String>,
) -> Result<Json<Value>, ApiError> {
    let entries = operator.live.sources_of(&tenant).await?;
    Ok(Json(json!({ "tenant": tenant, "entries": entries })))
}

pub(crate) async fn one(
    State(operator): Context,
    Path((tenant, name)): Path<(String, String)>,
) -> Result<Json<SourceView>, ApiError> {
    Ok(Json(operator.live.source(&tenant, &name).await?))
}

pub(crate) async fn create(
    State(operator): Context,
    Path(tenant): Path<String>,
    body: Bytes,
) -> Result<(StatusCode, Json<SourceView>), ApiError> {
    let mut spec = spec(&body)?;
    let name = spec.remove("name").unwrap_or_default();
    let name = name.as_str().unwrap_or_default();
    let source = operator.live.create_source(&tenant, name, spec).await?;
    Ok((StatusCode::CREATED, Json(source)))
}

pub(crate) async fn replace(
    State(operator): Context,
    Path((tenant, name)): Path<(String, String)>,
    body: Bytes,
) -> Result<Json<SourceView>, ApiError> {
    let spec = spec(&body)?;
    Ok(Json(
        operator.live.replace_source(&tenant, &name, spec).await?,
    ))
}

pub(crate) async fn delete(
    State(operator): Context,
    Path((tenant, name)): Path<(String, String)>,
    mut fields: Fields,
) -> Result<StatusCode, ApiError> {
    let removal = match fields.text("deliveries")?.as_deref() {
        Some("dead_letter") => Removal::DeadLetter,
        _ => Removal::IfDrained,
    };
    fields.end()?;
    operator.live.delete_source(&tenant, &name, removal).await?;
    Ok(StatusCode::NO_CONTENT)
}
