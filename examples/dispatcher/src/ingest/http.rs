//! Responds to requests for `{prefix}/{source}` and `{prefix}/{tenant}/{source}`.

use std::time::Duration;

use bytes::Bytes;
use dispatch_api::message::{EnvelopeId, HOPS_HEADER, Verification};
use host_common::traces;
use hyper::header::{ALLOW, EXPECT, HeaderValue, WWW_AUTHENTICATE};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use serde::Serialize;
use tokio::time::Instant;

use super::body::{RequestBody, discard};
use super::meters::{Outcome, count_refused};
use super::rejections::{Cause, with_diagnosis};
use super::request::Request;
use super::response::{Response, empty};
use super::service::Intake;
use super::source::{OnFailure, Source};
use super::sources::{Endpoint, NoEndpoint};
use super::verify::{Reason, Token};
use crate::http::error::{ApiError, json_response};
use crate::store::{Kept, StoreError};

/// The time that a backlog needs to drain is unknown.
const BACKLOG_RETRY_AFTER: Duration = Duration::from_secs(10);

/// A hook that has passed this many HTTP sinks is in a loop.
const MAX_HOPS: u32 = 5;

/// The default body of a 2xx response.
#[derive(Serialize)]
#[serde(tag = "status", rename_all = "snake_case")]
enum Receipt {
    Accepted {
        id: EnvelopeId,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        duplicate: bool,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        filtered: bool,
    },
    Quarantined {
        reason: &'static str,
    },
}

/// A request that cannot be stored now. The sender should retry.
pub(super) struct Deferral {
    outcome: Outcome,
    status: StatusCode,
    retry_after: Duration,
}

impl Deferral {
    pub(super) fn throttled(outcome: Outcome, retry_after: Duration) -> Self {
        Self {
            outcome,
            status: StatusCode::TOO_MANY_REQUESTS,
            retry_after,
        }
    }

    pub(super) fn unavailable(outcome: Outcome, retry_after: Duration) -> Self {
        Self {
            outcome,
            status: StatusCode::SERVICE_UNAVAILABLE,
            retry_after,
        }
    }

    fn response(&self) -> Response {
        let code = self.outcome.code();
        let cause = self
            .outcome
            .warning()
            .map_or(Cause::Error(code), |_| Cause::Limit(code));
        cause.attach(
            ApiError::new(self.status, code)
                .with_retry_after(self.retry_after)
                .response(),
        )
    }
}

impl From<StoreError> for Deferral {
    fn from(error: StoreError) -> Self {
        let outcome = match error {
            StoreError::Overload => Outcome::Overload,
            _ => Outcome::StoreUnavailable,
        };
        Self::unavailable(outcome, Duration::from_secs(1))
    }
}

type Handled = Result<(Outcome, Response), Deferral>;

impl Intake {
    pub(super) async fn respond(&self, request: hyper::Request<impl RequestBody>) -> Response {
        let (head, body) = request.into_parts();
        let mut response = self.receive(&head, body).await;
        self.report_response(&head, &mut response);
        response
    }

    async fn receive(&self, head: &Parts, mut body: impl RequestBody) -> Response {
        let started = Instant::now();
        if let Err(response) = self.resolve(head, body.size_hint().lower()).await {
            // A sender that waits for `100 Continue` has not started its body.
            if !head.headers.contains_key(EXPECT) {
                discard(body, &self.settings);
            }
            return *response;
        }

        let (bytes, _held) = match self.memory.read(&mut body, &self.settings).await {
            Ok(read) => read,
            Err(error) => {
                if error.status() != StatusCode::REQUEST_TIMEOUT {
                    discard(body, &self.settings);
                }
                return refuse(&error);
            }
        };

        // Again, because the tenant or the source may have been removed while the body arrived.
        let endpoint = match self.resolve(head, 0).await {
            Ok(endpoint) => endpoint,
            Err(response) => return *response,
        };

        let handled = self.handle(&endpoint, head, &bytes, started).await;
        let (outcome, response) =
            handled.unwrap_or_else(|deferral| (deferral.outcome, deferral.response()));
        self.meters
            .count_request(&endpoint.tenant, outcome, started.elapsed());
        response
    }

