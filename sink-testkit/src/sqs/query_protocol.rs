//! Rejects requests in the Query protocol of SQS, which older SDKs use.

use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderName, HeaderValue, StatusCode};

use super::answer::Answer;
use super::state::random_id;

const CAUSE: &str = "this server supports only the JSON protocol of SQS, not the Query protocol; \
                     use an AWS SDK or CLI version that sends JSON";

/// Returns whether a request has its action in a form body or in the query string.
pub(crate) fn is_used_by(head: &Parts, media_type: &str) -> bool {
    let mut parameters = head.uri.query().unwrap_or_default().split('&');
    !head.headers.contains_key("x-amz-target")
        && (media_type.eq_ignore_ascii_case("application/x-www-form-urlencoded")
            || parameters.any(|parameter| parameter.starts_with("Action=")))
}

/// Returns the error response. It is XML, because the client cannot parse a JSON error.
pub(crate) fn rejection() -> Answer {
    let id = random_id();
    let body = format!(
        "<?xml version=\"1.0\"?>\
         <ErrorResponse xmlns=\"http://queue.amazonaws.com/doc/2012-11-05/\">\
         <Error><Type>Sender</Type><Code>InvalidAction</Code><Message>{CAUSE}</Message><Detail/></Error>\
         <RequestId>{id}</RequestId></ErrorResponse>"
    );
    let id = HeaderValue::try_from(id).expect("a UUID is ASCII");
    Answer::new(StatusCode::BAD_REQUEST)
        .with_header(CONTENT_TYPE, HeaderValue::from_static("text/xml"))
        .with_header(HeaderName::from_static("x-amzn-requestid"), id)
        .with_body(body)
}
