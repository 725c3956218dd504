//! A caller's attributes, delay, group and deduplication id arrive if the sink declares them. Any
//! sink can be given an ordering key.

use std::time::Duration;

use dispatch_api::plugin::Guarantees;
use dispatch_api::{DeliveryContext, Envelope};
use tokio::time::Instant;

use super::helpers::{check_refused, find};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::producer::{Producer, failed, succeeded};
use crate::conformance::{
    Capability, Case, Checked, Failure, FaultKind, Operation, StoredMessage, check, check_eq,
};

pub(super) const CASES: &[Case] = &[
    case!(
        own_attributes_arrive_or_are_rejected,
        "a delivery's attributes arrive unchanged, and on no other message; a delivery with an \
         attribute that the destination cannot carry is rejected permanently"
    )
    .optional(),
    case!(
        a_delay_hides_the_message,
        "a delivery's delay reaches the destination, and applies to no other message"
    )
    .optional(),
    case!(
        a_group_replaces_the_key,
        "a delivery's group becomes the message's key or the message's ankusa_ordering_key \
         attribute"
    )
    .optional(),
    case!(
        an_own_deduplication_id_replaces_the_envelopes,
        "the destination deduplicates by the id that the caller has chosen"
    )
    .optional(),
    case!(
        unusual_ordering_keys_arrive_or_are_rejected,
        "a delivery with any ordering key arrives, or is rejected permanently before any request"
    ),
];

/// Attribute names and values that some destinations accept, and others must reject.
const DIFFICULT: [(&str, &str); 8] = [
    ("note", ""),
    ("note", " padded "),
    ("note", "a\r\nankusa_tenant_id: forged"),
    ("note", "a\0b"),
    ("note", "Sm\u{f6}gen \u{ffff}"),
    ("note.", "x"),
    ("aws.note", "x"),
    ("content-length", "1"),
];

async fn declaring<'c>(
    context: &'c Context<'_>,
    feature: &str,
    is_declared: fn(Guarantees) -> bool,
) -> Checked<Producer<'c>> {
    let sink = context.producer().await?;
    match is_declared(sink.sink.guarantees()) {
        true => Ok(sink),
        false => Err(Failure::unclaimed(feature)),
    }
}

/// Delivers two envelopes concurrently, the first with `ctx` and the second with a plain context.
/// Returns the two stored messages in that order.
async fn beside_a_plain_one(
    sink: &Producer<'_>,
    ctx: DeliveryContext,
) -> Checked<[StoredMessage; 2]> {
    let before = sink.stored().await?.len();
    let (own, plain) = (sink.envelope(), sink.envelope());
    let (first, second) = tokio::join!(sink.deliver_in(&own, &ctx), sink.deliver(&plain));
    succeeded("deliver", first)?;
    succeeded("deliver", second)?;
    let stored = sink.wait_for(before + 2).await?;
    let found = |envelope| find("read back", &stored, envelope).cloned();
    Ok([found(&own)?, found(&plain)?])
}

