//! Parses a stream's acknowledgement, and maps JetStream and connection errors to error classes.

use std::borrow::Cow;
use std::error::Error;
use std::io;
use std::time::Duration;

use async_nats::rustls::pki_types::InvalidDnsNameError;
use async_nats::{ConnectError, ConnectErrorKind};
use dispatch_api::{ErrorClass, Outcome, Receipt, SinkError};
use serde::Deserialize;

/// A stream's reply to a published message. An error reply also has a sequence, which is 0.
#[derive(Deserialize)]
struct PubAck {
    error: Option<ApiError>,
    #[serde(default)]
    stream: String,
    #[serde(default)]
    seq: u64,
}

/// The error object in a reply from a stream or from the JetStream API.
#[derive(Deserialize)]
pub(crate) struct ApiError {
    /// A status code with the same meaning as in HTTP.
    #[serde(default)]
    pub(crate) code: u16,
    /// The JetStream error number, which identifies the cause.
    #[serde(default)]
    pub(crate) err_code: u32,
    #[serde(default)]
    description: String,
}

impl ApiError {
    /// Returns the limit that a consumer's `max_ack_pending` has exceeded, if that is the error.
    pub(crate) fn max_ack_pending(&self) -> Option<i64> {
        const EXCESS: u32 = 10121;
        let limit = self.description.rsplit(' ').next()?.parse().ok();
        limit.filter(|_| self.err_code == EXCESS)
    }
}

/// Parses a stream's reply to a published message. A duplicate counts as stored, and has the
/// sequence of the original.
///
/// # Errors
///
/// Returns the stream's error, as classified by [`rejected`]. A reply that is not an
/// acknowledgement is a `Transient` error with the code `UnexpectedReply` and an unknown outcome.
pub(crate) fn read_ack(payload: &[u8]) -> Result<Receipt, SinkError> {
    match serde_json::from_slice(payload) {
        Ok(PubAck {
            error: Some(api_error),
            ..
        }) => Err(rejected(&api_error).with_response(payload, [])),
        Ok(PubAck { stream, seq, .. }) if !stream.is_empty() && seq > 0 => Ok(Receipt::new()
            .with_provider_id(format!("{stream}/{seq}"))
            .with_sequence(seq.to_string())),
        _ => Err(unknown(
            "UnexpectedReply",
            "the response is not a stream acknowledgement: another subscriber responds on this \
             subject",
        )),
    }
}

/// Classifies a JetStream error by its error number.
pub(crate) fn rejected(api_error: &ApiError) -> SinkError {
    use ErrorClass::{Config, Permanent, Transient};
    // JetStream errors do not specify a retry delay.
    const LATER: ErrorClass = ErrorClass::RetryAfter(Duration::ZERO);

    // Only the description distinguishes a full stream that discards new messages from other
    // storage failures.
    let is_full = api_error
        .description
        .to_ascii_lowercase()
        .contains("maximum");

    let (class, name, advice) = match api_error.err_code {
        10002 | 10023 | 10028 | 10047 => (
            LATER,
            match api_error.err_code {
                10002 => "ResourcesExceeded",
                _ => "InsufficientResources",
            },
            "the account or server has reached a memory, storage or JetStream limit",
        ),
        10008 | 10009 => (
            Transient,
            "JetStreamUnavailable",
            "JetStream is temporarily unavailable, or the stream has no leader",
        ),
        10039 | 10076 => (
            Config,
            "JetStreamNotEnabled",
            "enable JetStream for the server and the account",
        ),
        10054 => (
            Permanent,
            "MessageTooLarge",
            "the message exceeds the stream's max_msg_size: raise that limit, or use a claim \
             check and lower inline_max_bytes (not with the raw format)",
        ),
        10059 => (
            Config,
            "NoStream",
            "create a stream for the subject, or correct subject; the sink never creates one",
        ),
        10077 if is_full => (
            LATER,
            "StreamFull",
            "the stream is full and rejects new messages: raise its limits, or remove handled messages",
        ),
        10077 => (
            Transient,
            "StoreFailed",
            "the stream could not store the message",
        ),
        10097 => (
            Permanent,
            "HeadersTooLarge",
            "the headers exceed the 64 KiB limit of JetStream",
        ),
        10109 => (Config, "StreamSealed", "the stream is sealed: use another"),
        10118 | 10194 => (Transient, "StreamOffline", "the stream is offline"),
        10158 => (
            Transient,
            "DuplicateInProcess",
            "the stream is still storing an earlier attempt of this message",
        ),
        _ if api_error.code == 429 => (
            LATER,
            "TooManyRequests",
            "the server is throttling requests",
        ),
        _ => (Transient, "StreamError", "the stream rejected the message"),
    };

    let text = format!("{advice} (err_code {})", api_error.err_code);
    // An internal server error may occur after the server has started to store the message.
    let is_definite_rejection = class == LATER || (400..500).contains(&api_error.code);
    let outcome = match is_definite_rejection && name != "DuplicateInProcess" {
        true => Outcome::NotStored,
        false => Outcome::Unknown,
    };

    let error = match class {
        Permanent => SinkError::permanent(name, text),
        Config => SinkError::config(name, text),
        ErrorClass::RetryAfter(delay) => SinkError::retry_after(delay, outcome, name, text),
        Transient => SinkError::transient(outcome, name, text),
    };
    match api_error.code {
        0 => error,
        code => error.with_status(code),
    }
}

