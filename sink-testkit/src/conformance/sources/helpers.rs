//! Helpers of the source cases, which run consumers and compare received messages.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use dispatch_api::consume::{
    Consumer, ConsumerReport, ConsumerSettings, Received, SettleError, Settlement, Stop,
};
use dispatch_api::message::Message;
use tokio::time::Instant;

use crate::conformance::context::Context;
use crate::conformance::queue::Queue;
use crate::conformance::{Capability, Checked, StoredMessage, check, check_eq};

/// The messages that handlers saw, in order.
#[derive(Clone, Default)]
pub(super) struct Seen(Arc<Mutex<Vec<String>>>);

impl Seen {
    /// Records a message, and returns how many times it was seen before.
    pub(super) fn note(&self, id: &str) -> usize {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let before = seen.iter().filter(|seen| *seen == id).count();
        seen.push(id.to_owned());
        before
    }

    pub(super) fn all(&self) -> Vec<String> {
        let seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        seen.clone()
    }
}

/// Runs a consumer with up to `concurrency` concurrent handlers until `stop` is triggered.
pub(super) async fn consume<R>(
    queue: &Queue<'_>,
    concurrency: usize,
    stop: Stop,
    handler: impl Fn(Received) -> R + Send + Sync + 'static,
) -> ConsumerReport
where
    R: Future<Output = Settlement> + Send + 'static,
{
    let mut settings = ConsumerSettings::default();
    settings.concurrency = concurrency
        .try_into()
        .expect("the concurrency of a case is at least 1");
    let subscription = Arc::clone(&queue.subscription);
    Consumer::new(settings)
        .run(subscription, handler, stop)
        .await
}

/// Runs a consumer, and stops it once the number of `Ack` results from `handler` reaches `acks`.
pub(super) async fn until_acked<R>(
    queue: &Queue<'_>,
    acks: usize,
    handler: impl Fn(Received) -> R + Send + Sync + 'static,
) -> Checked<ConsumerReport>
where
    R: Future<Output = Settlement> + Send + 'static,
{
    let profile = queue.context.profile;
    let grace = profile.wait + profile.timeout * 2;
    let stop = Stop::new();
    let left = Arc::new(AtomicUsize::new(acks));
    let consuming = consume(queue, 8, stop.clone(), move |received| {
        let (stop, left, handling) = (stop.clone(), Arc::clone(&left), handler(received));
        async move {
            let settlement = handling.await;
            if settlement == Settlement::Ack && left.fetch_sub(1, Ordering::SeqCst) == 1 {
                stop.by(Instant::now() + grace);
            }
            settlement
        }
    });
    queue.context.ended("consume", consuming).await
}

/// Returns `"ok"`, or the name of the settlement's error.
pub(super) fn outcome(settled: &Result<(), SettleError>) -> &'static str {
    settled.as_ref().map_or_else(SettleError::as_str, |()| "ok")
}

/// Checks that the received body and attributes match the message that was put.
///
/// A retry copy is published by a sink, which may encode the same hook differently.
pub(super) fn check_content(
    context: &Context<'_>,
    put: &StoredMessage,
    (body, attributes): (&[u8], &[(String, Bytes)]),
) -> Checked {
    if !(context.has(Capability::Copies) && is_same_hook(&put.body, body)) {
        check_body(&format!("hook {}", put.envelope_id()), &put.body, body)?;
    }
    check_attributes(put, attributes)
}

/// Checks that the message with this name has the body that was put. A failure shows only sizes.
pub(super) fn check_body(name: &str, put: &[u8], seen: &[u8]) -> Checked {
    let (size, offset) = (seen.len(), common_prefix(put, seen));
    check(
        put == seen,
        &format!("the body of {name}"),
        format!("the {} bytes that were put", put.len()),
        format!("{size} bytes, which differ from offset {offset}"),
    )
}

/// Returns the number of leading bytes that two bodies share.
pub(super) fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    let pairs = one.iter().zip(other);
    pairs.take_while(|(one, other)| one == other).count()
}

pub(super) fn check_attributes(put: &StoredMessage, attributes: &[(String, Bytes)]) -> Checked {
    for (name, value) in &put.attributes {
        let mut seen = attributes.iter().filter(|(known, _)| known == name);
        let is_same = seen.next().is_some_and(|(_, seen)| seen == value);
        let step = format!("the attribute {name}");
        check(
            is_same,
            &step,
            "the value that was put",
            "a different value, or no such attribute",
        )?;
    }
    Ok(())
}

fn is_same_hook(put: &[u8], seen: &[u8]) -> bool {
    let (Ok(put), Ok(seen)) = (Message::decode(put), Message::decode(seen)) else {
        return false;
    };
    put.id == seen.id
        && put.source_id == seen.source_id
        && put.tenant_id == seen.tenant_id
        && put.received_at == seen.received_at
        && put.content_type == seen.content_type
        && put.headers == seen.headers
        && put.content == seen.content
        && put.idempotency_key() == seen.idempotency_key()
}

/// Checks that a redelivery has the same key as the first delivery. The broker id and the send time
/// must also match, unless the source retries by publishing a copy.
pub(super) fn check_identity(context: &Context<'_>, first: &Received, again: &Received) -> Checked {
    check_eq("the key", &first.group(), &again.group())?;
    if context.has(Capability::Copies) {
        return Ok(());
    }

    let advise = |it| context.advise(it, Capability::Copies, "retries by publishing a copy");
    check_eq("the broker's id", &first.id(), &again.id()).map_err(advise)?;
    let is_same = first.sent_at() == again.sent_at();
    check(
        is_same,
        "the time of sending",
        "the same time",
        "a different time",
    )
    .map_err(advise)
}