async fn own_attributes_arrive_or_are_rejected(context: &Context<'_>) -> Checked {
    let sink = declaring(context, "own attributes", |it| it.supports_attributes).await?;
    sink.in_each_context(async |sink| {
        let attributes = [("kind", "order"), ("x-a.b_9", r#"{"a": "b\c"}"#)];
        let mut ctx = sink.call.attempt();
        for (name, value) in attributes {
            ctx = ctx.with_attribute(name, value);
        }
        let [own, plain] = beside_a_plain_one(sink, ctx).await?;
        for (name, value) in attributes {
            let step = format!("the attribute {name}");
            check_eq(&step, &Some(value), &own.attribute(name))?;
            check_eq(&format!("{step} of another"), &None, &plain.attribute(name))?;
        }
        Ok(())
    })
    .await?;

    let mut count = sink.stored().await?.len();
    for (name, value) in DIFFICULT {
        let (envelope, step) = (sink.envelope(), format!("the attribute {name}={value:?}"));
        let ctx = context.first_attempt().with_attribute(name, value);
        let result = sink.deliver_in(&envelope, &ctx).await;
        if result.is_err() {
            check_refused(&step, &failed(&step, result)?)?;
            continue;
        }

        count += 1;
        let stored = sink.wait_for(count).await?;
        let stored = find(&step, &stored, &envelope)?.attribute(name);
        check_eq(&step, &Some(value), &stored)?;
    }

    sink.all_once().await
}

async fn a_delay_hides_the_message(context: &Context<'_>) -> Checked {
    // The delay is not a whole number of seconds, to check that it is never rounded down.
    const DELAY: Duration = Duration::from_millis(1_200);
    let sink = declaring(context, "a delay", |it| it.supports_delay).await?;
    if !context.profile.guarantees.supports_delay {
        let reason =
            "the profile's guarantees declare no delay, so the fixture might not report delays";
        return Err(Failure::not_applicable(reason));
    }

    for ctx in [context.first_attempt(), DeliveryContext::direct()] {
        let began = Instant::now();
        let [own, plain] = beside_a_plain_one(&sink, ctx.with_delay(DELAY)).await?;
        let hidden = own.delay.unwrap_or_else(|| began.elapsed());
        let is_in_range = hidden >= DELAY && own.delay.is_none_or(|delay| delay < DELAY * 2);
        let expected = format!("hidden for {DELAY:?}");
        check(is_in_range, "the delay", expected, format!("{hidden:?}"))?;
        check_eq("the delay of another", &None, &plain.delay)?;
    }
    Ok(())
}

async fn a_group_replaces_the_key(context: &Context<'_>) -> Checked {
    const GROUP: &str = "customer/42";
    let sink = declaring(context, "groups", |it| it.supports_group).await?;
    // Only a destination that validates keys is known to support keys. At any other destination,
    // the stored key may be an address, so the group may be in an attribute instead.
    let has_keys = context.profile.has(Capability::BoundedKey);
    let has_group = |message: &StoredMessage| {
        message.key.as_deref() == Some(GROUP)
            || (!has_keys && message.attribute("ankusa_ordering_key") == Some(GROUP))
    };

    sink.in_each_context(async |sink| {
        let [own, plain] = beside_a_plain_one(sink, sink.call.attempt().with_group(GROUP)).await?;
        check(
            has_group(&own),
            "the group",
            GROUP,
            "a different group, or no group",
        )?;
        check(
            !has_group(&plain),
            "the group of another",
            "a group other than the first message's",
            GROUP,
        )
    })
    .await
}

async fn an_own_deduplication_id_replaces_the_envelopes(context: &Context<'_>) -> Checked {
    let feature = "own deduplication ids";
    let sink = declaring(context, feature, |it| it.supports_deduplication_id).await?;
    let deliver = async |envelope: Envelope, id| {
        let ctx = context.first_attempt().with_deduplication_id(id);
        succeeded("deliver", sink.deliver_in(&envelope, &ctx).await)
    };

    deliver(sink.envelope(), "order-1").await?;
    deliver(sink.envelope(), "order-2").await?;
    if sink.sink.guarantees().dedup_window.is_some() {
        deliver(sink.envelope(), "order-1").await?;
    }

    let stored = sink.quiet().await?;
    let mut ids = Vec::from_iter(stored.iter().map(|it| it.dedup_id.as_deref()));
    ids.sort_unstable();
    check_eq(
        "the stored ids",
        &&[Some("order-1"), Some("order-2")][..],
        &&ids[..],
    )
}

async fn unusual_ordering_keys_arrive_or_are_rejected(context: &Context<'_>) -> Checked {
    const PREFIX: &str = "quay-7/harbor/";
    let longest = "k".repeat(256 - PREFIX.len());
    let sink = context.producer().await?;

    let mut count = 0;
    for (label, value) in [
        ("a space", "order 42"),
        ("punctuation", r#"a.*>+&=%#"\"#),
        ("non-ASCII text", "Sm\u{f6}gen\u{1f30a}"),
        ("256 bytes", &*longest),
    ] {
        let (envelope, step) = (context.envelope(), format!("an ordering key with {label}"));
        let key = format!("{PREFIX}{value}");
        let ctx = context.first_attempt().with_ordering_key(&*key);
        let result = context
            .ended(&step, sink.deliver_in(&envelope, &ctx))
            .await?;
        if result.is_err() {
            let error = failed(&step, result)?;
            check_refused(&step, &error)?;
            check_unsent(context, &sink, &step, &envelope)
                .map_err(|failure| failure.with_error(&error))?;
            continue;
        }

        // The destination's own key may be a digest, and the attribute may be omitted.
        count += 1;
        let stored = sink.wait_for(count).await?;
        let attribute = find(&step, &stored, &envelope)?.attribute("ankusa_ordering_key");
        let is_intact = attribute.is_none_or(|attribute| attribute == key);
        check(is_intact, &step, "an unchanged attribute", "another value")?;
    }

    sink.all_once().await
}

/// Checks that no request has carried this envelope.
fn check_unsent(
    context: &Context<'_>,
    sink: &Producer<'_>,
    step: &str,
    envelope: &Envelope,
) -> Checked {
    if !context.profile.plays(Operation::Send, FaultKind::Requests) {
        context.unchecked("a rejection before any request (no FaultKind::Requests)");
        return Ok(());
    }

    let id = envelope.id().to_string();
    let requests = context
        .faults()?
        .requests(&sink.destination, Operation::Send);
    check(
        !requests.iter().any(|it| it.envelopes.contains(&id)),
        step,
        "Ok, or a rejection before any request",
        "a request that the destination rejected",
    )
}
