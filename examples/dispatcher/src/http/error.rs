//! The error response of every listener.

use std::time::Duration;

use axum::http::{HeaderValue, Response, StatusCode, header};
use axum::response::IntoResponse;
use bytes::Bytes;
use http_body_util::Full;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The body of an error response. The code determines which other fields are present.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct ErrorBody {
    /// A stable code, such as `sink_not_found`.
    pub(crate) error: String,
    /// The path of the invalid field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) field: Option<String>,
    /// A description of the cause. Its wording may change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) message: Option<String>,
    /// Why a hook could not be read or verified.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// The maximum size of a body, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<usize>,
    /// The scope that the token lacks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) scope: Option<String>,
    /// The Ankusa role that the request needs.
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<String>,
    /// The number of pending deliveries that prevent a deletion, counted up to 1,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pending: Option<i64>,
    /// How many of them are in flight on this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    inflight: Option<i64>,
}

/// A rejected or failed request.
#[derive(Debug)]
pub(crate) struct ApiError {
    status: StatusCode,
    code: &'static str,
    retry_after: Option<Duration>,
    body: Box<ErrorBody>,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, code: &'static str) -> Self {
        Self {
            status,
            code,
            retry_after: None,
            body: Box::new(ErrorBody {
                error: code.to_owned(),
                ..ErrorBody::default()
            }),
        }
    }

    pub(crate) fn bad_request(code: &'static str) -> Self {
        Self::new(StatusCode::BAD_REQUEST, code)
    }

    pub(crate) fn not_found(code: &'static str) -> Self {
        Self::new(StatusCode::NOT_FOUND, code)
    }

    pub(crate) fn conflict(code: &'static str) -> Self {
        Self::new(StatusCode::CONFLICT, code)
    }

    pub(crate) fn unavailable(code: &'static str) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, code)
    }

    pub(crate) fn too_large(limit: usize) -> Self {
        let mut error = Self::new(StatusCode::PAYLOAD_TOO_LARGE, "payload_too_large");
        error.body.limit = Some(limit);
        error
    }

    /// An invalid or unknown field of an admin request.
    pub(crate) fn field(name: &str, message: &str) -> Self {
        Self::bad_request("invalid_filter")
            .with_field(name)
            .with_message(message)
    }

    pub(crate) fn forbidden(scope: &str) -> Self {
        let mut error = Self::new(StatusCode::FORBIDDEN, "forbidden");
        error.body.scope = Some(scope.to_owned());
        error
    }

    pub(crate) fn role_not_enabled(role: &str) -> Self {
        let mut error = Self::conflict("role_not_enabled");
        error.body.role = Some(role.to_owned());
        error
    }

    /// Replaces the code if the error is about a field.
    pub(crate) fn with_field_code(mut self, code: &'static str) -> Self {
        if self.body.field.is_some() {
            self.code = code;
            code.clone_into(&mut self.body.error);
        }
        self
    }

    pub(crate) fn with_field(mut self, field: impl Into<String>) -> Self {
        self.body.field = Some(field.into());
        self
    }

    pub(crate) fn with_message(mut self, message: impl Into<String>) -> Self {
        self.body.message = Some(message.into());
        self
    }

    pub(crate) fn with_reason(mut self, reason: impl Into<String>) -> Self {
        self.body.reason = Some(reason.into());
        self
    }

    pub(crate) fn with_backlog(mut self, pending: i64, in_flight: i64) -> Self {
        self.body.pending = Some(pending);
        self.body.inflight = Some(in_flight);
        self
    }

    /// Sets `Retry-After`, rounded up to whole seconds. The default for a 503 is one second.
    pub(crate) fn with_retry_after(mut self, delay: Duration) -> Self {
        self.retry_after = Some(delay);
        self
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    pub(crate) fn code(&self) -> &'static str {
        self.code
    }

    pub(crate) fn response(&self) -> Response<Full<Bytes>> {
        let mut response = json_response(self.status, &self.body);
        if let Some(delay) = self.retry_after {
            let seconds = (delay.as_secs_f64().ceil() as u64).max(1);
            let headers = response.headers_mut();
            headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        response
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> axum::response::Response {
        self.response().into_response()
    }
}

pub(crate) fn json_response(status: StatusCode, body: &impl Serialize) -> Response<Full<Bytes>> {
    match serde_json::to_string(body) {
        Ok(text) => json_text_response(status, text),
        Err(error) => {
            tracing::error!(%error, "cannot serialize a response");
            let text = r#"{"error":"internal_error"}"#.to_owned();
            json_text_response(StatusCode::INTERNAL_SERVER_ERROR, text)
        }
    }
}

/// Like [`json_response`], for a body that is already serialized.
pub(crate) fn json_text_response(status: StatusCode, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    if status == StatusCode::SERVICE_UNAVAILABLE {
        headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    }
    response
}
