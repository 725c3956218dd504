//! Sink mutants that break cancellation, tenant isolation, ordering, draining or telemetry, or that
//! leak secrets.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dispatch_api::batch::{Answer, BatchSettings, QueueFull};
use dispatch_api::{Outcome, Receipt, SinkError};
use metrics::counter;
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::carried::{now, spread_error};
use super::link::{Later, Link, lock};
use super::parts::Call;
use super::{Mutant, Seam};
use crate::reference::broker::{KEYS, WIRE_LOG};
use crate::reference::mode::Mode;
use crate::reference::wire::{Refusal, Replied, Request};

const SENT: &str = "messaging_client_sent_messages_total";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant::new(
        "resends a cancelled delivery",
        "a_dropped_delivery_leaves_the_sink_usable",
        "duplicate",
        Seam::Dropped(|call| call.again()),
    )
    .in_mode(Mode::PlainSingle),
    Mutant::new(
        "fails every request after one is cancelled",
        "a_delivery_dropped_on_its_way_is_no_failure",
        "a delivery without a fault: expected Ok",
        Seam::Carry(|link, request| {
            Box::pin(async move {
                if link.own.next() > 0 {
                    return Err(Refusal::new("ConnectionLost"));
                }
                let replied = link.wire.call(request).await;
                link.own.back();
                replied
            })
        }),
    )
    .in_mode(Mode::PlainSingle),
    Mutant::new(
        "counts a cancelled delivery as failed",
        "a_delivery_dropped_on_its_way_is_no_failure",
        "counted as failed",
        Seam::Dropped(|_| counter!(SENT, "error_type" => "Cancelled").increment(1)),
    ),
    Mutant::new(
        "fails all in-flight deliveries when one is cancelled",
        "callers_that_leave_a_batch_take_nobody_along",
        "the neighbours of deliveries cancelled before sending: expected Ok",
        Seam::Dropped(|call| call.parts.own.spoil("Cancelled")),
    ),
    Mutant::new(
        "fails all in-flight deliveries when one times out",
        "callers_that_leave_a_batch_take_nobody_along",
        "the neighbours of a caller with a short deadline: expected Ok",
        Seam::Answer(|call, answer| spread_error(call, answer, "Timeout")),
    ),
    Mutant::new(
        "never frees the queue slot of a cancelled delivery",
        "a_dropped_delivery_makes_room_for_another",
        "round 1, with room for 2: expected the delivery waits",
        Seam::Deliver(|call| bounded(call, |settings| settings.queue_max_entries)),
    ),
    Mutant::new(
        "sends a message after its deadline, and reports it as not stored",
        "a_deadline_that_is_over_sends_nothing",
        "leaked rejection",
        Seam::Deliver(|mut call| {
            Box::pin(async move {
                let is_over = call.ctx.deadline().is_some_and(|it| it <= Instant::now());
                call.ctx = call
                    .ctx
                    .with_deadline(Instant::now() + Duration::from_secs(5));
                match (call.deliver().await, is_over) {
                    (_, true) => Err(SinkError::transient(Outcome::NotStored, "TooLate", "over")),
                    (answer, false) => answer,
                }
            })
        }),
    ),
    // Tenants and destinations.
    Mutant::new(
        "runs only one delivery at a time",
        "a_held_delivery_holds_up_nothing_unrelated",
        "deliveries beside one that is held: expected completion within",
        Seam::Deliver(one_by_one),
    )
    .in_mode(Mode::OrderedSingle),
    Mutant::new(
        "returns Ok for a queued delivery, and sends it later",
        "a_held_delivery_holds_up_nothing_unrelated",
        "deliveries beside one that is held: expected no result yet",
        Seam::Deliver(|call| match call.parts.own.next() {
            0 => Box::pin(async move { call.deliver().await }),
            _ => {
                call.deliver_later(0);
                now(Ok(Receipt::new()))
            }
        }),
    )
    .in_mode(Mode::TextOnly),
    Mutant::new(
        "ignores batch_max_inflight",
        "no_more_requests_at_once_than_configured",
        "open requests: expected 2; observed 4",
        Seam::Options(|options| drop(options.remove("batch_max_inflight"))),
    ),
    Mutant::new(
        "sends in order of arrival, without fairness between tenants",
        "a_flood_of_one_tenant_starves_no_other",
        "the small tenant's last message: expected among the first 19",
        Seam::Deliver(one_by_one),
    ),
    Mutant::new(
        "ignores batch_queue_max",
        "a_full_queue_asks_to_wait",
        "a delivery over batch_queue_max: expected an immediate rejection",
        Seam::Options(|options| drop(options.remove("batch_queue_max"))),
    ),
    Mutant::new(
        "applies the per-tenant queue limit to all tenants together",
        "a_full_queue_asks_to_wait",
        "a tenant beside one at its limit: expected Ok",
        Seam::Deliver(|call| bounded(call, |settings| settings.queue_max_tenant_entries)),
    ),
    // Order.
    Mutant::new(
        "delays every second message, so that the next one overtakes it",
        "awaited_messages_of_a_key_keep_their_order",
        "the order of one key",
        Seam::Deliver(|call| match call.parts.own.next() % 2 {
            0 => {
                call.deliver_later(200);
                now(Ok(Receipt::new()))
            }
            _ => Box::pin(async move { call.deliver().await }),
        }),
    ),
    Mutant::new(
        "starts each delivery after a different delay",
        "pipelined_messages_of_a_key_keep_their_order",
        "the order of one key",
        Seam::Deliver(|call| {
            let pause = Duration::from_millis(call.parts.own.next() * 7 % 40);
            Box::pin(async move {
                tokio::time::sleep(pause).await;
                call.deliver().await
            })
        }),
    ),
    Mutant::new(
        "sends every message in a request of its own, all at once",
        "one_request_of_a_key_at_a_time",
        "requests while the first is held: expected 1",
        Seam::Deliver(unbatched),
    ),
    Mutant::new(
        "sends a direct delivery without waiting for its key",
        "direct_messages_of_a_key_keep_their_order",
        "the order of one key",
        Seam::Deliver(|call| match call.ctx.is_direct() {
            true => unbatched(call),
            false => Box::pin(async move { call.deliver().await }),
        }),
    ),
    Mutant::new(
        "sends every request on the runtime of its first caller",
        "an_idle_runtime_blocks_no_other",
        "deliver beside an idle runtime",
        Seam::Deliver(|call| {
            Box::pin(async move {
                let first = call.parts.own.first_runtime.get_or_init(Handle::current);
                let _ = first.spawn(async {}).await;
                call.deliver().await
            })
        }),
    ),
    // Draining and closed connections.
    Mutant::new(
        "shares one client across the host, and closes it on the first drain",
        "a_drain_ends_one_sink_and_no_other",
        "expected Ok; observed transient: SinkClosed",
        Seam::Drain(|it| {
            it.parts.host.spoil("SinkClosed");
            Box::pin(async move { it.sink.drain(it.deadline).await })
        }),
    ),
    Mutant::new(
        "hangs in every drain after the first",
        "a_drain_ends_one_sink_and_no_other",
        "drain with deliveries in flight: expected completion within",
        Seam::Drain(|it| {
            Box::pin(async move {
                if it.parts.own.next() > 0 {
                    pending::<()>().await;
                }
                it.sink.drain(it.deadline).await
            })
        }),
    ),
    Mutant::new(
        "ignores the deadline of a drain",
        "a_drain_waits_for_replies_until_its_deadline",
        "a drain with a deadline: expected completion within",
        Seam::Drain(|it| {
            let late = it.deadline + Duration::from_secs(3_600);
            Box::pin(async move { it.sink.drain(late).await })
        }),
    ),
    Mutant::new(
        "never reconnects after the destination restarts",
        "a_restart_of_the_destination_needs_no_rebuild",
        "a delivery without a fault: expected Ok",
        Seam::Carry(never_reconnect),
    ),
    Mutant::new(
        "keeps using connections that the broker has closed",
        "an_idle_connection_that_was_closed_is_replaced",
        "a delivery without a fault: expected Ok",
        Seam::Carry(never_reconnect),
    ),
    Mutant::new(
        "leaks a task for each sink",
        "tasks_do_not_pile_up",
        "tasks after forty sinks",
        Seam::Drain(|it| {
            tokio::spawn(pending::<()>());
            Box::pin(async move { it.sink.drain(it.deadline).await })
        }),
    ),
    // Metrics, spans and logs.
    Mutant::new(
        "counts a message as sent before it is confirmed",
        "messages_are_counted_when_they_are_answered",
        "counted while the reply is held",
        Seam::Request(|_, _| counter!(SENT, "error_type" => "").increment(1)),
    ),
    Mutant::new(
        "puts the envelope's id into a label",
        "metrics_and_spans_have_their_names",
        "labels: expected no id, tenant or source",
        Seam::Answer(|call, answer| {
            counter!("deliveries", "id" => call.envelope.id().to_string()).increment(1);
            answer
        }),
    ),
    Mutant::new(
        "records metrics although it declares none",
        "metrics_and_spans_have_their_names",
        "undeclared metrics: expected none",
        Seam::Request(|_, _| counter!(SENT, "error_type" => "").increment(1)),
    )
    .in_mode(Mode::Bare),
    Mutant::new(
        "writes a warning for every failed message",
        "an_outage_does_not_flood_the_log",
        "warnings of thirty failures",
        Seam::Answer(|_, answer| {
            answer.inspect_err(|error| tracing::warn!(%error, "a delivery failed"))
        }),
    ),
    Mutant::new(
        "resends a message when the metrics recorder panics",
        "a_broken_recorder_changes_no_answer",
        "duplicate",
        Seam::Answer(|call, answer| {
            let counted = std::panic::catch_unwind(|| counter!("deliveries").increment(1));
            if counted.is_err() {
                call.again();
            }
            answer
        }),
    )
    .in_mode(Mode::PlainBatched),
    // Secrets and payloads.
    Mutant::new(
        "logs the body at trace level",
        "payloads_are_told_nowhere",
        "a log record or span: expected no secret and no payload",
        Seam::Answer(|call, answer| {
            tracing::trace!(body = ?call.envelope.body(), "delivered");
            answer
        }),
    ),
    Mutant::new(
        "shows the first half of its secret in Debug output",
        "secrets_are_told_nowhere",
        "the Debug of the sink: expected no secret and no payload; observed one, its first half",
        Seam::Properties(|parts, properties| {
            let secret = &parts.config.secret;
            properties.debug = format!("Sink {{ secret: {}… }}", &secret[..secret.len() / 2]);
        }),
    ),
    Mutant::new(
        "writes the basic authentication header to the wire log",
        "secrets_are_told_nowhere",
        "a log record or span: expected no secret and no payload; observed one, in base64",
        Seam::Request(|_, request| {
            let secrets = KEYS.iter().find(|(key_id, _)| *key_id == request.key_id);
            let header = STANDARD.encode(format!("{secrets:?}"));
            tracing::trace!(target: WIRE_LOG, authorization = %header, "request");
        }),
    ),
    Mutant::new(
        "includes its secret in a panic message",
        "secrets_are_not_in_panic_texts",
        "the panic message: expected no secret and no payload; observed one, in plain text",
        Seam::Deliver(|call| {
            let has_runtime = Handle::try_current().is_ok();
            assert!(has_runtime, "no runtime for {}", call.parts.config.secret);
            Box::pin(async move { call.deliver().await })
        }),
    ),
    Mutant::new(
        "uses the credentials of a destination's first sink for all its sinks",
        "credentials_are_never_mixed",
        "signed by the other credentials",
        Seam::Shared(|config| config.destination.clone()),
    ),
    Mutant::new(
        "pools connections by every option except the database",
        "sharing_changes_nothing",
        "a sink with link.database = 15 beside one with the fixture's options: expected the result \
         that it gives alone",
        Seam::Shared(|it| {
            let name = it.destination.rsplit('/').next();
            let login = (&it.host, &it.key_id, &it.secret, it.vault.is_some());
            let limits = (it.inline_max_bytes, it.max_message_bytes, it.timeout);
            format!("{:?}", (name, login, limits, it.batching, it.format))
        }),
    ),
    Mutant::new(
        "pools idle connections by server, without the credentials",
        "credentials_are_never_mixed",
        "signed by the other credentials",
        Seam::Deliver(|mut call| {
            Box::pin(async move {
                if let Some(idle) = lock(&call.parts.host.idle).pop() {
                    call.sink = idle;
                }
                let result = call.deliver().await;
                lock(&call.parts.host.idle).push(call.sink);
                result
            })
        }),
    ),
];

