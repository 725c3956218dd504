//! `/v1/config` and `/v1/tenants/{tenant}/sources`: sources that are made while the host runs.

use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use dispatch_api::plugin::Problems;
use serde_json::{Map, Value, json};

use crate::admin::Operator;
use crate::admin::fields::Fields;
use crate::config::redact_source;
use crate::http::error::ApiError;
use crate::ingest::is_tenant;
use crate::reload::Refused;
use crate::store::MadeSource;
use crate::store::model::Backlog;

type Asked = State<Arc<Operator>>;

pub(crate) async fn config(State(operator): Asked) -> Json<Value> {
    let mut file = operator.live.shown.load().file.clone();
    if let Some(address) = operator.live.capture.get() {
        file["http"]["port"] = address.port().into();
    }
    Json(file)
}

/// What is wrong with a specification, as clients show it.
fn invalid(message: &str) -> ApiError {
    ApiError::bad_request("invalid_source").with_message(message)
}

/// The source of a URL, with this specification.
fn source(tenant: &str, name: &str, mut spec: Map<String, Value>) -> Result<MadeSource, ApiError> {
    if !is_tenant(tenant) {
        return Err(ApiError::new(StatusCode::BAD_REQUEST, "invalid_tenant"));
    }
    if !is_tenant(name) {
        return Err(invalid(
            "name: expected 1 to 64 letters, digits, `_` or `-`",
        ));
    }
    // The URL decides.
    for key in ["tenant", "name", "source_id", "ingest_path"] {
        spec.remove(key);
    }
    let (tenant, name) = (tenant.to_owned(), name.to_owned());
    Ok(MadeSource { tenant, name, spec })
}

fn spec(body: &Bytes) -> Result<Map<String, Value>, ApiError> {
    serde_json::from_slice(body).map_err(|_| invalid("expected a JSON object"))
}

/// Goes on though the caller hangs up: else a source could be kept, and not in use.
async fn to_the_end<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    match tokio::spawn(work).await {
        Ok(done) => done,
        Err(panic) => std::panic::resume_unwind(panic.into_panic()),
    }
}

impl Operator {
    fn refusal(&self, source: &MadeSource, refused: Refused) -> ApiError {
        match refused {
            Refused::Exists => ApiError::new(StatusCode::CONFLICT, "source_exists"),
            Refused::NotFound => ApiError::not_found("source_not_found"),
            Refused::Store(error) => error.into(),
            Refused::Invalid(problems) => invalid(&told(source, &problems)),
        }
    }

    /// The source as people may see it.
    fn show(&self, source: MadeSource) -> Value {
        let (id, mut shown) = (source.id(), source.spec);
        redact_source(&mut shown, &self.live.registry);
        let defaults = [
            ("trust_url_tenant", json!(false)),
            ("verify", json!({ "type": "none" })),
            ("on_verify_failure", json!("reject")),
        ];
        for (key, value) in defaults {
            shown.entry(key).or_insert(value);
        }
        shown.insert("tenant".to_owned(), source.tenant.into());
        shown.insert("name".to_owned(), source.name.into());
        let path = format!("{}/{id}", self.live.prefix);
        shown.insert("ingest_path".to_owned(), path.into());
        shown.insert("source_id".to_owned(), id.into());
        shown.into()
    }

    async fn find(&self, tenant: &str, name: &str) -> Result<MadeSource, ApiError> {
        let mut made = self.store.backend().sources().await?.into_iter();
        let source = made.find(|source| source.tenant == tenant && source.name == name);
        source.ok_or_else(|| ApiError::not_found("source_not_found"))
    }
}

/// The problems in the words of the specification: its sinks stand in it.
fn told(source: &MadeSource, problems: &Problems) -> String {
    let id = source.id();
    let (sinks, sources) = (format!("sinks.{id}."), format!("sources.{id}."));
    let lines = problems.iter().map(|problem| {
        let line = problem.to_string();
        match (line.strip_prefix(&sinks), line.strip_prefix(&sources)) {
            (Some(line), _) => format!("sinks.{line}"),
            (None, Some(line)) => line.to_owned(),
            (None, None) => line,
        }
    });
    lines.collect::<Vec<_>>().join("; ")
}

pub(crate) async fn list(
    State(operator): Asked,
    Path(tenant): Path<String>,
) -> Result<Json<Value>, ApiError> {
    source(&tenant, "any", Map::new())?;
    let made = operator.store.backend().sources().await?.into_iter();
    let entries = made.filter(|source| source.tenant == tenant);
    let entries: Vec<Value> = entries.map(|source| operator.show(source)).collect();
    Ok(Json(json!({ "tenant": tenant, "entries": entries })))
}

pub(crate) async fn one(
    State(operator): Asked,
    Path((tenant, name)): Path<(String, String)>,
) -> Result<Json<Value>, ApiError> {
    let source = operator.find(&tenant, &name).await?;
    Ok(Json(operator.show(source)))
}

async fn put(
    operator: Arc<Operator>,
    source: MadeSource,
    is_new: bool,
) -> Result<Json<Value>, ApiError> {
    let (asked, wanted) = (Arc::clone(&operator), source.clone());
    let putting = async move { asked.live.put(wanted, is_new).await };
    let result = to_the_end(putting).await;
    result.map_err(|refused| operator.refusal(&source, refused))?;
    tracing::info!(source = source.id(), is_new, "an operator's source");
    Ok(Json(operator.show(source)))
}

pub(crate) async fn create(
    State(operator): Asked,
    Path(tenant): Path<String>,
    body: Bytes,
) -> Result<(StatusCode, Json<Value>), ApiError> {
    let spec = spec(&body)?;
    let name = spec
        .get("name")
        .and_then(Value::as_str)
        .unwrap_or_default()
        .to_owned();
    let source = source(&tenant, &name, spec)?;
    Ok((StatusCode::CREATED, put(operator, source, true).await?))
}

pub(crate) async fn replace(
    State(operator): Asked,
    Path((tenant, name)): Path<(String, String)>,
    body: Bytes,
) -> Result<Json<Value>, ApiError> {
    let source = source(&tenant, &name, spec(&body)?)?;
    put(operator, source, false).await
}

pub(crate) async fn delete(
    State(operator): Asked,
    Path((tenant, name)): Path<(String, String)>,
    mut fields: Fields,
) -> Result<StatusCode, ApiError> {
    let deliveries = fields.text("deliveries")?;
    fields.end()?;
    let source = operator.find(&tenant, &name).await?;
    let Backlog { pending, in_flight } = operator.store.backend().backlog_of(&source.id()).await?;
    if pending > 0 && deliveries.as_deref() != Some("dead_letter") {
        return Err(ApiError::conflict("source_has_deliveries").with_backlog(pending, in_flight));
    }
    let (asked, wanted) = (Arc::clone(&operator), source.clone());
    let result = to_the_end(async move { asked.live.delete(&wanted).await }).await;
    result.map_err(|refused| operator.refusal(&source, refused))?;
    tracing::info!(source = source.id(), "an operator deletes a source");
    Ok(StatusCode::NO_CONTENT)
}
