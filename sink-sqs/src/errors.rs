//! Converts an SQS error response to a `SinkError`: its class, outcome, code, text and retry delay.

use std::num::NonZeroU32;
use std::time::{Duration, SystemTime};

use dispatch_api::message::push_json_string;
use dispatch_api::plugin::{HostServices, shown};
use dispatch_api::retry::{RETRY_AFTER_CEILING, throttle_after};
use dispatch_api::{Outcome, SinkError};
use http::header;
use serde_json::Value;

use crate::credentials::Credentials;
use crate::error_codes::{
    CodeClass, CodeMeaning, UNKNOWN_CODE, classify, is_throttle_status, normalise,
};
use crate::http::HttpReply;
use crate::wire::{CREATE_QUEUE, FailedEntry, Operation};

/// Enough characters for a denial, which names the principal, action, resource and policy.
const MAX_QUOTE: usize = 500;

/// A complete response, and the credentials that signed its request.
#[derive(Debug)]
pub(crate) struct Exchange {
    pub(crate) reply: HttpReply,
    pub(crate) credentials: Credentials,
}

/// A response, with the details of its request that an error needs.
#[derive(Clone, Copy)]
pub(crate) struct ReplyContext<'a> {
    pub(crate) exchange: &'a Exchange,
    pub(crate) queue_url: &'a str,
    pub(crate) operation: Operation,
    pub(crate) services: &'a HostServices,
    /// The message that was sent; `None` when consuming.
    pub(crate) message: Option<SentMessage<'a>>,
}

/// The details of a sent message that affect its error.
#[derive(Clone, Copy)]
pub(crate) struct SentMessage<'a> {
    /// The delay if the message is throttled without a `Retry-After`.
    pub(crate) backoff: Duration,
    /// The message as encoded in the request. No error may quote it.
    pub(crate) json: &'a str,
    pub(crate) is_plain: bool,
}

