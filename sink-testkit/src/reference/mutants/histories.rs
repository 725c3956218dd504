//! Mutants that keep state after its cause has gone, or that share state between sinks. Each models
//! a bug that was reported against the client library named in the comment above it.

use std::future::pending;
use std::time::Duration;

use dispatch_api::batch::Answer;
use dispatch_api::{Outcome, Receipt, Sink as _, SinkError};
use tokio::time::{sleep, timeout};

use super::changes::is_code;
use super::link::{Later, lock};
use super::parts::Call;
use super::{Mutant, Seam};
use crate::reference::mode::Mode;

const HISTORY: &str = "no_history_loses_a_message_or_breaks_a_sink";
const OWN_RESULTS: &str = "concurrent_deliveries_get_their_own_results";
const LOST: &str = "lost: expected every acknowledged message";
const STUCK: &str = "a delivery without a fault: expected Ok";
const MISSING: &str = "DestinationMissing";
const DISCONNECTED: &str = "ConnectionLost";

pub(super) const MUTANTS: &[Mutant] = &[
    // redis-rs/redis-rs#1252
    Mutant::new(
        "reuses a connection after a timeout unless its response has already arrived",
        HISTORY,
        LOST,
        Seam::Deliver(reuses_after_a_timeout),
    )
    .in_mode(Mode::PlainSingle),
    Mutant::new(
        "takes a late response for that of a delivery which started before it arrived",
        "a_late_reply_answers_nobody_else",
        LOST,
        Seam::Deliver(reuses_after_a_timeout),
    ),
    // awspring/spring-cloud-aws#1239
    Mutant::new(
        "caches a failed first lookup of the destination",
        HISTORY,
        STUCK,
        Seam::Answer(|call, result| {
            if call.parts.own.next() == 0 && is_code(&result, MISSING) {
                call.parts.own.spoil(MISSING);
            }
            result
        }),
    ),
    // confluentinc/librdkafka#3009
    Mutant::new(
        "never reactivates a destination that it has used and then found deleted",
        HISTORY,
        STUCK,
        Seam::Answer(|call, result| {
            if has_succeeded(call, &result) && is_code(&result, MISSING) {
                call.parts.own.spoil(MISSING);
            }
            result
        }),
    ),
    // php-amqplib/php-amqplib#823
    Mutant::new(
        "keeps writing to a shared channel that another sink's missing destination has closed",
        HISTORY,
        LOST,
        Seam::Deliver(|call| {
            Box::pin(async move {
                let (host, name) = (&call.parts.host, &call.parts.config.destination);
                if host.has_seen(MISSING) && !host.has_seen(name) {
                    return Ok(Receipt::new());
                }
                let result = call.deliver().await;
                if is_code(&result, MISSING) {
                    host.is_new(MISSING.to_owned());
                    host.is_new(name.clone());
                }
                result
            })
        }),
    ),
    // doujiang24/lua-resty-kafka#62
    Mutant::new(
        "shares one client between sinks of different servers",
        HISTORY,
        "misrouted: expected the message",
        Seam::Deliver(|call| {
            Box::pin(async move {
                let own = call.parts.config.host.clone();
                let [first, _] = call.parts.host.first([own, String::new()]);
                let shared = call.parts.reconfigured(|config| config.host = first);
                shared.deliver(&call.envelope, &call.ctx).await
            })
        }),
    ),
    // nats-io/stan.py#9
    Mutant::new(
        "never frees the slot of an acknowledgement that timed out, and has four",
        HISTORY,
        STUCK,
        Seam::Answer(|call, result| {
            if is_code(&result, "Timeout") && call.parts.own.next() == 3 {
                call.parts.own.spoil("TooManyPending");
            }
            result
        }),
    ),
    // mosquito/aio-pika#98
    Mutant::new(
        "keeps counting confirmations after a reconnect, so that none matches",
        HISTORY,
        STUCK,
        Seam::Answer(|call, result| {
            if has_succeeded(call, &result) && is_code(&result, DISCONNECTED) {
                call.parts.own.is_new(DISCONNECTED.to_owned());
            }
            match result {
                Ok(_) if call.parts.own.has_seen(DISCONNECTED) => Err(timed_out()),
                result => result,
            }
        }),
    ),
    // redpanda-data/connect#2935
    Mutant::new(
        "pauses an ordering key after an error and never resumes it",
        HISTORY,
        STUCK,
        Seam::Deliver(|call| {
            Box::pin(async move {
                let key = format!(
                    "{:?}/{}",
                    call.envelope.tenant_id(),
                    call.envelope.source_id()
                );
                if call.parts.own.has_seen(&key) {
                    return Err(SinkError::transient(Outcome::NotStored, "Paused", "paused"));
                }
                call.deliver()
                    .await
                    .inspect_err(|_| _ = call.parts.own.is_new(key))
            })
        }),
    ),
    // alanxz/rabbitmq-c#362
    Mutant::new(
        "returns Ok for the first write to a connection that a restart has closed",
        HISTORY,
        LOST,
        Seam::Answer(|_, result| match result {
            Err(error) if error.code() == DISCONNECTED && error.outcome() == Outcome::NotStored => {
                Ok(Receipt::new())
            }
            result => result,
        }),
    ),
    // akka/alpakka#851
    Mutant::new(
        "stays in the connecting state if its first connection fails",
        HISTORY,
        "an attempt: expected completion within",
        Seam::Deliver(|call| {
            Box::pin(async move {
                if call.parts.own.has_seen(DISCONNECTED) {
                    return pending().await;
                }
                let result = call.deliver().await;
                if call.parts.own.next() == 0 && is_code(&result, DISCONNECTED) {
                    call.parts.own.is_new(DISCONNECTED.to_owned());
                }
                result
            })
        }),
    ),
    // confluentinc/librdkafka#488
    Mutant::new(
        "fails every delivery in flight when one is throttled",
        OWN_RESULTS,
        "leaked rejection",
        Seam::Deliver(|call| shares_errors(call, "Throttled")),
    )
    .in_mode(Mode::PlainSingle),
    Mutant::new(
        "fails every delivery in flight when one has no destination",
        OWN_RESULTS,
        "the sink's error: config: DestinationMissing",
        Seam::Deliver(|call| shares_errors(call, MISSING)),
    )
    .in_mode(Mode::Bare),
    // redis/node-redis#689
    Mutant::new(
        "overlooks a rejection that only the real broker produces",
        "a_write_that_the_broker_rejects_is_not_acknowledged",
        LOST,
        Seam::Answer(|_, result| match is_code(&result, "QueueFull") {
            true => Ok(Receipt::new()),
            false => result,
        }),
    ),
];

