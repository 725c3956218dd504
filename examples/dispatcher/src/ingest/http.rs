//! Answers the requests of senders: `POST /webhooks/{source}` and `/webhooks/{tenant}/{source}`.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use dispatch_api::Envelope;
use dispatch_api::dispatch::Stop;
use dispatch_api::message::{HeaderField, Verification, is_needed_for_delivery};
use dispatch_api::plugin::HostServices;
use dispatch_api::routes::TenantRoutes;
use host_common::traces;
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::header::EXPECT;
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode, Uri};
use metrics::counter;
use tokio::time::{Instant, timeout};

use super::answer::{Answer, Refusal, json};
use super::body::{Held, Memory};
use super::meters::{Meters, Outcome};
use super::settings::HttpSettings;
use super::signature::Verifier;
use super::source::Source;
use super::sources::{Endpoint, Sources};
use crate::health::Health;
use crate::store::{Kept, NewHook, Store, StoreError};

/// What the requests of all connections share.
pub(super) struct Intake {
    pub(super) settings: HttpSettings,
    pub(super) sources: Arc<ArcSwap<Sources>>,
    pub(super) routes: Arc<TenantRoutes>,
    pub(super) store: Store,
    pub(super) services: HostServices,
    pub(super) health: Health,
    pub(super) memory: Memory,
    pub(super) meters: Meters,
    pub(super) stop: Stop,
}

/// A request of a source that is known.
struct Received<'a> {
    source: Arc<Source>,
    tenant: String,
    body: Bytes,
    /// Counted until the answer.
    _held: Held<'a>,
}

impl Intake {
    pub(super) async fn answer(&self, request: Request<Incoming>) -> Answer {
        if request.method() != Method::POST {
            let asked = self.health.answer(request.uri().path());
            let asked = asked.filter(|_| request.method() == Method::GET);
            return match asked {
                Some((status, text)) => json(status, text),
                None => Refusal::new(StatusCode::NOT_FOUND, "not_found").answer(),
            };
        }
        let started = Instant::now();
        let (head, mut body) = request.into_parts();
        let received = match self.receive(&head, &mut body).await {
            Ok(received) => received,
            Err(refusal) => {
                counter!("ankusa_ingest_refused_total", "reason" => refusal.error).increment(1);
                let is_writing = refusal.status != StatusCode::REQUEST_TIMEOUT;
                if is_writing && !head.headers.contains_key(EXPECT) {
                    discard(body, self.settings.body_timeout).await;
                }
                return refusal.answer();
            }
        };
        let (outcome, answer) = match self.keep(&head, &received, started).await {
            Ok(kept) => kept,
            Err((outcome, refusal)) => (outcome, refusal.answer()),
        };
        let is_proven = matches!(outcome, Outcome::Committed | Outcome::Duplicate);
        self.meters.of(&received.tenant, is_proven).count(outcome);
        self.meters.duration.record(started.elapsed());
        answer
    }

    /// Finds the source and reads the body.
    async fn receive(&self, head: &Parts, body: &mut Incoming) -> Result<Received<'_>, Refusal> {
        let unknown = || Refusal::new(StatusCode::NOT_FOUND, "unknown_source");
        let path = head.uri.path().strip_prefix(&*self.settings.prefix);
        let path = path.and_then(|path| path.strip_prefix('/'));
        let path = path.ok_or_else(unknown)?;
        let (tenant, name) = match path.split_once('/') {
            Some((tenant, name)) => (Some(tenant), name),
            None => (None, path),
        };
        let most = self.settings.max_body_bytes;
        if body.size_hint().lower() > most as u64 {
            return Err(Refusal::too_large(most));
        }
        let Endpoint { source, tenant, .. } = self
            .sources
            .load()
            .find(tenant, name)
            .map_err(|_| unknown())?;
        let mut headers = head.headers.iter();
        if let Some((name, _)) = headers.find(|(_, value)| value.to_str().is_err()) {
            let more = format!(r#","header":"{name}""#);
            return Err(Refusal::with(
                StatusCode::BAD_REQUEST,
                "invalid_header",
                more,
            ));
        }
        let (body, _held) = self.memory.read(body, &self.settings).await?;
        Ok(Received {
            source,
            tenant,
            body,
            _held,
        })
    }

    /// Verifies a hook, and returns once the store has it.
    async fn keep(
        &self,
        head: &Parts,
        received: &Received<'_>,
        started: Instant,
    ) -> Result<(Outcome, Answer), (Outcome, Refusal)> {
        let Received {
            source,
            tenant,
            body,
            ..
        } = received;
        let now = self.services.unix_ms();
        let verification = self.verify(head, received, now / 1_000)?;
        let unavailable = || {
            let refusal = Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "store_unavailable");
            (Outcome::StoreUnavailable, refusal)
        };
        // Without sinks, the source is older or newer than the routes: they are being swapped.
        let sinks = self.routes.names(&source.id, Some(tenant));
        let sinks = sinks.ok_or_else(unavailable)?;
        // With a forged key, a forgery could suppress the real event.
        let dedupe = source.dedupe.as_ref().filter(|_| !verification.flagged);
        let key = dedupe.and_then(|dedupe| dedupe.key_of(&head.headers, body));

