//! Parses the sink's messages for the fault proxy, and builds a stream's error responses to them.

use std::io;

use bytes::Bytes;
use dispatch_api::ErrorClass::{self, Config, Permanent, RetryAfter, Transient};
use dispatch_api::Outcome::{self, NotStored, Unknown};
use serde_json::json;
use sink_testkit::conformance::{Fault, FrameReader, Garbage, ProxyRequest, Wire};

use crate::fixture::{key_of, without_subject};
use crate::live::wire::{Frame, Session, read_frame};

/// A stream error: the sink's code for it, the server's error number, and the server's description.
type Refusal = (&'static str, u32, &'static str);

/// The errors that a stream can return, grouped by status and by the class and outcome that the
/// sink reports for them.
pub(crate) const REFUSALS: &[(u16, ErrorClass, Outcome, &[Refusal])] = &[
    (
        400,
        Permanent,
        NotStored,
        &[
            ("MessageTooLarge", 10054, "message size exceeds maximum"),
            ("HeadersTooLarge", 10097, "header size exceeds maximum"),
        ],
    ),
    (
        400,
        Config,
        NotStored,
        &[("StreamSealed", 10109, "invalid operation on sealed stream")],
    ),
    (
        404,
        Config,
        NotStored,
        &[("NoStream", 10059, "stream not found")],
    ),
    (
        503,
        Config,
        NotStored,
        &[("JetStreamNotEnabled", 10039, "jetstream not enabled")],
    ),
    (
        503,
        RetryAfter(std::time::Duration::ZERO),
        NotStored,
        &[
            ("StreamFull", 10077, "maximum messages exceeded"),
            ("InsufficientResources", 10023, "insufficient resources"),
            ("ResourcesExceeded", 10002, "resource limits exceeded"),
        ],
    ),
    (
        429,
        RetryAfter(std::time::Duration::ZERO),
        NotStored,
        &[("TooManyRequests", 10167, "too many requests")],
    ),
    (
        503,
        Transient,
        Unknown,
        &[
            ("JetStreamUnavailable", 10008, "temporarily unavailable"),
            ("StreamOffline", 10118, "stream is offline"),
            ("StoreFailed", 10077, "error opening msg block file"),
        ],
    ),
    (
        409,
        Transient,
        Unknown,
        &[("DuplicateInProcess", 10158, "duplicate message id")],
    ),
    (
        400,
        Transient,
        NotStored,
        &[("StreamError", 10071, "wrong last sequence: 1")],
    ),
];

/// The fault proxy's state for one connection of the sink.
#[derive(Clone, Default)]
pub(crate) struct Publishing(Session);

impl Wire for Publishing {
    async fn read(from: &mut FrameReader) -> io::Result<Option<Bytes>> {
        read_frame(from).await
    }

    fn request(&mut self, frame: &Bytes) -> Option<ProxyRequest> {
        let frame = self.0.sent(frame);
        // The sink's messages are the only frames that it sends with headers.
        if frame.verb() != "HPUB" {
            return None;
        }
        let subject = frame.word(1);
        // The subjects of a template begin with the stream's name.
        let stream = subject.split('.').next().unwrap_or_default();
        let headers = frame.headers();
        let id = headers.iter().find(|(name, _)| name == "Nats-Msg-Id");
        let mut request = ProxyRequest::with_message(stream, frame.payload.clone());
        request.key = self.0.key(frame.word(2));
        request.seen.bytes = frame.size();
        request.seen.signed_by = self.0.user.clone();
        request.seen.dedup_ids = vec![id.map(|(_, id)| without_subject(id))];
        request.seen.keys = vec![key_of(subject)];
        Some(request)
    }

    fn answered(&mut self, frame: &Bytes) -> String {
        self.0.key_of_reply(&Frame::parse(frame))
    }

    fn answer(&mut self, fault: &Fault, request: &Bytes, reply: Option<&Bytes>) -> Bytes {
        let payload = match (fault, reply) {
            (Fault::Row(name), _) => row(name),
            (Fault::Throttle(None), _) => row("TooManyRequests"),
            (Fault::UnknownError(code), _) => refusal(*code, 99_999, "never seen before"),
            (Fault::ForeignError(_, body), _) => body.clone().into_bytes(),
            (Fault::Garbage(garbage), Some(reply)) => {
                garbled(*garbage, &Frame::parse(reply).payload)
            }
            other => panic!("the profile does not declare {other:?}"),
        };
        self.0.reply(&Frame::parse(request), None, &payload)
    }
}

fn refusal(code: u16, number: u32, text: &str) -> Vec<u8> {
    let error = json!({ "code": code, "err_code": number, "description": text });
    let reply = json!({ "error": error, "stream": "any", "seq": 0 });
    reply.to_string().into_bytes()
}

fn row(wanted: &str) -> Vec<u8> {
    let mut rows = REFUSALS.iter().flat_map(|(status, _, _, refusals)| {
        let row = move |(name, number, text): &Refusal| (*status, *name, *number, *text);
        refusals.iter().map(row)
    });
    let row = rows.find(|(_, name, ..)| *name == wanted);
    let (status, _, number, text) =
        row.expect("the suite injects only errors that the profile lists");
    refusal(status, number, text)
}

/// Returns a corrupt payload to send in place of a stream's reply.
fn garbled(garbage: Garbage, reply: &[u8]) -> Vec<u8> {
    match garbage {
        Garbage::Empty => Vec::new(),
        Garbage::Html => b"<html><body>It works!</body></html>".to_vec(),
        Garbage::WrongTypes => br#"{"stream":7,"seq":"first"}"#.to_vec(),
        Garbage::NoMessageId => br#"{"stream":"any"}"#.to_vec(),
        _ => reply[..reply.len() / 2].to_vec(),
    }
}
