//! Reports every request that does not become a hook: in the store, the metrics and the log.

use dispatch_api::plugin::shown;
use hyper::header::USER_AGENT;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};

use super::providers::resembling;
use super::request::header_text;
use super::response::Response;
use super::service::Intake;
use super::sources::NoEndpoint;
use super::verify::Reason;
use crate::model::{Rejection, RejectionSample};

const MAX_NAME_BYTES: usize = 130;
const MAX_SAMPLED_HEADERS: usize = 40;
const MAX_HEADER_NAME_CHARS: usize = 64;
const MAX_USER_AGENT_CHARS: usize = 200;

/// Why a request was rejected. It travels with the response until it is reported.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    /// The error code of the response.
    Error(&'static str),
    /// The same for an exceeded limit, which has its own warning.
    Limit(&'static str),
    Unverified(Reason),
    Quarantined(Reason),
}

impl Cause {
    pub(super) fn attach(self, mut response: Response) -> Response {
        response.extensions_mut().insert(self);
        response
    }

    fn code(self) -> &'static str {
        match self {
            Self::Error(code) | Self::Limit(code) => code,
            Self::Unverified(reason) | Self::Quarantined(reason) => reason.code(),
        }
    }
}

/// Attaches the description of a failed verification, which becomes part of the request's sample.
pub(super) fn with_diagnosis(
    mut response: Response,
    diagnosis: Option<RejectionSample>,
) -> Response {
    if let Some(diagnosis) = diagnosis {
        response.extensions_mut().insert(diagnosis);
    }
    response
}

fn sample(headers: &HeaderMap, mut diagnosis: RejectionSample) -> RejectionSample {
    // A request that has the expected header does not indicate another provider.
    let is_elsewhere = |expected: &String| !expected.starts_with("header:");
    if diagnosis.lacks_signature_header() || diagnosis.expected.as_ref().is_some_and(is_elsewhere) {
        diagnosis.resembles = resembling(headers);
    }
    let names = headers.keys().take(MAX_SAMPLED_HEADERS);
    RejectionSample {
        user_agent: headers
            .get(USER_AGENT)
            .map(|value| shown(&header_text(value), MAX_USER_AGENT_CHARS)),
        headers: names
            .map(|name| shown(name.as_str(), MAX_HEADER_NAME_CHARS))
            .collect(),
        ..diagnosis
    }
}

impl Intake {
    /// Reports the request if its response has a [`Cause`].
    pub(super) fn report_response(&self, head: &Parts, response: &mut Response) {
        if let Some(cause) = response.extensions_mut().remove::<Cause>() {
            let diagnosis = response.extensions_mut().remove().unwrap_or_default();
            let sample = sample(&head.headers, diagnosis);
            self.report_rejection(head.uri.path(), response.status(), cause, Some(sample));
        }
    }

    fn report_rejection(
        &self,
        path: &str,
        status: StatusCode,
        cause: Cause,
        sample: Option<RejectionSample>,
    ) {
        let found = self.find(path);
        let (source, tenant) = match &found {
            Ok(endpoint) => (endpoint.source.id.clone(), endpoint.tenant.clone()),
            Err(_) => (
                self.requested_source(path, status).unwrap_or_default(),
                String::new(),
            ),
        };

        // A name that a stranger invented becomes neither a label nor a log field.
        let known = (!matches!(found, Err(NoEndpoint::Unknown))).then_some(&*source);
        let (reason, status) = (cause.code(), status.as_u16());
        let unlogged = self.meters.count_rejection(known, reason);
        if let (Some(count), Cause::Error(_)) = (unlogged, cause) {
            tracing::warn!(source = known, reason, status, count, "rejected requests");
        }

        let rejection = Rejection {
            source,
            tenant,
            reason,
            status,
            is_quarantined: matches!(cause, Cause::Quarantined(_)),
        };
        self.store.backend().record_rejection(rejection, sample);
    }

    /// Reports a request that the HTTP parser rejected, and whose path is therefore unknown.
    pub(super) fn report_connection_error(&self, error: &hyper::Error) {
        if error.is_parse_too_large() {
            self.report_rejection(
                "",
                StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
                Cause::Error("headers_too_large"),
                None,
            );
        } else if error.is_parse() {
            self.report_rejection(
                "",
                StatusCode::BAD_REQUEST,
                Cause::Error("malformed_request"),
                None,
            );
        }
    }

    /// The id of the source that a path names, or else the path itself if it could name one. Only a
    /// path outside the prefix keeps its leading slash.
    fn requested_source(&self, path: &str, status: StatusCode) -> Option<String> {
        let below = path.strip_prefix(&self.settings.prefix);
        let below = below.and_then(|rest| rest.trim_end_matches('/').strip_prefix('/'));
        let whole = (status == StatusCode::NOT_FOUND).then_some(path);
        let requested = below.filter(|rest| !rest.starts_with('/')).or(whole)?;

        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
        if requested.len() > MAX_NAME_BYTES || !requested.bytes().all(is_plain) {
            return None;
        }

        if matches!(self.find(path), Err(NoEndpoint::Unknown)) {
            return Some(requested.to_owned());
        }
        let sources = self.sources.load();
        let ids = [
            requested.replace('/', "."),
            requested.rsplit('/').next()?.to_owned(),
        ];
        ids.into_iter().find(|id| sources.has(id))
    }
}
