//! Error responses.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

/// Why a request was not done: `{"error":"<code>", …}`.
#[derive(Debug)]
pub(crate) struct ApiError(pub(crate) StatusCode, pub(crate) Value);

impl ApiError {
    pub(crate) fn new(status: StatusCode, code: &str) -> Self {
        Self(status, json!({ "error": code }))
    }

    pub(crate) fn not_found(code: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, code)
    }

    /// A field that cannot be read, or that nobody knows.
    pub(crate) fn field(name: &str, message: &str) -> Self {
        let told = json!({ "error": "invalid_filter", "field": name, "message": message });
        Self(StatusCode::BAD_REQUEST, told)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        text_of_json(self.0, self.1.to_string())
    }
}

pub(crate) fn text_of_json(status: StatusCode, text: String) -> Response {
    let mut response = (status, text).into_response();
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
