//! The trace header, by which AWS Lambda detects a function that feeds its own queue.

use dispatch_api::plugin::HostServices;
use http::{HeaderMap, HeaderName, HeaderValue};

const TRACE_ID: HeaderName = HeaderName::from_static("x-amzn-trace-id");

pub(super) fn is_host(services: &HostServices) -> bool {
    services.env("AWS_LAMBDA_FUNCTION_NAME").is_some()
}

/// Adds the trace id, which changes with every invocation. The header is not signed, because
/// services on the way may extend it.
pub(super) fn add_trace_id(headers: &mut HeaderMap, services: &HostServices) {
    if let Some(Ok(id)) = services.env("_X_AMZN_TRACE_ID").map(HeaderValue::try_from) {
        headers.insert(TRACE_ID, id);
    }
}
