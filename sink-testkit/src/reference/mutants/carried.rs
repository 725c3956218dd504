//! Sink mutants that lose, duplicate, alter or wrongly deduplicate messages.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::batch::Answer;
use dispatch_api::message::{Format, HeaderField, HeaderForwarding, Message, Redelivery};
use dispatch_api::plugin::Fingerprint;
use dispatch_api::{DeliveryContext, Envelope, ErrorClass, Outcome, Receipt, Sink, SinkError};
use tokio::time::timeout;

use super::changes::{in_text, is_code, with_body, with_headers};
use super::link::{Later, lock};
use super::parts::Call;
use super::plugin::world;
use super::{Mutant, Seam};
use crate::reference::broker::{Alphabet, MAX_BYTES, QueueKind};
use crate::reference::config::ReferenceConfig;
use crate::reference::mode::Mode;
use crate::reference::wire::{Entry, Request};

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant::new(
        "returns Ok and sends nothing",
        "what_is_delivered_is_read_back",
        "observed 0 messages",
        Seam::Deliver(|_| now(Ok(Receipt::new()))),
    ),
    Mutant::new(
        "returns Ok if the confirmation takes longer than 100 ms",
        "ok_means_that_the_destination_confirmed",
        "expected no result yet",
        Seam::Deliver(|call| {
            Box::pin(async move {
                let sending = tokio::spawn(async move { call.deliver().await });
                match timeout(Duration::from_millis(100), sending).await {
                    Ok(Ok(answer)) => answer,
                    _ => Ok(Receipt::new()),
                }
            })
        }),
    ),
    Mutant::new(
        "reports a message as rejected, but stores it",
        "a_message_too_large_is_refused_alone",
        "leaked rejection",
        Seam::Deliver(|call| {
            Box::pin(async move {
                let answer = call.deliver().await;
                if is_code(&answer, "MessageTooLarge") {
                    let roomy = |config: &mut ReferenceConfig| config.max_message_bytes = MAX_BYTES;
                    let sink = call.parts.reconfigured(roomy);
                    let _ = sink.deliver(&call.envelope, &call.ctx).await;
                }
                answer
            })
        }),
    ),
    Mutant::new(
        "fails the other deliveries when one message is too large",
        "a_message_too_large_is_refused_alone",
        "caller 0 of a few with a message too large: expected Ok",
        Seam::Answer(|call, answer| spread_error(call, answer, "MessageTooLarge")),
    ),
    Mutant::new(
        "sends every message to the destination of the host's first sink",
        "a_message_goes_to_its_own_destination",
        "misrouted: expected the message",
        Seam::Shared(|_| "one for all".to_owned()),
    ),
    Mutant::new(
        "sends every message to the broker's default destination",
        "what_is_delivered_is_read_back",
        "at hooks; observed it at default",
        Seam::Build(|options, services, honest| {
            let broker = &world(services)?.broker;
            broker.create("default", QueueKind::Plain, Alphabet::Any, MAX_BYTES);
            let mut options = options.clone();
            options["destination"] = "default".into();
            honest(&options)
        }),
    )
    .in_mode(Mode::Bare),
    Mutant::new(
        "truncates a message to 1,024 bytes",
        "every_envelope_arrives_as_it_is",
        "observed a body of 1024 bytes",
        Seam::Entry(|message| message.body.truncate(1_024)),
    )
    .in_mode(Mode::Bare),
    Mutant::new(
        "sends a large body inline although it is in the claim check",
        "a_large_body_goes_to_the_claim_check_once",
        "sent by reference: expected true",
        Seam::Attempt(|ctx| DeliveryContext::attempt(ctx.attempt_number())),
    ),
    Mutant::new(
        "sends an inline message of one byte over the limit",
        "a_message_over_the_limit_becomes_a_claim",
        "sent by reference: expected true",
        Seam::Counted(|message| message.encode().len() + metadata_bytes(message) - 1),
    ),
    Mutant::new(
        "stores a body that already has a claim",
        "a_large_body_goes_to_the_claim_check_once",
        "check-ins: expected 2; observed 5",
        Seam::Deliver(|call| {
            Box::pin(async move {
                if let (Some(store), Some(_)) =
                    (call.parts.services.claim_check(), call.ctx.claim())
                {
                    store.check_in(&call.envelope).await?;
                }
                call.deliver().await
            })
        }),
    ),
    Mutant::new(
        "returns Ok as soon as the message is buffered",
        "a_sink_works_on_every_thread",
        "lost",
        Seam::Deliver(|call| {
            call.deliver_later(1);
            now(Ok(Receipt::new()))
        }),
    ),
    Mutant::new(
        "works only on the thread that built it",
        "a_sink_works_on_every_thread",
        "deliver on another thread: expected Ok",
        Seam::Answer(|call, answer| match std::thread::current().id() {
            id if id == call.parts.own.home => answer,
            _ => Err(SinkError::permanent("WrongThread", "it lives elsewhere")),
        }),
    ),
    Mutant::new(
        "starts a delivery before its future is polled",
        "nothing_happens_unasked",
        "unsolicited messages",
        Seam::Deliver(|call| {
            let begun = tokio::spawn(async move { call.deliver().await });
            Box::pin(async move { begun.await.unwrap_or_else(|_| Ok(Receipt::new())) })
        }),
    ),
    Mutant::new(
        "creates a missing destination when it is built",
        "nothing_happens_unasked",
        "destinations after building",
        Seam::Build(|options, services, honest| {
            let name = options["destination"].as_str().unwrap_or_default();
            let broker = &world(services)?.broker;
            if !broker.queues().iter().any(|known| known == name) {
                broker.create(name, QueueKind::Ordered, Alphabet::Text, MAX_BYTES);
            }
            honest(options)
        }),
    ),
    Mutant::new(
        "trims the destination to 1,000 messages",
        "a_backlog_is_not_trimmed",
        "every acknowledged message arrives; observed 500",
        Seam::Answer(|call, result| {
            call.parts
                .broker
                .trim(&call.parts.config.destination, 1_000);
            result
        }),
    ),
    // Message content.
    Mutant::new(
        "replaces invalid UTF-8 in a body",
        "every_envelope_arrives_as_it_is",
        "the body of invalid UTF-8",
        Seam::Envelope(|_, envelope| {
            with_body(&envelope, |body| {
                String::from_utf8_lossy(body).into_owned().into()
            })
        }),
    ),
    Mutant::new(
        "treats a raw payload as text",
        "every_envelope_arrives_as_it_is",
        "format = \"raw\": the payload of invalid UTF-8: expected 3 bytes, unchanged; observed 9",
        Seam::Entry(|message| {
            message.body = String::from_utf8_lossy(&message.body).into_owned().into();
        }),
    )
    .in_mode(Mode::Bare),
    Mutant::new(
        "trims a raw payload, and sends it without attributes",
        "every_envelope_arrives_as_it_is",
        "no such message, but unknown ones of",
        Seam::Entry(|message| {
            if message.message().is_err() {
                message.body = message.body.trim_ascii().to_vec().into();
                message.attributes.clear();
            }
        }),
    )
    .in_mode(Mode::Bare),
    Mutant::new(
        "returns Ok for a raw payload that is not text, and sends nothing",
        "every_envelope_arrives_as_it_is",
        "the payload of invalid UTF-8: expected 3 bytes, unchanged; observed no such message",
        Seam::Deliver(|call| {
            let is_text = std::str::from_utf8(call.envelope.body()).is_ok();
            deliver_if(is_text || call.parts.config.format != Format::Raw, call)
        }),
    )
    .in_mode(Mode::Bare),
    Mutant::new(
        "leaves it to the broker to reject a raw payload",
        "every_envelope_arrives_as_it_is",
        "requests for the rejection of an empty body: expected 0; observed 1",
        Seam::Config(|config| config.mode = Mode::PlainSingle),
    )
    .in_mode(Mode::TextOnly),
    Mutant::new(
        "parses and re-encodes a JSON body",
        "every_envelope_arrives_as_it_is",
        "the body of keys out of order, and twice",
        Seam::Envelope(|_, envelope| {
            with_body(&envelope, |body| {
                match serde_json::from_slice::<serde_json::Value>(body) {
                    Ok(value) => value.to_string().into(),
                    Err(_) => body.to_vec(),
                }
            })
        }),
    ),
    Mutant::new(
        "deduplicates messages with equal bodies",
        "every_envelope_arrives_as_it_is",
        "the other of two equal bodies: expected a stored message",
        Seam::Deliver(|call| {
            let body = call.envelope.sha256().to_owned();
            let is_new =
                call.envelope.body().as_ref() != b"the same" || call.parts.own.is_new(body);
            deliver_if(is_new, call)
        }),
    ),
    Mutant::new(
        "panics on an empty body",
        "every_envelope_arrives_as_it_is",
        "deliver an empty body: expected Ok; observed transient: SinkPanicked",
        Seam::Envelope(|_, envelope| match envelope.body().is_empty() {
            true => std::panic::resume_unwind(Box::new("an empty body")),
            false => envelope,
        }),
    ),
    Mutant::new(
        "sorts headers by name",
        "every_envelope_arrives_as_it_is",
        "the field headers of",
        Seam::Envelope(|_, envelope| {
            with_headers(envelope, |all| {
                all.sort_by_key(|header| header.name().to_ascii_lowercase());
            })
        }),
    ),
    Mutant::new(
        "ignores the configured header forwarding",
        "every_envelope_arrives_as_it_is",
        "the field headers of a list of one header",
        Seam::Attempt(|ctx| ctx.with_forward_headers(HeaderForwarding::Default)),
    ),
    Mutant::new(
        "leaves the headers out of a direct delivery",
        "every_envelope_arrives_as_it_is",
        "the field headers of a direct delivery",
        Seam::Envelope(|ctx, envelope| match ctx.is_direct() {
            true => envelope.with_headers([]),
            false => envelope,
        }),
    ),
    Mutant::new(
        "continues the trace with a span of its own",
        "every_envelope_arrives_as_it_is",
        "the field traceparent of a traced hook",
        Seam::Entry(|message| {
            in_text(message, |text| {
                text.replace("-c41e07a95d3b6f28-", "-1111111111111111-")
            });
        }),
    ),
    Mutant::new(
        "writes the fields of a message in another order",
        "every_envelope_arrives_as_it_is",
        "the message of an empty body",
        Seam::Entry(|message| {
            in_text(message, |text| match text.strip_prefix(r#"{"v":1,"#) {
                Some(rest) => format!(r#"{{{},"v":1}}"#, rest.trim_end_matches('}')),
                None => text,
            });
        }),
    ),
    Mutant::new(
        "sends only the first six attributes",
        "every_envelope_arrives_as_it_is",
        "the names of the metadata of",
        Seam::Entry(|entry| entry.attributes.truncate(6)),
    ),
    Mutant::new(
        "omits the redelivery attribute of a retry copy",
        "every_envelope_arrives_as_it_is",
        "a copy for a retry: expected a stored message",
        Seam::Entry(|entry| {
            entry
                .attributes
                .retain(|(name, _)| name != Redelivery::ATTRIBUTE);
        }),
    ),
    Mutant::new(
        "replaces control characters in metadata with spaces",
        "every_envelope_arrives_as_it_is",
        "the field dedupe_key of U+0001 in metadata: expected it arrives unchanged",
        Seam::Envelope(|_, envelope| keyed(envelope, |key| key.replace(char::is_control, " "))),
    ),
    Mutant::new(
        "omits the tenant from the key",
        "every_envelope_arrives_as_it_is",
        "the key of an empty body",
        Seam::Entry(|entry| entry.key = Some("/harbor".to_owned())),
    ),
    Mutant::new(
        "sets a key although it declares none",
        "every_envelope_arrives_as_it_is",
        "declare Capability::Key",
        Seam::Entry(|entry| entry.key = Some("harbor".to_owned())),
    )
    .in_mode(Mode::PlainSingle),
    Mutant::new(
        "returns the receipt of the previous delivery",
        "every_envelope_arrives_as_it_is",
        "the receipt of zero bytes",
        Seam::Answer(|call, answer| {
            let receipt = answer?;
            let before = lock(&call.parts.own.receipt).replace(receipt.clone());
            Ok(before.unwrap_or(receipt))
        }),
    ),
    Mutant::new(
        "returns receipts although it declares none",
        "every_envelope_arrives_as_it_is",
        "declare Capability::Receipt",
        Seam::Answer(|_, answer| answer.map(|receipt| receipt.with_provider_id("made up"))),
    )
    .in_mode(Mode::Bare),
    Mutant::new(
        "sends a body of exactly inline_max_bytes by reference",
        "every_envelope_arrives_as_it_is",
        "the body of the largest inline body: expected inside the message",
        Seam::Config(|config| config.inline_max_bytes = size(config.inline_max_bytes.get() - 1)),
    ),
    Mutant::new(
        "replaces non-ASCII characters in headers",
        "text_of_every_script_arrives_as_it_is",
        "the field headers of headers of several scripts",
        Seam::Envelope(|_, envelope| {
            with_headers(envelope, |all| {
                for header in all {
                    let value = header.value().replace(|c: char| !c.is_ascii(), "?");
                    *header = HeaderField::new(header.name().to_owned(), value);
                }
            })
        }),
    ),
    Mutant::new(
        "rejects a message of exactly the limit",
        "a_message_counts_as_the_destination_counts_it",
        "exactly the limit: expected Ok",
        Seam::Counted(|message| message.encode().len() + metadata_bytes(message) + 1),
    ),
    Mutant::new(
        "counts characters instead of bytes",
        "a_message_counts_as_the_destination_counts_it",
        "deliver one byte more, characters of several bytes: expected an error",
        Seam::Counted(|message| message.encode().chars().count() + metadata_bytes(message)),
    ),
    Mutant::new(
        "has a default inline_max_bytes that exceeds the message limit",
        "a_message_counts_as_the_destination_counts_it",
        "a claimed body larger than any message: expected Ok",
        Seam::Config(|config| config.inline_max_bytes = size(MAX_BYTES)),
    ),
    Mutant::new(
        "classifies the destination's size rejection as transient",
        "the_limit_of_the_destination_is_followed",
        "the rejection: expected \"permanent\"",
        Seam::Class("MessageTooLarge", ErrorClass::Transient),
    ),
    Mutant::new(
        "classifies the broker's size rejection as transient, but not its own",
        "a_message_too_large_is_refused_alone",
        "with max_message_bytes raised: expected \"permanent\"; observed \"transient\"",
        Seam::Reply(|_, replied| match replied {
            Err(refusal) if refusal.code == "MessageTooLarge" => {
                "Internal".clone_into(&mut refusal.code);
            }
            _ => {}
        }),
    )
    .in_mode(Mode::Bare),
    Mutant::new(
        "sends more attributes than it declares",
        "every_envelope_arrives_as_it_is",
        "max_attributes: expected at most 9",
        Seam::Properties(|_, properties| properties.guarantees.max_attributes = Some(9)),
    ),
    // Deduplication.
    Mutant::new(
        "discards duplicates although it declares no deduplication",
        "repeats_are_recognised_as_declared",
        "batched: copies of 18 attempts: expected 18",
        Seam::Deliver(|call| deliver_if(!is_repeat(&call), call)),
    )
    .in_mode(Mode::PlainSingle),
    Mutant::new(
        "salts deduplication ids differently in every instance",
        "repeats_are_recognised_as_declared",
        "copies of 18 attempts",
        Seam::Request(|link, request| mark(request, &format!("{:?}", Arc::as_ptr(&link.own)))),
    ),
    Mutant::new(
        "gives replays and copies the deduplication id of the original",
        "repeats_are_recognised_as_declared",
        "copies of 18 attempts: expected 5; observed 1",
        Seam::Entry(|entry| entry.dedup_id = entry.dedup_id.take().map(|id| id[..36].to_owned())),
    ),
    Mutant::new(
        "deduplicates without declaring a scope",
        "each_sink_of_a_route_stores_its_copy",
        "read back: expected 2 messages; observed 1 messages",
        Seam::Properties(|_, properties| properties.guarantees.dedup_scope = None),
    ),
    Mutant::new(
        "declares another scope in every instance",
        "each_sink_of_a_route_stores_its_copy",
        "the deduplication scope of a second sink",
        Seam::Properties(|parts, properties| {
            let instance = format!("{:?}", Arc::as_ptr(&parts.own));
            properties.guarantees.dedup_scope = Some(Fingerprint::of([instance.as_bytes()]));
        }),
    ),
    Mutant::new(
        "deduplicates across destinations",
        "each_destination_stores_its_copy",
        "read back: expected 1 messages; observed 0 messages",
        Seam::Deliver(|call| {
            let id = call.ctx.deduplication_id(call.envelope.id());
            deliver_if(call.parts.host.is_new(id), call)
        }),
    ),
    Mutant::new(
        "invents an id for the receipt of a duplicate",
        "the_receipt_of_a_repeat_names_the_first",
        "the id in the receipt of the duplicate",
        Seam::Answer(|call, answer| match is_repeat(call) {
            true => answer.map(|receipt| receipt.with_provider_id("made up")),
            false => answer,
        }),
    ),
    Mutant::new(
        "deduplicates beyond the declared window",
        "a_repeat_after_the_window_is_stored_again",
        "messages after the window",
        Seam::Deliver(|call| deliver_if(!is_repeat(&call), call)),
    ),
    Mutant::new(
        "treats a lost response as a success",
        "a_lost_connection_loses_no_message",
        "expected an error; observed Ok",
        Seam::Answer(|_, answer| match is_code(&answer, "ConnectionLost") {
            true => Ok(Receipt::new()),
            false => answer,
        }),
    ),
    Mutant::new(
        "reports a message as not stored when its response is lost",
        "a_lost_connection_loses_no_message",
        "a reply is lost: expected Unknown",
        Seam::Outcome("ConnectionLost", Outcome::NotStored),
    ),
    Mutant::new(
        "generates a new deduplication id for each attempt",
        "a_lost_connection_loses_no_message",
        "duplicate",
        Seam::Request(|link, request| mark(request, &link.own.next().to_string())),
    ),
];

