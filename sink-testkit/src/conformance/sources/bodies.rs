//! The case for the content of messages, which must arrive unchanged whatever their bytes and size.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::slice;

use bytes::Bytes;
use dispatch_api::consume::{GroupOrder, Settlement};
use futures_util::FutureExt as _;
use tokio::time::timeout;

use super::helpers::{check_attributes, check_body, common_prefix};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::queue::{Deliveries, Queue};
use crate::conformance::{
    Capability, Case, Checked, Destination, Failure, StoredMessage, check_eq,
};

pub(super) const CASES: &[Case] = &[case!(
    receive_matches_what_was_sent,
    "every message arrives unchanged with its attributes and key, including a message of the \
     maximum size, messages that are not hooks, and every byte value that the broker can store"
)];

/// The size of the largest test body if the profile declares no limit. A client needs several reads
/// for a body of this size.
const LARGE: usize = 256 * 1024;

/// A message, and its name in reports.
type Named = (&'static str, StoredMessage);

async fn receive_matches_what_was_sent(context: &Context<'_>) -> Checked {
    let sent = text_messages(context);
    let destination = context.destination().await?;
    if context.destinations().await?.is_empty() {
        let text = "`destinations` lists nothing after `create` made a destination";
        return Err(Failure::of_kit("list the destinations", text));
    }
    let messages = Vec::from_iter(sent.iter().map(|(_, message)| message.clone()));
    context.put(&destination, &messages).await?;

    // The largest message can keep a busy machine from extending a short lease.
    let (options, plan) = (context.ample_lease(), context.plan_for(&destination));
    let queue = context.subscribe_with(destination, options, plan).await?;
    let is_ordered = context.has(Capability::Order);
    let has_order = queue.subscription.properties().order != GroupOrder::Unordered;
    let checked = check_eq("whether `properties` has an order", &is_ordered, &has_order);
    checked.map_err(|failure| {
        failure.with_note("an ordered source, and no other, sets `ordering` in Profile::guarantees")
    })?;

    all_arrive(&queue, sent).await?;
    queue.expect_unsettled(0).await?;

    // These come last, because a rejected body may leave the fixture's connection unusable.
    let line_breaks = Bytes::from_static(b" \ta\nb\rc\r\n\r\nd \r\n");
    let every_byte = (0..=u8::MAX).collect();
    for (name, body) in [
        ("a message with line breaks", line_breaks),
        ("a message with every byte value", every_byte),
    ] {
        arrives_if_stored(&queue, (name, StoredMessage::new(body).with_key("berth"))).await?;
    }
    Ok(())
}

/// Returns messages that every broker can store.
fn text_messages(context: &Context<'_>) -> Vec<Named> {
    let foreign = |key: &str, body: &'static str| StoredMessage::new(body).with_key(key);
    vec![
        ("a hook", context.hook()),
        (
            "a hook with non-ASCII text",
            context.hook_of("größer \\u{1F4E6} \\t"),
        ),
        (
            "a message of incomplete JSON",
            foreign("berth-0", r#"{"v":1,"id":"#),
        ),
        (
            "a message of an unknown version",
            foreign("berth-1", r#"{"v":99,"parcel":"none"}"#),
        ),
        (
            "a message of plain text",
            foreign("berth-2", "ship 14 has docked at quay 7"),
        ),
        ("the largest message", largest(context)),
    ]
}

/// Returns the largest message that fits the profile's limit, as the destination counts it.
fn largest(context: &Context<'_>) -> StoredMessage {
    let limit = context.profile.guarantees.max_message_bytes;
    // The bytes vary, so that a missing or misplaced chunk is detected.
    let body = (0..limit.unwrap_or(LARGE)).map(|at| b'a' + (at / 977 % 26) as u8);
    let body: Bytes = body.collect();
    let of_size = |size: usize| StoredMessage::new(body.slice(..size)).with_key("berth-3");
    let Some(limit) = limit else {
        return of_size(LARGE);
    };

    // The overhead may grow with the body, as that of an encoding does.
    let search = || {
        let (mut fitting, mut excessive) = (0, limit + 1);
        while excessive - fitting > 1 {
            let size = fitting.midpoint(excessive);
            match context.fixture.accounted(&of_size(size)) <= limit {
                true => fitting = size,
                false => excessive = size,
            }
        }
        fitting
    };
    // A fixture that also serves a sink may be able to count only hooks.
    let size = catch_unwind(AssertUnwindSafe(search)).ok();
    of_size(size.filter(|size| *size > 0).unwrap_or(limit))
}

/// Receives the messages, checks that they are unchanged, and acknowledges them.
async fn all_arrive(queue: &Queue<'_>, mut sent: Vec<Named>) -> Checked {
    let context = queue.context;
    let mut deliveries = Deliveries::new();
    let taken = queue.take_into(&mut deliveries, sent.len()).await;

    // A corrupt body comes first, because it can be the reason why a later receive failed.
    for delivery in &deliveries {
        let received = delivery.received();
        let (name, put) = sent.remove(most_similar(&sent, received.body()));
        check_body(name, &put.body, received.body())?;
        check_attributes(&put, received.attributes())?;
        if context.has(Capability::Order) {
            check_eq("the key", &put.key.as_deref(), &received.group())?;
        }
    }
    taken.map_err(|failure| {
        let describe = |(name, put): &Named| format!("{name} ({} bytes)", put.body.len());
        let missing = Vec::from_iter(sent.iter().map(describe)).join(", ");
        failure.with_note(&format!("not received: {missing}"))
    })?;

    for delivery in deliveries {
        context.settle_ok(delivery, Settlement::Ack).await?;
    }
    Ok(())
}

/// Returns the index of the message that has this body or, if it is corrupt, most likely had it.
fn most_similar(sent: &[Named], body: &[u8]) -> usize {
    let distance = |put: &[u8]| {
        let differing = body.len() - common_prefix(put, body);
        (differing, put.len().abs_diff(body.len()))
    };
    let index = (0..sent.len()).min_by_key(|index| distance(&sent[*index].1.body));
    index.expect("no more messages are taken than were sent")
}

/// Checks a message that a broker or its fixture may be unable to store. If so, the case ends as
/// not proved.
async fn arrives_if_stored(queue: &Queue<'_>, (name, message): Named) -> Checked {
    let context = queue.context;
    let unproved = |reason: &str| Err(Failure::unproved(format!("{name} ({reason})")));
    if !is_put(context, &queue.destination, &message).await {
        return unproved("Fixture::put rejects it");
    }

    let Err(failure) = all_arrive(queue, vec![(name, message.clone())]).await else {
        return Ok(());
    };

    // The source is at fault only if the broker had the right bytes.
    let spare = context.named_destination("spare").await?;
    if is_put(context, &spare, &message).await
        && let Some(stored) = tolerated(context, context.stored(&spare)).await
        && stored.iter().any(|stored| stored.body == message.body)
    {
        return Err(failure);
    }
    unproved("Fixture::put or Fixture::stored changes it")
}

async fn is_put(context: &Context<'_>, destination: &Destination, message: &StoredMessage) -> bool {
    let put = context.put(destination, slice::from_ref(message));
    tolerated(context, put).await.is_some()
}

/// Returns `None` if a call fails, panics or hangs, as that of a fixture which expects text may.
async fn tolerated<T>(context: &Context<'_>, call: impl Future<Output = Checked<T>>) -> Option<T> {
    let call = AssertUnwindSafe(call).catch_unwind();
    let ended = timeout(context.profile.patience(), call).await.ok()?;
    ended.ok()?.ok()
}