impl ReplyContext<'_> {
    /// The error of a request that failed as a whole.
    pub(crate) fn request_error(&self) -> SinkError {
        let (error, body) = (self.classify_request(), &self.exchange.reply.body);
        // A response that echoes the request may contain other tenants' messages.
        match String::from_utf8_lossy(body).contains("MessageBody") {
            true => error,
            false => error.with_response(body, self.exchange.credentials.secrets()),
        }
    }

    fn classify_request(&self) -> SinkError {
        let reply = &self.exchange.reply;
        if (200..=299).contains(&reply.status) {
            return reply.identify(unexpected("unexpected success status other than 200"));
        }

        let document = ErrorDocument::parse(&reply.body);
        let codes = codes(reply, &document);
        let Some(first) = codes.first() else {
            return self.not_from_sqs();
        };

        // Use the first known code, because some emulators send only `Sender` in one of the places.
        let mut meaning = classify(codes.iter().copied(), reply.status);
        let message = document.message.as_deref();
        if meaning.code == "InvalidSignature" && is_clock_skew_message(message) {
            // The keys are correct, so a retry may succeed.
            meaning = classify(["RequestExpired"], reply.status);
        }
        if meaning.code == "QueueNameExists" && self.is_create() {
            meaning.class = CodeClass::Config;
        }
        if *first == "MissingAction" {
            meaning.hint = "the endpoint speaks only the Query protocol, but this client needs the \
                            JSON protocol: upgrade the emulator";
        }

        let outcome = match reply.status {
            // The failure may have occurred after the message was stored, whatever the status.
            _ if meaning.code == "InternalFailure" => Outcome::Unknown,
            400..=499 => Outcome::NotStored,
            _ => Outcome::Unknown,
        };
        self.error(meaning, outcome, self.text(meaning, first, message))
    }

    /// The error of one entry of a batch.
    pub(crate) fn entry_error(&self, entry: &FailedEntry) -> SinkError {
        let code = entry.code.as_deref().unwrap_or_default();
        let meaning = classify([code], self.exchange.reply.status);
        let mut text = self.text(meaning, code, entry.message.as_deref());
        // `SenderFault` does not determine the class, because it is also set for throttling.
        text.push_str(match entry.sender_fault {
            Some(true) => " (SenderFault true)",
            _ => " (SenderFault false)",
        });
        let outcome = match meaning.class {
            CodeClass::Transient => Outcome::Unknown,
            CodeClass::Permanent | CodeClass::Config | CodeClass::Throttled => Outcome::NotStored,
        };
        let response = entry.message.as_deref().unwrap_or_default();
        self.error(meaning, outcome, text)
            .with_response(response.as_bytes(), self.exchange.credentials.secrets())
    }

    /// The error for a response from a proxy, a load balancer or another server.
    fn not_from_sqs(&self) -> SinkError {
        let status = self.exchange.reply.status;
        let text = match status {
            300..=399 => "redirects are not followed: correct endpoint or queue_url",
            _ => "the response is not from SQS: check endpoint and any proxy",
        };
        let meaning = CodeMeaning {
            code: "HttpStatus",
            class: match is_throttle_status(status) {
                true => CodeClass::Throttled,
                false => CodeClass::Transient,
            },
            hint: "",
        };
        self.error(meaning, Outcome::Unknown, text.to_owned())
    }

    fn error(&self, meaning: CodeMeaning, outcome: Outcome, text: String) -> SinkError {
        let code = meaning.code;
        self.exchange.reply.identify(match meaning.class {
            CodeClass::Permanent => SinkError::permanent(code, text),
            CodeClass::Config => SinkError::config(code, text),
            CodeClass::Throttled => SinkError::retry_after(self.pause(), outcome, code, text),
            CodeClass::Transient if self.exchange.credentials.have_expired_for_good(code) => {
                SinkError::transient(outcome, code, text).lasting()
            }
            CodeClass::Transient => SinkError::transient(outcome, code, text),
        })
    }

    /// The server's `Retry-After`, or else an exponential backoff.
    fn pause(&self) -> Duration {
        let value = self.exchange.reply.headers.get(header::RETRY_AFTER);
        value
            .and_then(|value| retry_after(value.to_str().ok()?, self.services.now()))
            .or(self.message.map(|sent| sent.backoff))
            .unwrap_or_else(|| throttle_after(NonZeroU32::MIN, self.services.draw()))
    }

    /// The hint for the operator, followed by the message from SQS.
    fn text(&self, meaning: CodeMeaning, spelling: &str, message: Option<&str>) -> String {
        let mut text = match self.message.filter(|it| !it.is_plain) {
            Some(_) => meaning.hint.to_owned(),
            None if meaning.code == "AccessDenied" && self.is_create() => {
                "grant sqs:CreateQueue on the queue".to_owned()
            }
            None if meaning.code == "QueueDoesNotExist" && self.is_create() => {
                "create the dead-letter queue first".to_owned()
            }
            None if meaning.code == "AccessDenied" => format!(
                "grant sqs:{} on the queue, or correct its name or URL: a missing queue can also \
                 cause this error",
                self.operation.iam_action()
            ),
            None => handle_hint(&meaning).to_owned(),
        };

        match meaning.code {
            UNKNOWN_CODE => text = format!("{text} (`{}`)", shown(normalise(spelling), 64)),
            code if concerns_resource(code) => text = format!("{text} ({})", self.request()),
            "InvalidSignature" | "RequestExpired" | "RequestTimeTooSkewed" => {
                if let Some(skew) = clock_skew(&self.exchange.reply, self.services.now()) {
                    text = format!("{text} ({skew})");
                }
            }
            _ => {}
        }

        match message {
            None => text,
            Some(message) if self.is_safe_to_quote(message) => {
                format!("{text}; SQS message: {}", shown(message, MAX_QUOTE))
            }
            Some(_) => format!(
                "{text}; the SQS message is withheld because it contains a secret or the payload"
            ),
        }
    }

    fn is_create(&self) -> bool {
        self.operation.target == CREATE_QUEUE.target
    }

    /// The action, the queue and the role, which tell the operator whose account is affected.
    fn request(&self) -> String {
        let request = format!(
            "sqs:{} on queue {}",
            self.operation.iam_action(),
            self.queue_url
        );
        match self.exchange.credentials.role_arn() {
            Some(role) => format!("{request} as role {role}"),
            None => request,
        }
    }

    /// Whether an error message contains neither a secret nor a part of the payload.
    fn is_safe_to_quote(&self, text: &str) -> bool {
        const PIECE: usize = 16;
        /// Shorter secrets, such as an emulator's `test`, would match by chance.
        const MIN_SECRET_BYTES: usize = 6;

        let mut secrets = self
            .exchange
            .credentials
            .secrets()
            .filter(|secret| secret.len() >= MIN_SECRET_BYTES);
        if secrets.any(|secret| text.contains(secret)) {
            return false;
        }

        let Some(sent) = self.message else {
            return true;
        };
        // Escape the text like the request, so that the two can be compared.
        let mut written = String::new();
        push_json_string(&mut written, text);
        // Any quotation of twice the length of a piece contains a whole piece.
        let characters: Vec<char> = written.chars().take(4 * 1_024).collect();
        !characters
            .chunks_exact(PIECE)
            .any(|piece| sent.json.contains(&piece.iter().collect::<String>()))
    }
}

/// Whether the owner of the queue or of its KMS key must act.
fn concerns_resource(code: &str) -> bool {
    matches!(
        code,
        "QueueDoesNotExist" | "AccessDenied" | "InvalidAddress"
    ) || code.starts_with("Kms")
}

