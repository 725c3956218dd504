//! Injects the conformance suite's faults into the in-process SQS server.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dispatch_api::message::EnvelopeId;
use http::{HeaderName, HeaderValue, StatusCode};
use serde_json::{Value, json};
use sink_testkit::conformance::{
    Destination, EntryFault, Fault, FaultScript, Garbage, Operation, Rule, SeenRequest,
    StoredMessage,
};
use sink_testkit::sqs::{
    self, Answer, RecordedRequest, SqsServer, wrong_attributes_digest, wrong_body_digest,
};

use crate::service::{queue_name, row, status_of};

/// Injects faults into `server`. Redirects point to `elsewhere`.
pub(crate) struct Script {
    pub(crate) server: Arc<SqsServer>,
    pub(crate) elsewhere: SqsServer,
    /// Whether acks and nacks are batched.
    pub(crate) is_batched: bool,
    /// The lease durations of this fixture's sources, in seconds.
    pub(crate) extensions: Arc<Mutex<BTreeSet<u64>>>,
}

impl Script {
    /// Records a source's lease duration, which identifies its extension requests.
    pub(crate) fn extends_by(&self, lease: Option<Duration>) {
        let mut extensions = self
            .extensions
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        extensions.extend(lease.map(|lease| lease.as_secs()));
    }

    /// Returns the SQS operations that implement an operation of the suite.
    fn requests_of(&self, operation: Operation) -> &'static [sqs::Operation] {
        match (operation, self.is_batched) {
            (Operation::Send, _) => &[
                sqs::Operation::SendMessage,
                sqs::Operation::SendMessageBatch,
            ],
            (Operation::Receive, _) => &[sqs::Operation::ReceiveMessage],
            (Operation::Ack, true) => &[sqs::Operation::DeleteMessageBatch],
            (Operation::Ack, false) => &[sqs::Operation::DeleteMessage],
            (Operation::Nack | Operation::Extend, _) => &[
                sqs::Operation::ChangeMessageVisibility,
                sqs::Operation::ChangeMessageVisibilityBatch,
            ],
            (other, _) => panic!("the fixture knows no request of {other:?}"),
        }
    }

    /// Returns a predicate for the requests of `operation`. A visibility change is an extension if
    /// every entry requests a full lease, and otherwise a nack. A nack whose delay equals the lease
    /// is therefore mistaken for an extension.
    fn is_of(&self, operation: Operation) -> impl Fn(&Value) -> bool + Send + Sync + 'static {
        let extensions = Arc::clone(&self.extensions);
        move |request| {
            let entries = match request["Entries"].as_array() {
                Some(entries) => entries,
                None => std::slice::from_ref(request),
            };
            let changes = entries.iter().filter(|it| it["ReceiptHandle"].is_string());
            let timeouts =
                Vec::from_iter(changes.filter_map(|it| it["VisibilityTimeout"].as_u64()));

            let extensions = extensions.lock().unwrap_or_else(PoisonError::into_inner);
            let extends = timeouts.iter().all(|seconds| extensions.contains(seconds));
            match operation {
                Operation::Extend => !timeouts.is_empty() && extends,
                Operation::Nack => !extends,
                _ => true,
            }
        }
    }

    fn translated(&self, operation: Operation, fault: Fault) -> sqs::Fault {
        let is_batch = self.is_batched || operation == Operation::Extend;
        match fault {
            Fault::HoldRequest(gate) => sqs::Fault::wait_before_storing(gate),
            Fault::HoldReply(gate) => sqs::Fault::wait_after_storing(gate),
            Fault::LoseRequest => sqs::Fault::reset(),
            Fault::LoseReply => sqs::Fault::reset().after_storing(),
            Fault::Silence => sqs::Fault::silence(),
            Fault::Row(name) => sqs::Fault::answer(row(&name)),
            Fault::UnknownError(code) => {
                sqs::Fault::answer(Answer::error_named("NeverSeenBefore", status(code)))
            }
            Fault::Throttle(hint) => {
                let answer = row("RequestThrottled");
                sqs::Fault::answer(match hint {
                    None => answer,
                    Some(hint) => {
                        let name = HeaderName::from_static("retry-after");
                        let value = HeaderValue::from_str(&hint);
                        answer.with_header(name, value.expect("hints are header values"))
                    }
                })
            }
            Fault::Garbage(garbage) => garbled(garbage),
            Fault::ForeignError(code, body) => {
                sqs::Fault::answer(Answer::new(status(code)).with_body(body))
            }
            Fault::Redirect => {
                let location = HeaderValue::from_str(&self.elsewhere.endpoint());
                let location = location.expect("an endpoint is a header value");
                let answer = Answer::new(StatusCode::TEMPORARY_REDIRECT);
                sqs::Fault::answer(answer.with_header(http::header::LOCATION, location))
            }
            Fault::WrongBodyDigest => sqs::Fault::results(wrong_body_digest),
            Fault::WrongAttributesDigest => sqs::Fault::results(wrong_attributes_digest),
            Fault::MissingDigests => sqs::Fault::results(|result| {
                result.retain(|name, _| !name.starts_with("MD5"));
            }),
            Fault::Entries(entries) => entries_of(entries),
            Fault::ReversedResults => sqs::Fault::changed(|answer| {
                let results = answer.get_mut("Successful").and_then(Value::as_array_mut);
                results.into_iter().for_each(|results| results.reverse());
            }),
            Fault::ForeignResult => sqs::Fault::foreign_entry("nobodys"),
            Fault::Gone if is_batch => sqs::Fault::entries(|_, _| {
                Some(sqs::EntryFault::failed("ReceiptHandleIsInvalid", true))
            }),
            Fault::Gone => sqs::Fault::answer(row("ReceiptHandleIsInvalid")),
            other => panic!("the fixture does not play {other:?}"),
        }
    }
}

