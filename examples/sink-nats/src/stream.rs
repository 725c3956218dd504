//! Publishes to a JetStream stream, and distinguishes a missing stream from one without a leader.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::{Receipt, SinkError};
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use crate::errors::{ApiError, NO_RESPONDERS, no_responders, no_stream, read_ack, rejected};
use crate::link::Link;
use crate::outgoing::Outgoing;

/// The timeout for looking up the streams of a subject. It is short, because the JetStream API may
/// not respond at all while it elects its own leader.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Publishes `message` and waits for the stream's acknowledgement. Errors name `shown_subject`.
pub(crate) async fn publish(
    link: &Arc<Link>,
    message: Outgoing,
    shown_subject: &str,
    deadline: Instant,
) -> Result<Receipt, SinkError> {
    let message = Arc::new(message);
    let request = link.request(Arc::clone(&message), deadline, || {
        no_responders(shown_subject)
    });
    match request.await {
        Ok(reply) => read_ack(&reply),
        // Only a stream's leader subscribes to its subjects, so an election looks the same as a
        // missing stream.
        Err(error) if error.code() == NO_RESPONDERS => {
            let deadline = deadline.min(Instant::now() + LOOKUP_TIMEOUT);
            match Box::pin(names(link, &message.subject, shown_subject, deadline)).await {
                Ok(Some(names)) if names.is_empty() => Err(no_stream(shown_subject)),
                _ => Err(error),
            }
        }
        Err(error) => Err(error),
    }
}

/// Lists the streams whose subjects match `filter`. Returns `None` for an unreadable reply.
pub(crate) async fn names(
    link: &Arc<Link>,
    filter: &str,
    shown_subject: &str,
    deadline: Instant,
) -> Result<Option<Vec<String>>, SinkError> {
    let query = json!({ "subject": filter }).to_string();
    let query = Outgoing::new("$JS.API.STREAM.NAMES", query);
    let reply = link
        .request(Arc::new(query), deadline, || no_stream(shown_subject))
        .await?;
    match serde_json::from_slice(&reply) {
        // An error response also has a total of 0.
        Ok(StreamNames {
            error: Some(error), ..
        }) => Err(rejected(&error)),
        Ok(StreamNames { total, streams, .. }) => Ok(if total == Some(0) {
            Some(Vec::new())
        } else {
            streams
        }),
        Err(_) => Ok(None),
    }
}

#[derive(Deserialize)]
struct StreamNames {
    error: Option<ApiError>,
    total: Option<u64>,
    streams: Option<Vec<String>>,
}