/// The hint for a consumer or a queue handle, which lack the options of a sink.
fn handle_hint(meaning: &CodeMeaning) -> &'static str {
    match meaning.code {
        "QueueDoesNotExist" => "create the queue, or correct its name or URL",
        "InvalidParameterValue" => "SQS rejected a request parameter",
        "MissingRequiredParameter" => "a required request parameter is missing",
        "InvalidAddress" => {
            "the queue belongs to another region or host: compare its URL, region and endpoint"
        }
        "InvalidSecurity" => "SQS requires https: correct endpoint or the queue's URL",
        "RequestEntityTooLarge" => "a proxy in front of the queue rejects requests of this size",
        "QueueNameExists" => "the queue exists with other attributes: pass the same ones, or none",
        "QueueDeletedRecently" => "wait 60 seconds after deleting a queue before you create it",
        "PurgeQueueInProgress" => "SQS allows one purge of a queue in 60 seconds",
        "OverLimit" => "the queue has too many messages in flight",
        "ReceiptHandleIsInvalid" | "MessageNotInflight" => {
            "the visibility timeout has expired, or the receipt handle belongs to another queue"
        }
        _ => meaning.hint,
    }
}

/// The error for a response that SQS would never send.
pub(crate) fn unexpected(what: &str) -> SinkError {
    SinkError::transient(
        Outcome::Unknown,
        "UnexpectedReply",
        format!("{what}: check endpoint and any proxy"),
    )
}

pub(crate) fn not_json() -> SinkError {
    unexpected("the 200 response is not valid SQS JSON")
}

/// The error for a batch response without entries. `option` is the key that enables the batches.
pub(crate) fn empty_batch(option: &str) -> SinkError {
    SinkError::transient(
        Outcome::Unknown,
        "BatchEntryMissing",
        format!(
            "the batch response lists no entry: if the endpoint is an emulator, set {option} = false"
        ),
    )
}

/// The error code, if SQS rejected the whole request without executing it.
pub(crate) fn refusal_code(reply: &HttpReply) -> Option<&'static str> {
    if !(400..=499).contains(&reply.status) {
        return None;
    }
    let document = ErrorDocument::parse(&reply.body);
    Some(classify(codes(reply, &document), reply.status).code)
}

/// Whether the whole request was rejected because of its size.
pub(crate) fn is_too_long(reply: &HttpReply) -> bool {
    const CODES: [&str; 2] = ["BatchRequestTooLong", "RequestEntityTooLarge"];
    match reply.status {
        // Avoid parsing every successful response twice.
        200 => false,
        413 => true,
        _ => {
            let document = ErrorDocument::parse(&reply.body);
            let mut codes = codes(reply, &document).into_iter();
            codes.any(|code| CODES.contains(&normalise(code)))
        }
    }
}

/// The error codes in the headers and the body, in order of precedence.
fn codes<'a>(reply: &'a HttpReply, document: &'a ErrorDocument) -> Vec<&'a str> {
    let text_of = |name: &str| reply.headers.get(name)?.to_str().ok();
    let legacy = text_of("x-amzn-query-error").and_then(|value| Some(value.split_once(';')?.0));
    [
        text_of("x-amzn-errortype"),
        document.code.as_deref(),
        document.kind.as_deref(),
        legacy,
    ]
    .into_iter()
    .flatten()
    .filter(|code| !normalise(code).is_empty())
    .collect()
}

/// Whether the error message says that the signature's time was rejected.
fn is_clock_skew_message(message: Option<&str>) -> bool {
    message.is_some_and(|text| {
        text.starts_with("Signature expired") || text.starts_with("Signature not yet current")
    })
}

/// Describes the clock skew, if it is large enough to invalidate a signature.
fn clock_skew(reply: &HttpReply, now: SystemTime) -> Option<String> {
    const TOLERATED_SECONDS: u64 = 240;
    let ahead = reply.clock_ahead_of(now)?;
    let direction = match ahead > 0 {
        true => "behind",
        false => "ahead of",
    };
    let seconds = ahead.unsigned_abs() / 1_000;
    (seconds > TOLERATED_SECONDS)
        .then(|| format!("the host's clock is {seconds} s {direction} the service's"))
}

/// Parses a `Retry-After` header, which has whole or fractional seconds or an HTTP date. The result
/// is capped at [`RETRY_AFTER_CEILING`].
fn retry_after(value: &str, now: SystemTime) -> Option<Duration> {
    let value = value.trim();
    // `parse` would also accept `inf`, `nan` and negative numbers.
    if value.starts_with(|c: char| c.is_ascii_digit()) {
        let seconds: f64 = value.parse().ok()?;
        let seconds = seconds.min(RETRY_AFTER_CEILING.as_secs_f64());
        return Duration::try_from_secs_f64(seconds).ok();
    }
    let until = httpdate::parse_http_date(value).ok()?;
    let pause = until.duration_since(now).unwrap_or_default();
    Some(pause.min(RETRY_AFTER_CEILING))
}

