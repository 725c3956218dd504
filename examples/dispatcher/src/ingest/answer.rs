//! What senders are answered: JSON, `{"error":"…"}` for everything but success.

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use hyper::{Response, StatusCode};

pub(super) type Answer = Response<Full<Bytes>>;

pub(super) fn json(status: StatusCode, body: String) -> Answer {
    let mut answer = Response::new(Full::from(body));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    if status == StatusCode::SERVICE_UNAVAILABLE {
        headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
    }
    answer
}

/// Why a hook is not taken.
#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) status: StatusCode,
    pub(super) error: &'static str,
    /// Further members of the answer, each behind a comma.
    more: String,
}

impl Refusal {
    pub(super) fn new(status: StatusCode, error: &'static str) -> Self {
        Self::with(status, error, String::new())
    }

    pub(super) fn with(status: StatusCode, error: &'static str, more: String) -> Self {
        Self {
            status,
            error,
            more,
        }
    }

    pub(super) fn too_large(limit: usize) -> Self {
        let more = format!(r#","limit":{limit}"#);
        Self::with(StatusCode::PAYLOAD_TOO_LARGE, "payload_too_large", more)
    }

    pub(super) fn overload() -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "overload")
    }

    pub(super) fn answer(&self) -> Answer {
        let body = format!(r#"{{"error":"{}"{}}}"#, self.error, self.more);
        json(self.status, body)
    }
}