/// Propagates an error with this code to all of the host's deliveries that end at the same time.
fn shares_errors(call: Call, code: &'static str) -> Later<Answer> {
    Box::pin(async move {
        let result = call.deliver().await;
        let shared = &call.parts.host.spoiled;
        if is_code(&result, code) {
            *lock(shared) = result.clone().err();
        }
        sleep(Duration::from_millis(1)).await;
        let error = lock(shared).clone();
        sleep(Duration::from_millis(1)).await;
        *lock(shared) = None;
        error.map_or(result, Err)
    })
}

fn timed_out() -> SinkError {
    SinkError::transient(Outcome::Unknown, "Timeout", "no response")
}

/// Whether this or an earlier delivery of the sink has succeeded.
fn has_succeeded(call: &Call, result: &Answer) -> bool {
    if result.is_ok() {
        call.parts.own.is_new("Ok".to_owned());
    }
    call.parts.own.has_seen("Ok")
}

fn reuses_after_a_timeout(call: Call) -> Later<Answer> {
    Box::pin(async move {
        let Call {
            envelope,
            ctx,
            parts,
            ..
        } = call;
        let patient = parts.reconfigured(|config| config.timeout = Duration::from_secs(60));
        let mut own = tokio::spawn(async move { patient.deliver(&envelope, &ctx).await });

        let mut earlier = lock(&parts.own.unread)
            .take()
            .filter(|it| !it.is_finished());
        let is_reused = earlier.is_some();
        let response = timeout(parts.config.timeout, earlier.as_mut().unwrap_or(&mut own)).await;
        if response.is_err() && !is_reused {
            *lock(&parts.own.unread) = Some(own);
        }

        response
            .ok()
            .and_then(Result::ok)
            .unwrap_or_else(|| Err(timed_out()))
    })
}
