//! Rejects a write whose query has a parameter that its route does not know.
//!
//! An ignored `dry_run` or `tenant` would make a request change more than the caller intended. The
//! known names come from the route's OpenAPI description, so a new route accepts none by default.

use std::collections::HashMap;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use utoipa::openapi::RefOr;
use utoipa::openapi::path::{ParameterIn, Paths};

use super::ApiResult;
use crate::admin::extract::Parameters as _;
use crate::admin::openapi;
use crate::admin::types::{
    AbandonOptions, DeliveryFilter, RangeFilter, ReplayOptions, ReplayToOptions, Resend,
};
use crate::http::error::ApiError;

/// The query parameters of one route.
#[derive(Clone)]
pub(super) struct Known(Arc<[String]>);

impl Known {
    pub(super) fn of(paths: &mut Paths) -> Self {
        let mut names = Vec::new();
        for operation in openapi::operations(paths) {
            for declared in operation.parameters.iter().flatten() {
                if let RefOr::T(declared) = declared
                    && declared.parameter_in == ParameterIn::Query
                {
                    names.push(declared.name.clone());
                }
            }
            names.extend(body_fields_in_query(operation.operation_id.as_deref()));
        }
        names.sort();
        names.dedup();
        Self(names.into())
    }

    fn check(&self, query: &str) -> ApiResult<()> {
        let mut values = HashMap::new();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            // Responses call it `tenant_id`.
            let canonical = if name == "tenant_id" { "tenant" } else { &name };
            if !self.0.iter().any(|known| known == canonical) {
                let message = match self.0.is_empty() {
                    true => "no such field; this route has no query parameters".to_owned(),
                    false => format!("no such field; expected {}", self.0.join(", ")),
                };
                return Err(ApiError::field(&name, &message));
            }
            if *values.entry(name.clone()).or_insert_with(|| value.clone()) != value {
                return Err(ApiError::field(&name, "given twice with different values"));
            }
        }
        Ok(())
    }
}

/// The fields that an operation documents in its body, and also reads from the query.
fn body_fields_in_query(operation: Option<&str>) -> Vec<String> {
    match operation {
        Some("resend_hook") => Resend::names(),
        Some("abandon_deliveries") => [DeliveryFilter::names(), AbandonOptions::names()].concat(),
        Some("create_replay" | "preview_replay") => [
            DeliveryFilter::names(),
            RangeFilter::names(),
            ReplayOptions::names(),
            ReplayToOptions::names(),
        ]
        .concat(),
        _ => Vec::new(),
    }
}

pub(super) async fn reject_unknown(
    State(known): State<Known>,
    request: Request,
    next: Next,
) -> ApiResult<Response> {
    if !request.method().is_safe() {
        known.check(request.uri().query().unwrap_or_default())?;
    }
    Ok(next.run(request).await)
}