/// Bypasses the batcher, which is responsible for ordering.
fn unbatched(mut call: Call) -> Later<Answer> {
    call.sink = Arc::new(call.parts.reconfigured(|config| config.batching = None));
    Box::pin(async move { call.deliver().await })
}

/// Runs the sink's deliveries one at a time, in order of arrival.
fn one_by_one(call: Call) -> Later<Answer> {
    Box::pin(async move {
        let _turn = call.parts.own.turn.acquire().await;
        call.deliver().await
    })
}

/// Rejects deliveries above a limit. The count is shared by all tenants, and is not decremented
/// when a delivery is cancelled.
fn bounded(call: Call, ceiling: fn(&BatchSettings) -> usize) -> Later<Answer> {
    Box::pin(async move {
        let room = call.parts.config.batching.as_ref().map_or(0, ceiling);
        if call.parts.own.next() >= room as u64 {
            call.parts.own.back();
            return Err(QueueFull::Entries.into_error(Duration::from_millis(1)));
        }
        let answer = call.deliver().await;
        call.parts.own.back();
        answer
    })
}

/// Sends the request, unless an earlier one has failed or has not completed.
pub(super) fn never_reconnect(link: Link, request: Request) -> Later<Replied> {
    Box::pin(async move {
        if link.own.next() > 0 {
            return Err(Refusal::new("NotSent"));
        }
        let replied = link.wire.call(request).await;
        if replied.is_ok() {
            link.own.back();
        }
        replied
    })
}