    /// Makes the checks that need no body.
    async fn resolve(&self, head: &Parts, length: u64) -> Result<Endpoint, Box<Response>> {
        let (path, limit) = (head.uri.path(), self.settings.max_body_bytes);
        let mut found = self.find(path);
        if let (Err(NoEndpoint::Unknown), Some(refresh)) = (&found, self.refresh.get())
            && path.starts_with(&self.settings.prefix)
        {
            // Boxed, to keep the future of every request small.
            if !Box::pin(refresh.wait()).await {
                return Err(Box::new(refuse(&ApiError::unavailable(
                    "store_unavailable",
                ))));
            }
            found = self.find(path);
        }

        let response = match found {
            _ if length > limit as u64 => refuse(&ApiError::too_large(limit)),
            // The sink that sent it dead-letters it. It would retry after 508.
            Ok(_) if hops(head).is_some_and(|hops| hops >= MAX_HOPS) => refuse(&ApiError::new(
                StatusCode::UNPROCESSABLE_ENTITY,
                "loop_detected",
            )),
            Ok(endpoint) if methods(&endpoint.source).any(|method| head.method == method) => {
                return Ok(endpoint);
            }
            Ok(endpoint) => method_not_allowed(&endpoint.source),
            Err(NoEndpoint::Unavailable) => refuse(&ApiError::unavailable("source_unavailable")),
            Err(NoEndpoint::Unknown) if head.method == Method::POST => {
                refuse(&ApiError::not_found("unknown_source"))
            }
            Err(NoEndpoint::Unknown) => ApiError::not_found("not_found").response(),
        };
        Err(Box::new(response))
    }

    pub(super) fn find(&self, path: &str) -> Result<Endpoint, NoEndpoint> {
        let path = path
            .strip_prefix(&self.settings.prefix)
            .and_then(|path| path.strip_prefix('/'))
            .ok_or(NoEndpoint::Unknown)?
            .trim_end_matches('/');
        match path.split_once('/') {
            Some((tenant, name)) => self.sources.load().find(Some(tenant), name),
            None => self.sources.load().find(None, path),
        }
    }

    async fn handle(
        &self,
        endpoint: &Endpoint,
        head: &Parts,
        body: &Bytes,
        started: Instant,
    ) -> Handled {
        let source = &*endpoint.source;
        let now = self.services.unix_ms().cast_signed();
        let mut request = Request::new(head, body, now, &self.settings, &source.body_fields);
        if let Some(handled) = self.handshake(endpoint, &request) {
            return Ok(handled);
        }

        let verified = source
            .verifier
            .as_ref()
            .map(|verifier| verifier.verify(&request));
        let rule = source.responses.iter().find(|rule| rule.matches(&request));
        let custom = rule.map(|rule| rule.respond(&request, ""));
        let verifier = source
            .verifier
            .as_ref()
            .filter(|_| verified == Some(Ok(())));
        let signed_id = verifier.and_then(|it| it.hook_id(&request, &source.id));
        let failed = source.verifier.as_ref().filter(|_| verifier.is_none());
        let diagnosis = failed.map(|verifier| verifier.diagnose(&request));
        request.drop_fields();

        let verification = match verified {
            None => Verification::new("skipped", false),
            Some(Ok(())) => Verification::new("ok", false),
            Some(Err(reason)) => {
                self.meters
                    .count_failure(endpoint, reason, source.on_failure);
                if source.on_failure != OnFailure::AcceptFlag {
                    let rejecting = self.reject(endpoint, &request, body, reason, custom);
                    // Boxed, to keep the future of every request small.
                    let (outcome, response) = Box::pin(rejecting).await?;
                    return Ok((outcome, with_diagnosis(response, diagnosis)));
                }
                Verification::new("failed", true)
            }
        };

        // After verification, so that forgeries do not use up a tenant's quota.
        self.check_quota(endpoint)?;

        let id = signed_id.unwrap_or_else(|| self.services.new_envelope_id());
        let mut hook = self.admit(endpoint, &request, body.clone(), id, verification)?;
        hook.has_new_id = signed_id.is_none();
        let filtered = hook.sinks.is_empty();

        let (span, envelope) =
            traces::ingest(hook.envelope, self.services.now() - started.elapsed());
        hook.envelope = envelope;
        let kept = self.store.keep(hook).await.map_err(Deferral::from);
        span.end(kept.as_ref().err().map(|deferral| deferral.outcome.code()));
        let (outcome, id) = match kept? {
            Kept::New => (Outcome::Committed, id),
            Kept::Repeat(first) => (Outcome::Duplicate, first),
        };
        self.store
            .backend()
            .record_hook(&source.id, &endpoint.tenant);

        let duplicate = outcome == Outcome::Duplicate;
        let receipt = Receipt::Accepted {
            id,
            duplicate,
            filtered: filtered && !duplicate,
        };
        Ok((
            outcome,
            custom.unwrap_or_else(|| receipt.response(source.accepted_status)),
        ))
    }