pub(super) fn now(answer: Answer) -> Later<Answer> {
    Box::pin(async { answer })
}

/// Delivers if `is_delivered` is true, and otherwise returns `Ok` without sending.
fn deliver_if(is_delivered: bool, call: Call) -> Later<Answer> {
    match is_delivered {
        true => Box::pin(async move { call.deliver().await }),
        false => now(Ok(Receipt::new())),
    }
}

/// If the result is an error with this code, makes the sink's other deliveries fail too.
pub(super) fn spread_error(call: &Call, answer: Answer, code: &'static str) -> Answer {
    if is_code(&answer, code) {
        call.parts.own.spoil(code);
    }
    answer
}

fn is_repeat(call: &Call) -> bool {
    let id = call.ctx.deduplication_id(call.envelope.id());
    !call.parts.own.is_new(id)
}

/// Appends a suffix to every deduplication id in a request.
fn mark(request: &mut Request, mark: &str) {
    for Entry { message, .. } in &mut request.entries {
        message.dedup_id = message.dedup_id.take().map(|id| format!("{id}-{mark}"));
    }
}

fn keyed(envelope: Envelope, change: fn(&str) -> String) -> Envelope {
    match envelope.dedupe_key().map(change) {
        Some(key) => envelope.with_dedupe_key(key),
        None => envelope,
    }
}

fn size(bytes: usize) -> std::num::NonZeroUsize {
    std::num::NonZeroUsize::new(bytes).unwrap_or(std::num::NonZeroUsize::MIN)
}

/// Returns the total size of the names and values of a message's attributes.
fn metadata_bytes(message: &Message<'_>) -> usize {
    let attributes = message.attributes();
    let bytes = attributes
        .iter()
        .map(|(name, value)| name.len() + value.len());
    bytes.sum()
}