        let id = self.services.new_envelope_id();
        let envelope = Envelope::new(id, &*source.id, now.cast_signed(), body.clone())
            .with_tenant(tenant)
            .with_verification(verification);
        let envelope = describe(envelope, head, source.verifier.as_ref());
        let (span, envelope) = traces::ingest(envelope, self.services.now() - started.elapsed());
        let mut hook = NewHook::new(envelope, sinks);
        if let Some(key) = key {
            hook.envelope = hook.envelope.with_dedupe_key(key);
            hook.repeats_for = dedupe.map(|dedupe| dedupe.ttl);
        }
        let kept = self.store.keep(hook).await;
        span.end(kept.as_ref().err().map(|error| match error {
            StoreError::Overload => "overload",
            StoreError::Unavailable(_) | StoreError::Conflict(_) => "store_unavailable",
        }));
        let (outcome, id, more) = match kept {
            Ok(Kept::New) => (Outcome::Committed, id, ""),
            Ok(Kept::Repeat(first)) => (Outcome::Duplicate, first, r#","duplicate":true"#),
            Err(StoreError::Overload) => return Err((Outcome::Overload, Refusal::overload())),
            Err(StoreError::Unavailable(_) | StoreError::Conflict(_)) => return Err(unavailable()),
        };
        let answer = format!(r#"{{"status":"accepted","id":"{id}"{more}}}"#);
        Ok((outcome, json(source.accepted_status, answer)))
    }

    fn verify(
        &self,
        head: &Parts,
        received: &Received<'_>,
        now: u64,
    ) -> Result<Verification, (Outcome, Refusal)> {
        let Some(verifier) = &received.source.verifier else {
            return Ok(Verification::new("skipped", false));
        };
        let verified = verifier.verify(&head.headers, head.uri.query(), &received.body, now);
        let Err(reason) = verified else {
            return Ok(Verification::new("ok", false));
        };
        counter!(
            "ankusa_verify_failures_total",
            "tenant_id" => self.meters.of(&received.tenant, false).tenant.clone(),
            "provider" => verifier.provider.clone(),
            "scheme" => verifier.scheme(),
        )
        .increment(1);
        if received.source.accepts_failed {
            return Ok(Verification::new("failed", true));
        }
        let more = format!(r#","reason":"{reason}""#);
        let refusal = Refusal::with(StatusCode::UNAUTHORIZED, "verification_failed", more);
        Err((Outcome::Rejected, refusal))
    }
}

/// Reads on a little while the sender writes: one that is cut off would not see the answer.
async fn discard(mut body: Incoming, most: Duration) {
    let (pause, mut left) = (Duration::from_millis(500), 1_usize << 20);
    let discarded = async {
        while let Ok(Some(Ok(frame))) = timeout(pause, body.frame()).await
            && let Some(rest) = left.checked_sub(frame.data_ref().map_or(0, Bytes::len))
        {
            left = rest;
        }
    };
    let _ = timeout(most, discarded).await;
}

/// Adds what the request says beside its body, less its secrets.
fn describe(envelope: Envelope, head: &Parts, verifier: Option<&Verifier>) -> Envelope {
    let (secret_header, secret_param) = verifier.map(Verifier::secret_places).unwrap_or_default();
    let text = |name: &str| Some(head.headers.get(name)?.to_str().ok()?.to_owned());
    let headers = head.headers.iter().filter_map(|(name, value)| {
        let name = name.as_str();
        let is_secret = secret_header.is_some_and(|secret| secret.eq_ignore_ascii_case(name));
        let is_kept = is_needed_for_delivery(name, value.as_bytes()) && !is_secret;
        is_kept.then(|| HeaderField::from_bytes(name, value.as_bytes()))
    });
    let mut envelope = envelope
        .with_request(head.method.as_str(), path(&head.uri, secret_param))
        .with_headers(headers);
    if let Some(content_type) = text("content-type") {
        envelope = envelope.with_content_type(content_type);
    }
    if let Some(traceparent) = text("traceparent") {
        envelope = envelope.with_trace(traceparent, text("tracestate"));
    }
    envelope
}

/// Path and query, less the parameter that holds a secret.
fn path(uri: &Uri, secret: Option<&str>) -> String {
    let is_kept = |pair: &&str| {
        let mut pair = form_urlencoded::parse(pair.as_bytes());
        secret.is_none() || pair.all(|(name, _)| Some(&*name) != secret)
    };
    let mut path = uri.path().to_owned();
    let pairs = uri.query().into_iter().flat_map(|query| query.split('&'));
    for (index, pair) in pairs.filter(is_kept).enumerate() {
        path.push(if index == 0 { '?' } else { '&' });
        path.push_str(pair);
    }
    path
}