pub(crate) const NO_RESPONDERS: &str = "NoResponders";

/// Returns the error for a subject that currently has no subscriber.
pub(crate) fn no_responders(subject: &str) -> SinkError {
    let text = format!(
        "no stream responds on the subject `{subject}`: a leader election may be in progress; if \
         this persists, check that JetStream is enabled and that the stream exists"
    );
    not_stored(NO_RESPONDERS, text).with_status(503)
}

/// Returns the error for a subject that no stream matches, or for a server without JetStream.
pub(crate) fn no_stream(subject: &str) -> SinkError {
    SinkError::config(
        "NoStream",
        format!(
            "no stream matches the subject `{subject}`: create one, enable JetStream, or correct \
             subject; the sink never creates a stream"
        ),
    )
    .with_status(503)
}

/// Classifies the status of a pull that ended abnormally.
pub(crate) fn pull_rejected(status: u16, description: &str) -> SinkError {
    let lowercase = description.to_ascii_lowercase();
    let is_conflict_with = |word: &str| status == 409 && lowercase.contains(word);
    let error = if is_conflict_with("consumer deleted") {
        consumer_deleted()
    } else if is_conflict_with("push") || is_conflict_with("maxrequest") {
        SinkError::config(
            "ConsumerDiffers",
            "the durable consumer is now a push consumer, or has lower pull limits: change \
             durable, or reopen the source",
        )
    } else if status == 400 {
        SinkError::config(
            "ConsumerDiffers",
            format!(
                "the durable consumer rejects the source's pull requests ({description:.200}): \
                 change the consumer, or change durable"
            ),
        )
    } else if is_conflict_with("maxwaiting") {
        not_stored(
            "TooManyReceives",
            "the durable consumer has reached its max_waiting limit",
        )
    } else {
        not_stored(
            CONSUMER_UNAVAILABLE,
            "the consumer is unavailable: it was deleted, or a leader election is in progress",
        )
    };
    error.with_status(status)
}

/// Returns the error for a pull whose connection closed.
pub(crate) fn pull_lost() -> SinkError {
    let text = "the connection closed during the receive: if this recurs after every ack wait, \
                delete any message with an invalid subject or header";
    unknown("ConnectionLost", text)
}

/// The error code for a consumer that currently does not respond.
pub(crate) const CONSUMER_UNAVAILABLE: &str = "ConsumerUnavailable";

pub(crate) const CONSUMER_NOT_FOUND: &str = "ConsumerNotFound";

/// Returns the error for a durable consumer that was deleted.
pub(crate) fn consumer_deleted() -> SinkError {
    SinkError::config(
        CONSUMER_NOT_FOUND,
        "the durable consumer or its stream was deleted; opening the source creates the consumer \
         again",
    )
}