impl FaultScript for Script {
    fn add(&self, destination: &Destination, rule: Rule) {
        let (name, is_of) = (destination.name().to_owned(), self.is_of(rule.operation));
        let fault = self.translated(rule.operation, rule.fault);
        let fault = fault.when(move |request| queue_name(request) == name && is_of(request));
        let fault = match rule.times {
            Some(times) => fault.after(rule.after).times(times),
            None => fault.after(rule.after).always(),
        };
        let request = match self.requests_of(rule.operation) {
            [only] => Some(*only),
            _ => None,
        };
        self.server.fault(request, fault);
    }

    fn clear(&self) {
        self.server.clear_faults();
    }

    fn played(&self) -> u64 {
        let requests = self.server.requests();
        requests.iter().filter(|request| request.faulted).count() as u64
    }

    fn requests(&self, destination: &Destination, operation: Operation) -> Vec<SeenRequest> {
        let (is_of, carrying) = (self.is_of(operation), self.requests_of(operation));
        let mut requests = self.server.requests();
        requests.retain(|request| {
            let json = request.json();
            request.operation.is_some_and(|it| carrying.contains(&it))
                && queue_name(&json) == destination.name()
                && is_of(&json)
        });
        requests.iter().map(seen).collect()
    }

    fn strayed(&self) -> usize {
        self.elsewhere.requests().len()
    }
}

/// Converts a recorded request to the suite's representation.
pub(crate) fn seen(request: &RecordedRequest) -> SeenRequest {
    let json = request.json();
    let alone = [json.clone()];
    let (entries, is_batch) = match json["Entries"].as_array() {
        Some(entries) => (&**entries, true),
        None => (&alone[..], false),
    };
    let text = |entry: &Value, key: &str| entry[key].as_str().map(str::to_owned);
    let mut seen = SeenRequest::new();
    for entry in entries {
        let body = text(entry, "MessageBody").unwrap_or_default();
        seen.bytes += body.len() + attribute_bytes(entry);
        seen.envelopes.push(StoredMessage::new(body).envelope_id());
        if is_batch {
            seen.entry_ids.push(text(entry, "Id").unwrap_or_default());
        }
        seen.dedup_ids.push(text(entry, "MessageDeduplicationId"));
        seen.keys.push(text(entry, "MessageGroupId"));
    }
    seen.signed_by = signer(request);
    seen
}

fn attribute_bytes(entry: &Value) -> usize {
    let attributes = entry["MessageAttributes"].as_object();
    attributes.map_or(0, |attributes| {
        attributes
            .iter()
            .map(|(name, value)| {
                let part = |key: &str| value[key].as_str().map_or(0, str::len);
                name.len() + part("DataType") + part("StringValue")
            })
            .sum()
    })
}

/// Returns the access key that signed the request.
fn signer(request: &RecordedRequest) -> Option<String> {
    let authorization = request.header("authorization")?;
    let (_, scope) = authorization.split_once("Credential=")?;
    let (key, _) = scope.split_once('/')?;
    Some(key.to_owned())
}

fn status(code: u16) -> StatusCode {
    StatusCode::from_u16(code).expect("the suite plays statuses of HTTP")
}

fn garbled(garbage: Garbage) -> sqs::Fault {
    let instead = |answer: Answer| sqs::Fault::answer(answer).after_storing();
    match garbage {
        // The response of a gateway that queues requests.
        Garbage::Empty => instead(Answer::new(StatusCode::ACCEPTED)),
        Garbage::Html => instead(Answer::html(StatusCode::OK)),
        Garbage::WrongTypes => instead(Answer::json(
            StatusCode::OK,
            &json!({ "MessageId": 7, "Successful": "all", "MD5OfMessageBody": [] }),
        )),
        Garbage::NoMessageId => sqs::Fault::results(|result| {
            result.remove("MessageId");
        }),
        Garbage::Truncated => sqs::Fault::truncated(),
        other => panic!("the fixture does not play {other:?}"),
    }
}

fn entries_of(entries: Vec<(EnvelopeId, EntryFault)>) -> sqs::Fault {
    let entries = entries.into_iter().map(|(id, what)| {
        let fault = match what {
            EntryFault::Row(name) => {
                let is_senders = status_of(&name).is_client_error();
                sqs::EntryFault::failed(name, is_senders)
            }
            EntryFault::Unmentioned => sqs::EntryFault::MissingAfterStoring,
            EntryFault::InBothLists => sqs::EntryFault::InBothLists,
            EntryFault::Twice => sqs::EntryFault::Repeated,
            EntryFault::WrongBodyDigest => sqs::EntryFault::Changed(wrong_body_digest),
            other => panic!("the fixture does not play {other:?}"),
        };
        (id.to_string(), fault)
    });
    let entries: Vec<(String, sqs::EntryFault)> = entries.collect();
    sqs::Fault::entries(move |_, body| {
        let (_, fault) = entries.iter().find(|(id, _)| body.contains(id))?;
        Some(fault.clone())
    })
}
