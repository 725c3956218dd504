//! Source mutants with defects in receiving.

use std::time::Duration;

use dispatch_api::consume::Settlement;
use dispatch_api::message::Message;
use tokio::time::timeout;

use super::changes::{DAY, ack_of, rebuilt, retain, set_error_code};
use super::{Mutant, Seam};
use crate::conformance::Operation;
use crate::reference::broker::{Alphabet, MAX_BYTES};
use crate::reference::mode::Mode;
use crate::reference::wire::body_digest;
use crate::reference::wire::{Refusal, Reply};

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant::new(
        "ends each body with a line break",
        "receive_matches_what_was_sent",
        "the body of a hook: expected the",
        Seam::Received(|received, _| {
            rebuilt(&received, |_, body, _| {
                *body = [body, &b"\n"[..]].concat().into();
            })
        }),
    ),
    Mutant::new(
        "decodes each body as text",
        "receive_matches_what_was_sent",
        "the body of a message with every byte value: expected the 256 bytes that were put; \
         observed 512 bytes, which differ from offset 128",
        Seam::Received(|received, _| {
            rebuilt(&received, |_, body, _| {
                *body = String::from_utf8_lossy(body).into_owned().into();
            })
        }),
    ),
    Mutant::new(
        "trims the white space around a body",
        "receive_matches_what_was_sent",
        "the body of a message with line breaks: expected",
        Seam::Received(|received, _| {
            rebuilt(&received, |_, body, _| {
                *body = body.slice_ref(body.trim_ascii());
            })
        }),
    ),
    Mutant::new(
        "takes the first read of a body for all of it",
        "receive_matches_what_was_sent",
        "the body of the largest message: expected the 262144 bytes that were put; observed 65536 \
         bytes",
        Seam::Received(|received, _| rebuilt(&received, |_, body, _| body.truncate(65_536))),
    ),
    Mutant::new(
        "drops the attributes of a message",
        "receive_matches_what_was_sent",
        "the attribute ankusa_source: expected",
        Seam::Received(|received, _| received.with_attributes(Vec::new())),
    ),
    Mutant::new(
        "drops the key of a message",
        "receive_matches_what_was_sent",
        "the key: expected Some(",
        Seam::Received(|received, _| received.with_group(None)),
    ),
    Mutant::new(
        "skips messages that are not hooks",
        "receive_matches_what_was_sent",
        "expected 6; observed 2\nnot received: a message of incomplete JSON (12 bytes), ",
        Seam::Reply(|_, reply| {
            retain(reply, |handed| {
                Message::decode(&handed.message.body).is_ok()
            });
        }),
    ),
    Mutant::new(
        "reports an unordered subscription as ordered",
        "receive_matches_what_was_sent",
        "whether `properties` has an order: expected false; observed true",
        Seam::Settings(|settings| settings.is_ordered = true),
    )
    .in_mode(Mode::PlainSingle),
    Mutant::new(
        "returns from a receive without waiting for a message",
        "receive_waits_for_a_first_message",
        "an empty receive: expected a wait",
        Seam::Settings(|settings| settings.wait = Duration::ZERO),
    ),
    Mutant::new(
        "waits for a message beyond the configured time",
        "receive_waits_for_a_first_message",
        "receive: expected completion within",
        Seam::Settings(|settings| settings.wait = DAY),
    ),
    Mutant::new(
        "returns an error if the queue is empty",
        "receive_waits_for_a_first_message",
        "receive: expected Ok",
        Seam::Reply(|_, reply| {
            if matches!(reply, Ok(Reply::Messages(messages)) if messages.is_empty()) {
                *reply = Err(Refusal::new("Empty"));
            }
        }),
    ),
    Mutant::new(
        "does not add the wait of a receive to its timeout",
        "receive_waits_for_a_first_message",
        "an empty receive with a wait of 7s and a timeout of 5s: expected Ok",
        Seam::Carry(|link, request| {
            Box::pin(async move {
                let replied = timeout(Duration::from_secs(5), link.wire.call(request)).await;
                replied.unwrap_or_else(|_| Err(Refusal::new("Timeout")))
            })
        }),
    ),
    Mutant::new(
        "holds the messages of a cancelled receive forever",
        "receive_dropped_while_waiting_loses_nothing",
        "remaining messages: expected all of them arrive",
        Seam::Cancelled(None),
    ),
    Mutant::new(
        "releases the messages of a cancelled receive",
        "receive_is_cancel_safe",
        "the count of deliveries: expected Some(1)",
        Seam::Cancelled(Some(Settlement::Retry)),
    ),
    Mutant::new(
        "creates a missing queue",
        "missing_or_forbidden_destination_is_config",
        "the destinations: expected",
        Seam::Open(|_, broker, settings| {
            if !broker.queues().contains(&settings.queue) {
                broker.create(&settings.queue, settings.kind, Alphabet::Text, MAX_BYTES);
            }
        }),
    ),
    Mutant::new(
        "classifies a permission error as transient",
        "missing_or_forbidden_destination_is_config",
        "the class of a forbidden destination: expected Some(Config)",
        Seam::Reply(|_, reply| set_error_code(reply, "Internal")),
    ),
    Mutant::new(
        "gives each source a group of its own",
        "receive_consumers_compete",
        "messages of both consumers: expected 20 messages, each once",
        Seam::Settings(|settings| {
            settings.group = format!("{}-{}", settings.group, fastrand::u64(..));
        }),
    )
    .in_mode(Mode::PlainSingle),
    Mutant::new(
        "treats all groups as one",
        "receive_groups_each_get_all",
        "received deliveries: expected 5; observed 0",
        Seam::Settings(|settings| settings.has_groups = false),
    )
    .in_mode(Mode::PlainSingle),
    Mutant::new(
        "delivers every message to each group although it declares no groups",
        "receive_groups_each_get_all",
        "unexpected deliveries: expected 0; observed 5",
        Seam::Settings(|settings| settings.has_groups = true),
    ),
    Mutant::new(
        "reads a queue whose name is a prefix of the configured one",
        "receive_destinations_do_not_mix",
        "remaining messages: expected all of them arrive",
        Seam::Settings(|settings| settings.queue.truncate("hooks".len())),
    ),
    Mutant::new(
        "prefetches more messages than it declares",
        "receive_prefetch_is_bounded",
        "messages in flight after a receive of 2: expected from 2 to 2",
        Seam::Also(|request, _| {
            let is_receive = request.operation == Operation::Receive;
            is_receive.then(|| request.clone())
        }),
    ),
    Mutant::new(
        "uses the body of a message as its id, which Debug shows",
        "debug_shows_no_payload_and_no_secret",
        "expected no secret and no payload",
        Seam::Received(|received, _| {
            rebuilt(&received, |id, body, _| {
                *id = String::from_utf8_lossy(body).into_owned();
            })
        }),
    ),
    Mutant::new(
        "reports a failed receive as empty",
        "receive_failures_are_errors_and_lose_nothing",
        "receive 1 with LoseRequest: expected an error; observed Ok",
        Seam::Reply(|request, reply| {
            if request.operation == Operation::Receive && reply.is_err() {
                *reply = Ok(Reply::Messages(Vec::new()));
            }
        }),
    ),
    Mutant::new(
        "has no timeout for a receive",
        "receive_failures_are_errors_and_lose_nothing",
        "receive: expected completion within",
        Seam::Settings(|settings| settings.timeout = DAY),
    ),
    Mutant::new(
        "classifies every receive error as transient",
        "receive_error_classes_are_the_tables",
        "the row DestinationMissing: expected Some(\"config\"); observed Some(\"transient\")",
        Seam::Reply(|_, reply| set_error_code(reply, "Internal")),
    ),
    Mutant::new(
        "does not compare a body with its digest",
        "receive_with_a_wrong_digest_is_not_delivered",
        "deliveries with a wrong digest: expected 0; observed 1",
        Seam::Reply(|_, reply| {
            if let Ok(Reply::Messages(messages)) = reply {
                for handed in messages {
                    handed.body_digest = body_digest(&handed.message);
                }
            }
        }),
    ),
    Mutant::new(
        "acks a message that does not match its digest",
        "receive_with_a_wrong_digest_is_not_delivered",
        "received deliveries: expected 1; observed 0",
        Seam::Also(|request, reply| {
            ack_of(request, reply, |handed| {
                handed.body_digest != body_digest(&handed.message)
            })
        }),
    ),
];