    /// Responds to a request that is not a hook. `on_verify_failure` does not apply to it.
    fn handshake(&self, endpoint: &Endpoint, request: &Request<'_>) -> Option<(Outcome, Response)> {
        let source = &*endpoint.source;
        let Some(handshake) = source.handshake(request) else {
            const CODE: &str = "invalid_handshake";
            let invalid = || Cause::Error(CODE).attach(ApiError::bad_request(CODE).response());
            return (request.head.method != Method::POST).then(|| (Outcome::Handshake, invalid()));
        };

        Some(match handshake.respond(request, source.verifier.as_ref()) {
            Ok(response) => (Outcome::Handshake, response),
            Err(reason) => {
                self.meters
                    .count_failure(endpoint, reason, OnFailure::Reject);
                // Only a handshake that is posted is signed like a hook.
                let verifier = source.verifier.as_ref();
                let verifier = verifier.filter(|_| request.head.method == Method::POST);
                let diagnosis = verifier.map(|verifier| verifier.diagnose(request));
                let response = with_diagnosis(unauthorized(source, reason), diagnosis);
                (Outcome::Rejected, response)
            }
        })
    }

    /// Rejects or quarantines a hook that failed verification.
    async fn reject(
        &self,
        endpoint: &Endpoint,
        request: &Request<'_>,
        body: &Bytes,
        reason: Reason,
        custom: Option<Response>,
    ) -> Handled {
        let source = &*endpoint.source;
        // Some senders present Basic credentials only after a 401.
        let awaits_challenge = reason == Reason::Missing && uses_basic(source);
        if source.on_failure == OnFailure::Reject || awaits_challenge {
            return Ok((Outcome::Rejected, unauthorized(source, reason)));
        }

        let stored = self
            .quarantine(endpoint, request, body.clone(), reason)
            .await;
        if is_probed(source) {
            let response = unauthorized(source, reason);
            return Ok(match stored {
                Ok(()) => (
                    Outcome::Quarantined,
                    Cause::Quarantined(reason).attach(response),
                ),
                Err(deferral) => (deferral.outcome, response),
            });
        }

        stored?;
        // A sender that needs a particular response would retry after 202, or disable the endpoint.
        let status = match source.accepted_status {
            StatusCode::CREATED => StatusCode::ACCEPTED,
            required => required,
        };
        let receipt = Receipt::Quarantined {
            reason: reason.code(),
        };
        Ok((
            Outcome::Quarantined,
            Cause::Quarantined(reason).attach(custom.unwrap_or_else(|| receipt.response(status))),
        ))
    }

    fn check_quota(&self, endpoint: &Endpoint) -> Result<(), Deferral> {
        let Endpoint { tenant, quota, .. } = endpoint;
        if let Some(limit) = quota.max_backlog_bytes
            && self.store.backend().backlog_bytes(tenant) >= limit
        {
            return Err(Deferral::throttled(
                Outcome::TenantOverload,
                BACKLOG_RETRY_AFTER,
            ));
        }
        let Some(rate) = quota.rate else {
            return Ok(());
        };
        self.tenant_rates
            .acquire(tenant, rate)
            .map_err(|wait| Deferral::throttled(Outcome::RateLimited, wait))
    }
}

impl Receipt {
    fn response(&self, status: StatusCode) -> Response {
        match status {
            StatusCode::NO_CONTENT => empty(status),
            _ => json_response(status, self),
        }
    }
}

fn hops(head: &Parts) -> Option<u32> {
    head.headers.get(HOPS_HEADER)?.to_str().ok()?.parse().ok()
}

fn refuse(error: &ApiError) -> Response {
    count_refused(error.code());
    Cause::Error(error.code()).attach(error.response())
}

fn methods(source: &Source) -> impl Iterator<Item = &str> {
    let handshakes = source
        .handshakes
        .iter()
        .map(|handshake| handshake.method.as_str());
    std::iter::once("POST").chain(handshakes.filter(|method| *method != "POST"))
}

fn method_not_allowed(source: &Source) -> Response {
    let mut response = refuse(&ApiError::new(
        StatusCode::METHOD_NOT_ALLOWED,
        "method_not_allowed",
    ));
    if let Ok(allowed) = methods(source).collect::<Vec<_>>().join(", ").parse() {
        response.headers_mut().insert(ALLOW, allowed);
    }
    response
}

fn unauthorized(source: &Source, reason: Reason) -> Response {
    let mut response = match is_probed(source) {
        true => empty(StatusCode::UNAUTHORIZED),
        false => ApiError::new(StatusCode::UNAUTHORIZED, "verification_failed")
            .with_reason(reason.code())
            .response(),
    };
    if uses_basic(source) {
        let challenge = HeaderValue::from_static("Basic realm=\"webhooks\"");
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    }
    Cause::Unverified(reason).attach(response)
}

fn is_probed(source: &Source) -> bool {
    source
        .verifier
        .as_ref()
        .is_some_and(|verifier| verifier.is_probed)
}

fn uses_basic(source: &Source) -> bool {
    source.token().is_some_and(Token::is_basic)
}