/// The body of an error response from SQS or an emulator.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ErrorDocument {
    /// The member `code`.
    code: Option<String>,
    /// The member `__type`.
    kind: Option<String>,
    pub(crate) message: Option<String>,
}

impl ErrorDocument {
    /// Reads the string members. From the older XML protocol it reads only the code, because XML
    /// escapes could hide a quotation of the payload.
    pub(crate) fn parse(body: &[u8]) -> Self {
        if body.trim_ascii_start().starts_with(b"<") {
            return Self {
                code: code_of_xml(body),
                ..Self::default()
            };
        }

        let Ok(Value::Object(mut members)) = serde_json::from_slice(body) else {
            return Self::default();
        };
        let mut text = |name: &str| match members.remove(name) {
            Some(Value::String(text)) if !text.is_empty() => Some(text),
            _ => None,
        };
        Self {
            code: text("code").or_else(|| text("Code")),
            kind: text("__type"),
            message: text("message")
                .or_else(|| text("Message"))
                .or_else(|| text("errorMessage")),
        }
    }
}

/// The code of `<ErrorResponse><Error><Code>…</Code>`, or of the bare `<Error>`.
fn code_of_xml(body: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(body).ok()?;
    let (_, error) = text.split_once("<Error>")?;
    let (error, _) = error.split_once("</Error>")?;
    let (_, code) = error.split_once("<Code>")?;
    let (code, _) = code.split_once("</Code>")?;
    let is_code = !code.is_empty() && code.bytes().all(|byte| byte.is_ascii_graphic());
    (is_code && !code.contains(['<', '&'])).then(|| code.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::UNIX_EPOCH;

    #[test]
    fn an_error_document_is_read_in_every_dialect() {
        let read = |body: &str| {
            let document = ErrorDocument::parse(body.as_bytes());
            (document.code, document.kind, document.message)
        };
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(
            read(r#"{"__type":"com.amazonaws.sqs#X","message":"m"}"#),
            (None, some("com.amazonaws.sqs#X"), some("m"))
        );
        assert_eq!(
            read(r#"{"code":"X","Message":"m"}"#),
            (some("X"), None, some("m"))
        );
        assert_eq!(
            read(r#"{"code":403,"errorMessage":"m","__type":""}"#),
            (None, None, some("m"))
        );
        assert_eq!(
            read(r#"{"Code":"X","Message":"m"}"#),
            (some("X"), None, some("m"))
        );
        let response = "<?xml version=\"1.0\"?>\n<ErrorResponse xmlns=\"http://x/\"><Error>\
                        <Type>Sender</Type><Code>AWS.X</Code><Message>m</Message></Error>\
                        <RequestId>r</RequestId></ErrorResponse>";
        assert_eq!(read(response), (some("AWS.X"), None, None));
        let bare = " <Error><Code>X</Code></Error>";
        assert_eq!(read(bare), (some("X"), None, None));
        for body in [
            "",
            "<html></html>",
            "<Code>X</Code>",
            "<Error><Code></Code></Error>",
            "<Error><Code>X</Error></Code>",
            "<Error><Code>a <b>word</b></Code></Error>",
            "<Error><Code>&lt;</Code></Error>",
            "[1]",
            "\"text\"",
            "{\"__type\"",
        ] {
            assert_eq!(read(body), (None, None, None), "{body}");
        }
    }

    #[test]
    fn a_retry_after_is_seconds_or_a_date_and_at_most_an_hour() {
        // 2026-11-30T12:00:00Z
        let now = UNIX_EPOCH + Duration::from_secs(1_796_040_000);
        let ceiling = RETRY_AFTER_CEILING.as_millis();
        for (value, millis) in [
            ("7", 7_000),
            (" 0.25 ", 250),
            ("0", 0),
            ("Mon, 30 Nov 2026 12:00:30 GMT", 30_000),
            ("Mon, 30 Nov 2020 12:00:00 GMT", 0),
            ("1e30", ceiling),
            ("1e400", ceiling),
            ("99999999999999999999", ceiling),
            ("Fri, 31 Dec 9999 23:59:59 GMT", ceiling),
        ] {
            let pause = retry_after(value, now).map(|pause| pause.as_millis());
            assert_eq!(pause, Some(millis), "{value}");
        }
        for value in "|-1|-0|nan|NaN|inf|+5|7s|1,5|soon".split('|') {
            assert_eq!(retry_after(value, now), None, "{value}");
        }
    }
}
