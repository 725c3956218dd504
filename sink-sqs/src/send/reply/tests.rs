use super::*;
use crate::credentials::Credentials;
use crate::errors::Exchange;
use crate::send::batch::tests::nowhere;
use crate::send::message::MessageFields;
use dispatch_api::ErrorClass;
use dispatch_api::plugin::{Clock, HostServices};
use dispatch_api::retry::RETRY_AFTER_CEILING;
use proptest::prelude::*;
use std::borrow::Cow;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const QUEUE_URL: &str = "http://127.0.0.1:1/000000000000/hooks";
const MISSING_QUEUE: &str =
    r#"{"__type":"com.amazonaws.sqs#QueueDoesNotExist","message":"no such queue"}"#;

const BODY: &str = "sink ✓, a body that is long enough to be repeated by a careless server";
const ATTRIBUTE: &str = "river of words that could be repeated";

fn message() -> EncodedMessage {
    let fields = MessageFields {
        body: BODY,
        quoted_body: &format!("\"{BODY}\""),
        attributes: vec![("zeta", Cow::Borrowed(ATTRIBUTE))],
        group_id: None,
        deduplication_id: None,
        delay_seconds: None,
        trace_header: None,
        size: 0,
    };
    EncodedMessage::new(&fields, NonZeroU32::MIN, &nowhere())
}

/// A clock fixed at 2026-11-30T12:00:00Z.
#[derive(Debug)]
struct Noon;

impl Clock for Noon {
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_796_040_000)
    }
}

/// The backoff of a throttled first attempt: a fraction of 500 ms, determined by the seed below.
const FIRST_DRAW: ErrorClass = ErrorClass::RetryAfter(Duration::from_nanos(328_519_756));