/// Classifies a failure to connect. No message was sent.
pub(crate) fn not_connected(error: ConnectError) -> SinkError {
    match error.kind() {
        ConnectErrorKind::AuthorizationViolation => SinkError::config(
            "AuthorizationViolation",
            "the server rejected the credentials: correct token, user and password, or \
             credentials_file",
        ),
        ConnectErrorKind::Authentication => SinkError::config(
            "InvalidCredentials",
            "cannot sign the server's challenge: correct credentials_file",
        ),
        ConnectErrorKind::Tls if error.source().is_some_and(is_tls_setup_error) => {
            SinkError::config(
                "InvalidTls",
                "TLS setup failed: correct tls.root_certificates or the server name",
            )
        }
        _ => not_stored(
            "ConnectFailed",
            "cannot connect to any server: check servers, the network and certificates",
        ),
    }
    .with_source(error)
    .or_out_of_files()
}

/// Returns whether the cause of a TLS error is in the options: unusable root certificates, or an
/// invalid server name. Other causes are the server's, such as a certificate for another name. Those
/// are transient, so that no hook is dead-lettered while an operator fixes the server.
fn is_tls_setup_error(cause: &(dyn Error + 'static)) -> bool {
    cause.is::<io::Error>() || cause.is::<InvalidDnsNameError>()
}

/// Returns a transient error for an operation that had no effect.
pub(crate) fn not_stored(code: &'static str, text: impl Into<Cow<'static, str>>) -> SinkError {
    SinkError::transient(Outcome::NotStored, code, text)
}

/// Returns a transient error for an operation that may have taken effect.
pub(crate) fn unknown(code: &'static str, text: &'static str) -> SinkError {
    SinkError::transient(Outcome::Unknown, code, text)
}

/// Returns the error for a user who may not publish to the subject.
pub(crate) fn publish_denied() -> SinkError {
    SinkError::config(
        "PermissionDenied",
        "this user may not publish to the subject: grant the permission, or correct subject",
    )
}

/// Returns the error for a user who may not subscribe to replies. A message that was `sent` before
/// the denial arrived may be stored. Later messages are not sent.
pub(crate) fn inbox_denied(sent: bool) -> SinkError {
    const TEXT: &str = "this user may not subscribe to _INBOX.>, where acknowledgements arrive: grant the \
         permission";
    match sent {
        true => unknown("InboxDenied", TEXT),
        false => SinkError::config("InboxDenied", TEXT),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // The conformance suite tests every error number that the table lists.
    #[test]
    fn a_reply_without_a_known_number_is_classed_by_its_status_and_never_quoted() {
        use Outcome::{NotStored, Unknown};
        for (code, err_code, class, outcome, name) in [
            (503, 10077, "transient", Unknown, "StoreFailed"),
            (429, 0, "retry_after", NotStored, "TooManyRequests"),
            (400, 99_999, "transient", NotStored, "StreamError"),
            (500, 99_999, "transient", Unknown, "StreamError"),
            (0, 0, "transient", Unknown, "StreamError"),
        ] {
            let error =
                format!(r#"{{"code":{code},"err_code":{err_code},"description":"canary"}}"#);
            let reply = format!(r#"{{"error":{error},"stream":"HOOKS","seq":0}}"#);
            let error = read_ack(reply.as_bytes()).unwrap_err();
            let found = (error.class().as_str(), error.outcome(), error.code());
            assert_eq!(found, (class, outcome, name));
            assert!(!error.to_string().contains("canary"));
        }
    }

    #[test]
    fn a_reply_that_is_not_an_ack_leaves_the_outcome_unknown() {
        for reply in ["", "ok", "{}", r#"{"seq":7}"#, r#"{"stream":"A","seq":0}"#] {
            let error = read_ack(reply.as_bytes()).unwrap_err();
            assert_eq!(error.code(), "UnexpectedReply", "{reply}");
            assert_eq!(error.outcome(), Outcome::Unknown);
        }
    }
}
