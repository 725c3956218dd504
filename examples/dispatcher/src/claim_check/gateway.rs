//! `GET /v1/claims/{tenant}/{claim id}`: consumers get the bodies that were too large for their message.
//!
//! The name of a deleted tenant can be reused, so the bodies under one name may belong to several
//! tenants. A [`Life`] is the part of that history which the caller may read: the current tenant's
//! for a token that is limited to tenants, and all of it for any other caller.

use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use axum::Router;
use axum::extract::{Path, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use dispatch_api::claim::{ClaimCheck as _, ClaimError, ClaimId, ClaimRef, redeem};
use host_common::__private::last_claim_id;
use host_common::claim_check::{ObjectClaimCheck, path};
use host_common::listen;
use metrics::counter;

use super::{ClaimSettings, gc};
use crate::http::auth::{Access, Caller, guard};
use crate::http::error::{ApiError, json_text_response};
use crate::http::grant::{Rule, Scope};
use crate::model::Life;
use crate::store::Store;

#[derive(Debug)]
struct Gateway {
    bodies: Arc<ObjectClaimCheck>,
    store: Store,
}

/// Serves bodies and deletes expired ones until the process ends. Returns the bound address.
///
/// # Errors
///
/// Fails if `claims.address` cannot be bound.
pub(crate) async fn serve(
    claims: ClaimSettings,
    access: Arc<ArcSwap<Access>>,
    store: Store,
) -> Result<SocketAddr, String> {
    claims.bodies.set_index(store.clone());
    let gateway = Arc::new(Gateway {
        bodies: Arc::clone(&claims.bodies),
        store: store.clone(),
    });

    let health = async || json_text_response(StatusCode::OK, r#"{"status":"ok"}"#.to_owned());
    let unknown = async || ApiError::not_found("not_found");
    let router = Router::new()
        .route("/v1/claims/{tenant}/{claim_id}", get(get_body))
        .layer(from_fn_with_state(access, guard))
        .route("/health", get(health))
        .fallback(unknown)
        .method_not_allowed_fallback(unknown)
        .with_state(gateway);

    let address = listen(claims.address, router).await?;
    tokio::spawn(async move {
        gc::check_location(&claims.bodies, &store).await;
        gc::run(&claims, &store).await;
    });
    Ok(address)
}

/// Authorizes a request for a body, responds to it and counts the response.
async fn get_body(
    State(gateway): State<Arc<Gateway>>,
    caller: Caller,
    method: Method,
    Path((tenant, claim_id)): Path<(String, String)>,
) -> Response {
    let body = async {
        caller.check(Rule::PerTenant(&[Scope::ClaimsRead]))?;
        caller.check_tenant(&tenant)?;

        let router = gateway.store.router();
        if caller.tenants().is_some() {
            // Another node may just have given the name to a new tenant.
            router.refresh_if_changed().await?;
        }
        let readable_history = caller.view(Some(&tenant), &**router.state);
        gateway.body(&tenant, &claim_id, readable_history).await
    };
    let response = body.await.into_response();

    let labels = [
        ("method", method.to_string()),
        ("status", response.status().as_u16().to_string()),
    ];
    counter!("ankusa_claim_check_gateway_requests_total", &labels).increment(1);
    response
}

impl Gateway {
    /// Fetches a body, and verifies its digest if the index has one. A body that the caller may
    /// not read gets the same 404 as a missing one.
    async fn body(
        &self,
        tenant: &str,
        claim_id: &str,
        readable_history: Option<Life>,
    ) -> Result<impl IntoResponse, ApiError> {
        let bad_request = |code| ApiError::new(StatusCode::BAD_REQUEST, code);
        // A placeholder id validates the tenant alone, so that the error names the invalid part.
        let placeholder = ClaimRef::new(tenant, ClaimId::new(0, 0, 0));
        placeholder.map_err(|_| bad_request("invalid_tenant"))?;
        let claim = format!("urn:ankusa:claim:v1:{tenant}:{claim_id}").parse();
        let claim: ClaimRef = claim.map_err(|_| bad_request("invalid_id"))?;

        if !self.is_visible(&claim, readable_history).await? {
            return Err(ApiError::not_found("not_found"));
        }

        // The index has no digest for a body that was checked in through another store.
        let sha256 = self.store.backend().digest_of_body(&path(&claim)).await?;
        let body = match &sha256 {
            Some(sha256) => redeem(&*self.bodies, &claim, sha256).await,
            None => self.bodies.fetch(&claim).await,
        };
        let body = body.map_err(|error| match error {
            ClaimError::NotFound => ApiError::not_found("not_found"),
            ClaimError::Integrity => ApiError::new(StatusCode::BAD_GATEWAY, "integrity_mismatch"),
            error => {
                tracing::warn!(%error, "cannot read a body from the claim-check store");
                ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "store_unavailable")
            }
        })?;

        let headers = [
            (header::CONTENT_TYPE, "application/octet-stream"),
            (
                header::CACHE_CONTROL,
                "private, max-age=31536000, immutable",
            ),
        ];
        let sha256 = sha256.map(|sha256| [("x-ankusa-sha256", sha256)]);
        Ok((headers, sha256, body))
    }

    /// Whether a caller limited to `readable_history` may read the body. `None` permits nothing.
    ///
    /// The consumers of a deleted tenant can still fetch its bodies, until its name is reused.
    async fn is_visible(
        &self,
        claim: &ClaimRef,
        readable_history: Option<Life>,
    ) -> Result<bool, ApiError> {
        // A `Life` without a start covers every body under the name.
        let Some((readable_history, began_after)) =
            readable_history.and_then(|it| Some((it, it.began_after()?)))
        else {
            return Ok(readable_history.is_some());
        };

        let is_own = match self.store.backend().hook_of_body(&path(claim)).await? {
            Some(number) => readable_history.has_hook(number),
            // The hook is not in the store, but claim ids sort by the time of its arrival.
            None => claim.id().as_str() > last_claim_id(began_after).as_str(),
        };
        Ok(is_own || self.store.router().state.is_vacant(claim.tenant()))
    }
}

#[cfg(test)]
mod tests {
    use dispatch_api::Envelope;
    use dispatch_api::plugin::HostServices;

    use super::*;

    #[tokio::test]
    async fn what_is_no_claim_is_missing_or_is_damaged_has_an_answer_of_its_own() {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("file://{}", folder.path().display());
        let services = HostServices::new();
        let gateway = Gateway {
            bodies: Arc::new(ObjectClaimCheck::at_url(&url).unwrap()),
            store: Store::Sqlite(
                crate::store::Sqlite::open(&crate::store::Settings::default(), &services).unwrap(),
            ),
        };
        gateway.bodies.set_index(gateway.store.clone());
        let envelope = Envelope::new(services.new_envelope_id(), "github", 0, "a large body");
        let claim = gateway.bodies.check_in(&envelope).await.unwrap();
        std::fs::write(folder.path().join(path(&claim)), "another body").unwrap();
        for (tenant, claim_id, status, code) in [
            ("a.b", claim.id().as_str(), 400, "invalid_tenant"),
            ("default", "01kdvdna3v24h36h2ncsvrg000", 400, "invalid_id"),
            ("default", "01KDVDNA3V24H36H2NCSVRG000", 404, "not_found"),
            ("default", claim.id().as_str(), 502, "integrity_mismatch"),
        ] {
            let error = gateway
                .body(tenant, claim_id, Some(Life::ALL))
                .await
                .err()
                .unwrap();
            assert_eq!((error.status().as_u16(), error.code()), (status, code));
        }
    }
}