fn reply(status: u16, headers: &[(&'static str, &str)], body: &str) -> HttpReply {
    let headers = headers.iter();
    HttpReply {
        status,
        headers: headers
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect(),
        body: body.as_bytes().to_vec(),
    }
}

fn read(reply: HttpReply) -> Answer {
    in_context(reply, |context| read_reply(context, &message()))
}

fn in_context<T>(reply: HttpReply, read: impl FnOnce(&ReplyContext<'_>) -> T) -> T {
    let keys = ("AKIDCANARY", "secret-canary", Some("token-canary"));
    let credentials = Credentials::new(keys.0, keys.1, keys.2, "test");
    read(&ReplyContext {
        exchange: &Exchange { reply, credentials },
        queue_url: QUEUE_URL,
        operation: crate::wire::SEND_MESSAGE,
        services: &HostServices::new().with_clock(Arc::new(Noon)).with_seed(1),
        message: None,
    })
}

fn error(status: u16, headers: &[(&'static str, &str)], body: &str) -> SinkError {
    read(reply(status, headers, body)).unwrap_err()
}

/// Builds a `SendMessage` response with the given body digest.
fn sent(body_md5: &str, more: &str) -> HttpReply {
    let body = format!(r#"{{"MessageId":"m-1","MD5OfMessageBody":"{body_md5}"{more}}}"#);
    reply(200, &[], &body)
}

#[test]
fn a_200_with_both_digests_is_a_receipt() {
    let attributes = message().attributes_md5.unwrap();
    let more = format!(r#","MD5OfMessageAttributes":"{attributes}","SequenceNumber":"18""#);
    let receipt = read(sent(&message().body_md5.to_string(), &more)).unwrap();
    assert_eq!(receipt.provider_id.as_deref(), Some("m-1"));
    assert_eq!(receipt.sequence.as_deref(), Some("18"));
}

#[test]
fn a_wrong_digest_is_an_error_whose_outcome_is_unknown() {
    let other = "0".repeat(32);
    let attributes = format!(r#","MD5OfMessageAttributes":"{other}""#);
    let right = message().body_md5.to_string();
    let of_attributes = message().attributes_md5.unwrap().to_string();
    for (reply, expected, got) in [
        (sent(&other, ""), &right, &*other),
        (sent(&right, &attributes), &of_attributes, &*other),
        (sent("a payload", ""), &right, "a malformed one"),
    ] {
        let error = read(reply).unwrap_err();
        let digests = format!("expected {expected}, got {got}");
        assert!(error.text().ends_with(&digests), "{error}");
        assert_eq!(error.code(), "Md5Mismatch");
        assert_eq!(error.class(), ErrorClass::Transient);
        assert_eq!(error.outcome(), Outcome::Unknown);
    }
}

#[test]
fn a_missing_id_or_digest_of_the_attributes_is_accepted_because_that_of_the_body_proves_it() {
    let body = format!(r#"{{"MD5OfMessageBody":"{}"}}"#, message().body_md5);
    assert_eq!(read(reply(200, &[], &body)).unwrap(), Receipt::new());
}

#[test]
fn null_in_the_reply_to_a_batch_is_absent_and_an_odd_entry_is_its_own_answer_alone() {
    let body = format!(
        r#"{{"Successful":[null,{{"Id":"0","MessageId":null,"MD5OfMessageBody":"{}"}},
            {{"Id":"1","MD5OfMessageBody":[7]}}],"Failed":null}}"#,
        message().body_md5
    );
    let messages = [message(), message()];
    let (answers, unknown) = in_context(reply(200, &[], &body), |context| {
        read_batch_reply(context, &messages)
    });
    assert_eq!(*answers[0].as_ref().unwrap(), Receipt::new());
    assert_eq!(answers[1].as_ref().unwrap_err().code(), "UnexpectedReply");
    assert_eq!(unknown, 0);
}

#[test]
fn every_other_success_is_unexpected() {
    for (status, body) in [
        (200, ""),
        (200, "{}"),
        (200, "<html>"),
        (200, "{\"MD5OfMessageBody\":"),
        (200, MISSING_QUEUE),
        (202, ""),
        (204, ""),
    ] {
        let error = error(status, &[], body);
        assert_eq!(error.code(), "UnexpectedReply", "{status} {body}");
        assert_eq!(error.class(), ErrorClass::Transient);
        assert_eq!(error.outcome(), Outcome::Unknown);
        assert_eq!(error.status(), Some(status));
    }
}

#[test]
fn one_missing_queue_in_every_dialect_is_one_error_whose_document_decides() {
    let legacy = "AWS.SimpleQueueService.NonExistentQueue;Sender";
    let document = |code: &str| format!(r#"{{"__type":"{code}","message":"m"}}"#);
    let link = "QueueDoesNotExist:http://internal.example/";
    let xml = "<ErrorResponse><Error><Code>QueueDoesNotExist</Code><Message>canary</Message></Error>\
               </ErrorResponse>";
    for (headers, body) in [
        (vec![("x-amzn-query-error", legacy)], document("Sender")),
        (
            vec![("x-amzn-query-error", "AccessDenied;Sender")],
            MISSING_QUEUE.to_owned(),
        ),
        (vec![("x-amzn-errortype", link)], document("com.x#Other")),
        (vec![], document("AWS.SimpleQueueService.NonExistentQueue")),
        (vec![], r#"{"Code":"QueueDoesNotExist"}"#.to_owned()),
        (vec![], xml.to_owned()),
        (vec![("x-amzn-query-error", legacy)], String::new()),
    ] {
        let error = error(400, &headers, &body);
        assert_eq!(error.code(), "QueueDoesNotExist", "{headers:?} {body}");
        assert_eq!(error.class(), ErrorClass::Config);
        assert!(
            error
                .text()
                .contains("create the queue or correct queue_url")
        );
        assert!(error.text().contains(QUEUE_URL) && !error.text().contains("canary"));
    }
}

#[test]
fn a_throttle_is_the_servers_pause_or_one_that_grows_at_any_status_and_whoever_is_to_blame() {
    let asked = |pause| ErrorClass::RetryAfter(pause);
    for (status, code, retry_after, expected) in [
        (403, "com.amazonaws.sqs#RequestThrottled", "", FIRST_DRAW),
        (
            400,
            "com.amazon.coral.availability#ThrottlingException",
            "",
            FIRST_DRAW,
        ),
        (400, "KMS.ThrottlingException", "-5", FIRST_DRAW),
        (503, "ServiceUnavailable", "later", FIRST_DRAW),
        (
            400,
            "ThrottlingException",
            "120",
            asked(Duration::from_secs(120)),
        ),
        (
            400,
            "ThrottlingException",
            "1e30",
            asked(RETRY_AFTER_CEILING),
        ),
    ] {
        let headers = [
            ("x-amzn-query-error", "x;Sender"),
            ("retry-after", retry_after),
        ];
        let error = error(status, &headers, &format!(r#"{{"__type":"{code}"}}"#));
        assert_eq!(error.class(), expected, "{code} {retry_after}");
    }
}

#[test]
fn an_error_of_the_service_is_not_stored_below_500_but_for_an_internal_failure() {
    for (status, code, outcome) in [
        (400, "OverLimit", Outcome::NotStored),
        (403, "ExpiredTokenException", Outcome::NotStored),
        (500, "OverLimit", Outcome::Unknown),
        (503, "OverLimit", Outcome::Unknown),
        (400, "InternalFailure", Outcome::Unknown),
    ] {
        let error = error(status, &[], &format!(r#"{{"__type":"{code}"}}"#));
        assert_eq!(error.outcome(), outcome, "{status} {code}");
    }
}

#[test]
fn a_reply_that_is_not_the_services_is_judged_by_its_status_and_never_shown() {
    for (status, body) in [
        (502, "<html>canary</html>"),
        (500, ""),
        (302, "canary"),
        (403, r#"{"message":"canary"}"#),
        (404, r#"["canary"]"#),
        (418, "\"canary\""),
    ] {
        let error = error(status, &[], body);
        assert_eq!(error.code(), "HttpStatus", "{status}");
        assert_eq!(error.class(), ErrorClass::Transient);
        assert_eq!(error.outcome(), Outcome::Unknown);
        assert_eq!(error.status(), Some(status));
        assert!(!error.to_string().contains("canary"));
    }
    for status in [429, 503] {
        let class = error(status, &[("retry-after", "3")], "").class();
        assert_eq!(class, ErrorClass::RetryAfter(Duration::from_secs(3)));
    }
}

#[test]
fn the_services_words_and_an_unknown_code_are_quoted_on_one_short_line() {
    let text = |message: &str| {
        let document = serde_json::json!({"__type": "com.x#BrandNewException", "message": message});
        let error = error(400, &[], &document.to_string());
        assert_eq!(error.code(), "ServiceError");
        error.text().to_owned()
    };
    let quoted = text("Reason: must be shorter\nthan 1024 bytes.");
    assert!(quoted.contains("`BrandNew`"), "{quoted}");
    assert!(quoted.ends_with("SQS message: Reason: must be shorter\\nthan 1024 bytes."));
    assert!(text(&"x".repeat(10_000)).len() < 600);
}

#[test]
fn words_that_repeat_a_secret_or_the_message_are_withheld() {
    for message in [
        "the canonical string has x-amz-security-token:token-canary".to_owned(),
        "AKIDCANARY is not known".to_owned(),
        "it is secret-canary".to_owned(),
        format!("value {BODY} is refused"),
        format!("value {ATTRIBUTE} is refused"),
    ] {
        let body = serde_json::json!({"__type": "AccessDenied", "message": message}).to_string();
        let error = error(403, &[], &body);
        for forbidden in ["canary", "CANARY", "careless", "river"] {
            assert!(!format!("{error} {error:?}").contains(forbidden), "{error}");
        }
    }
}

#[test]
fn a_refused_signature_shows_how_far_the_clocks_are_apart() {
    for (date, expected) in [
        (
            "Mon, 30 Nov 2026 12:20:00 GMT",
            "(the host's clock is 1200 s behind the service's)",
        ),
        (
            "Mon, 30 Nov 2026 11:50:00 GMT",
            "(the host's clock is 600 s ahead of the service's)",
        ),
        ("Mon, 30 Nov 2026 12:01:00 GMT", "check the host's clock"),
    ] {
        let error = error(
            403,
            &[("date", date)],
            r#"{"__type":"InvalidSignatureException"}"#,
        );
        assert!(error.text().ends_with(expected), "{error}");
    }
}

#[test]
fn the_request_id_is_kept_where_it_can_be_one() {
    let with_id = |id: &str| error(400, &[("x-amzn-requestid", id)], MISSING_QUEUE);
    assert_eq!(with_id("r-1").request_id(), Some("r-1"));
    assert_eq!(with_id(&"r".repeat(129)).request_id(), None);
    assert_eq!(with_id("two words").request_id(), None);
}

proptest! {
    #[test]
    fn any_reply_gives_an_answer_and_ok_only_with_the_digest(
        status in 200_u16..600,
        names in proptest::collection::vec(
            prop::sample::select(vec![
                "x-amzn-errortype", "x-amzn-query-error", "x-amzn-requestid", "retry-after", "date",
            ]),
            0..4,
        ),
        value in "[ -~]{0,40}",
        body in prop_oneof![
            proptest::collection::vec(any::<u8>(), 0..60),
            "\\{\"(__type|[cC]ode|message|MD5OfMessageBody)\":\"[ -~]{0,40}\"\\}".prop_map(String::into_bytes),
            "(<Error>|<Code>|</Code>|</Error>|[ -~é]){0,12}".prop_map(String::into_bytes),
        ],
    ) {
        let headers = names
            .into_iter()
            .map(|name| (name.parse().unwrap(), value.parse().unwrap()))
            .collect();
        let error = read(HttpReply { status, headers, body }).unwrap_err();
        prop_assert_eq!(error.status(), Some(status));
        prop_assert!(error.text().len() < 1_000);
        if let ErrorClass::RetryAfter(pause) = error.class() {
            prop_assert!(pause <= RETRY_AFTER_CEILING);
        }
    }
}
