//! Cases that check that each test envelope arrives unchanged, and that size limits are exact.

use std::num::NonZeroUsize;

use dispatch_api::message::{Content, HeaderField, Message, Redelivery};
use dispatch_api::{Envelope, Receipt};

use super::comparison::{check_metadata, check_receipt, deliver_each, expected};
use super::envelopes::{Delivery, ascii_deliveries, claimed, non_ascii_deliveries};
use super::helpers::{check_bytes, check_refused};
use super::options::allowed_limit;
use super::raw;
use super::sequel::Bystander;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::producer::contexts::{CLAIM, INLINE_MAX};
use crate::conformance::producer::{Producer, failed, succeeded};
use crate::conformance::{Capability, Case, Checked, Failure, StoredMessage, check, check_eq};

pub(super) const CASES: &[Case] = &[
    case!(
        every_envelope_arrives_as_it_is,
        "body, headers, fields, metadata, key and receipt match the envelope, in each format; an \
         envelope that cannot be carried fails alone"
    ),
    case!(
        text_of_every_script_arrives_as_it_is,
        "non-ASCII text arrives unchanged in each format, and causes no panic"
    ),
    case!(
        a_message_counts_as_the_destination_counts_it,
        "a message of exactly max_message_bytes arrives; one byte more is rejected before \
         sending, with both sizes in the error"
    )
    .needs(&[Capability::MessageLimit]),
    case!(
        the_limit_of_the_destination_is_followed,
        "a message over the destination's own limit fails permanently and affects no other \
         message"
    )
    .needs(&[Capability::DestinationLimit]),
];

async fn every_envelope_arrives_as_it_is(context: &Context<'_>) -> Checked {
    all_arrive(context, &ascii_deliveries(context)).await?;
    raw::all_arrive(context, raw::payload_deliveries).await
}

async fn text_of_every_script_arrives_as_it_is(context: &Context<'_>) -> Checked {
    all_arrive(context, &non_ascii_deliveries(context)).await?;
    raw::all_arrive(context, raw::script_deliveries).await
}

/// Delivers the envelopes concurrently to a new destination, and compares each with its stored
/// message.
async fn all_arrive(context: &Context<'_>, deliveries: &[Delivery]) -> Checked {
    let mut sink = context.producer().await?;
    if !context.profile.carries_own_bodies {
        sink = sink.with_option("inline_max_bytes", INLINE_MAX)?;
    }

    let taken = deliver_each(context, &sink, deliveries).await?;
    sink.traced(all_stored(context, &sink, &taken).await).await
}

/// Checks that every accepted delivery is stored correctly, and that nothing else is stored.
async fn all_stored(
    context: &Context<'_>,
    sink: &Producer<'_>,
    taken: &[(&Delivery, Receipt)],
) -> Checked {
    // Ignore a wrong count here, because the checks below name the missing message.
    let _ = sink.wait_for(taken.len()).await;
    let stored = sink.stored().await?;
    // Decode each message only once, because decoding dominates the cost of the search.
    let decoded = Vec::from_iter(stored.iter().map(StoredMessage::decoded));

    for (delivery, receipt) in taken {
        let message = if context.profile.carries_own_bodies {
            find_hook(delivery, &stored)?
        } else {
            let message = find(delivery, &stored, &decoded)?;
            check_stored(context, delivery, message)?;
            message
        };
        if let Some(limit) = sink.sink.guarantees().max_attributes {
            let count = message.attributes.len();
            let step = format!("{}: max_attributes", delivery.label);
            check(
                count <= limit,
                &step,
                format!("at most {limit}"),
                count.to_string(),
            )?;
        }
        check_receipt(context, &delivery.label, message, receipt)?;
    }

    check_eq("stored messages", &taken.len(), &stored.len())
}

/// Finds the stored message of a delivery by its envelope id, replay id and redelivery attribute.
fn find<'s>(
    delivery: &Delivery,
    stored: &'s [StoredMessage],
    decoded: &[Checked<Message<'_>>],
) -> Checked<&'s StoredMessage> {
    let id = delivery.envelope.id().to_string();
    let copy = delivery.ctx.redelivery().map(Redelivery::to_attribute);
    for (candidate, message) in stored.iter().zip(decoded) {
        let message = message.as_ref().map_err(Failure::clone)?;
        if message.id == id
            && message.replay_id.as_deref() == delivery.ctx.replay_id()
            && candidate.attribute(Redelivery::ATTRIBUTE) == copy.as_deref()
        {
            return Ok(candidate);
        }
    }
    let expected = "a stored message with the delivery's id, replay id and redelivery attribute";
    Err(Failure::new(&delivery.label, expected, "no such message").about(&id))
}

/// Finds the stored message of a delivery by its body, for a profile with `carries_own_bodies`.
fn find_hook<'s>(delivery: &Delivery, stored: &'s [StoredMessage]) -> Checked<&'s StoredMessage> {
    let envelope = &delivery.envelope;
    let should = StoredMessage::of_hook(envelope.id(), envelope.body().clone());
    if let Some(found) = stored.iter().find(|message| message.body == should.body) {
        return Ok(found);
    }

    let id = envelope.id().to_string();
    let mut messages = stored.iter().flat_map(StoredMessage::message);
    if let Some(Content::Inline(body)) = messages.find(|it| it.id == id).map(|it| it.content) {
        check_bytes(
            &format!("the body of {}", delivery.label),
            envelope.body(),
            &body,
        )?;
    }
    let expected = "a stored message with the envelope's id and whole body";
    Err(Failure::new(&delivery.label, expected, "no such message").about(&id))
}

/// Compares a stored message with the expected one. The decoded fields are compared before the
/// encoded bytes, so that a failure can name the field that differs without printing its value.
fn check_stored(context: &Context<'_>, delivery: &Delivery, stored: &StoredMessage) -> Checked {
    let Delivery {
        label,
        envelope,
        ctx,
        ..
    } = delivery;
    let inline_max = NonZeroUsize::new(INLINE_MAX).expect("INLINE_MAX is not zero");
    let should = Message::for_delivery(envelope, ctx, inline_max);
    let is = stored.decoded()?;

    let step = format!("the body of {label}");
    match (&should.content, &is.content) {
        (Content::Inline(should), Content::Inline(is)) => check_bytes(&step, should, is)?,
        (should, is) => check(should == is, &step, form(should), form(is))?,
    }

    for (field, is_equal) in [
        ("source_id", should.source_id == is.source_id),
        ("tenant_id", should.tenant_id == is.tenant_id),
        ("received_at", should.received_at == is.received_at),
        ("content_type", should.content_type == is.content_type),
        ("dedupe_key", should.dedupe_key == is.dedupe_key),
        ("headers", should.headers == is.headers),
        ("verification", should.verification == is.verification),
        ("traceparent", should.traceparent == is.traceparent),
        ("tracestate", should.tracestate == is.tracestate),
        ("instance", should.instance == is.instance),
        ("region", should.region == is.region),
    ] {
        let step = format!("the field {field} of {label}");
        check(is_equal, &step, "it arrives unchanged", "another value")?;
    }

    let step = format!("the message of {label}");
    check_bytes(&step, should.encode().as_bytes(), &stored.body)?;
    check_metadata(context, delivery, &should, stored)
}

fn form(content: &Content) -> &'static str {
    match content {
        Content::Inline(_) => "inside the message",
        Content::Claim(_) => "a claim-check reference",
    }
}

/// Returns the size of this envelope's message on a first attempt, as the destination counts it.
pub(super) fn counted(context: &Context<'_>, sink: &Producer<'_>, envelope: &Envelope) -> usize {
    let inline_max = sink
        .sink
        .guarantees()
        .inline_max_bytes
        .unwrap_or(NonZeroUsize::MAX);
    let ctx = sink.call.checked_in();
    let message = Message::for_delivery(envelope, &ctx, inline_max);
    let stored = expected(context, &message);
    context.fixture.accounted(&stored)
}

/// Creates an envelope whose message the destination counts as exactly `bytes`.
pub(super) fn of_size(context: &Context<'_>, sink: &Producer<'_>, bytes: usize) -> Envelope {
    padded(context, sink, context.envelope(), bytes)
}

/// Adds a header, so that the destination counts the envelope's message as `bytes`.
pub(super) fn padded(
    context: &Context<'_>,
    sink: &Producer<'_>,
    envelope: Envelope,
    bytes: usize,
) -> Envelope {
    let headers = envelope.headers().to_vec();
    let filled = |bytes| {
        let fill = HeaderField::new("X-Fill", "x".repeat(bytes));
        headers.iter().cloned().chain([fill])
    };
    let bare = counted(context, sink, &envelope.clone().with_headers(filled(0)));
    envelope.with_headers(filled(bytes.saturating_sub(bare)))
}

async fn a_message_counts_as_the_destination_counts_it(context: &Context<'_>) -> Checked {
    let limit = allowed_limit(context, 3_000);
    let sink = context.producer().await?;
    // `inline_max_bytes` is left unset: its default must be low enough that a body over the message
    // limit is sent by reference.
    let small = sink.with_option("max_message_bytes", limit)?;
    let claimed_body = context.envelope_of(vec![b'x'; limit + 1]);
    let ctx = claimed(context, CLAIM);
    let answer = small.deliver_in(&claimed_body, &ctx).await;
    succeeded("a claimed body larger than any message", answer)?;

    small
        .in_each_context(async |sink| {
            let [exact, over] =
                [limit, limit + 1].map(|bytes| padded(context, sink, sink.envelope(), bytes));
            succeeded("exactly the limit", sink.deliver(&exact).await)?;
            let step = "one byte over the limit";
            check_refused(step, &failed(step, sink.deliver(&over).await)?)
        })
        .await?;

    let with = |value: &str| {
        let header = HeaderField::new("X-Counted", value.repeat(40));
        context.envelope_of("{}").with_headers([header])
    };
    let make: [(&str, &dyn Fn() -> Envelope); 5] = [
        ("a plain message", &|| context.envelope_of("{}")),
        ("a long header", &|| with("a long value")),
        ("a long key", &|| {
            context.envelope_of("{}").with_dedupe_key("k".repeat(200))
        }),
        ("escapes", &|| with("\"\u{1}\\")),
        ("characters of several bytes", &|| with("\u{20ac}")),
    ];

    // Each message must be larger than the lowest limit that the sink accepts.
    let min_size = allowed_limit(context, 0) + 1;
    for (label, make) in make {
        let [taken, refused] = [make(), make()].map(|it| padded(context, &sink, it, min_size));
        let size = counted(context, &sink, &taken);
        let roomy = sink.with_option("max_message_bytes", size)?;
        let step = format!("deliver exactly the limit, {label}");
        succeeded(&step, roomy.deliver(&taken).await)?;

        let tight = sink.with_option("max_message_bytes", size - 1)?;
        let step = format!("deliver one byte more, {label}");
        let error = failed(&step, tight.deliver(&refused).await)?;
        check_refused(&step, &error)?;
        let names_both = [size, size - 1].map(|bytes| error.text().contains(&bytes.to_string()));
        let rule = "the message size and the limit in the error text";
        check(
            names_both == [true; 2],
            &step,
            rule,
            "a text that lacks one or both",
        )?;
    }

    if let Some(promised) = sink.sink.guarantees().max_message_bytes {
        let largest = of_size(context, &sink, promised);
        succeeded("the largest promised message", sink.deliver(&largest).await)?;
    }
    sink.all_once().await
}

async fn the_limit_of_the_destination_is_followed(context: &Context<'_>) -> Checked {
    let created = context.fixture.create_limited("hooks", 4_096);
    let destination = context
        .of_fixture("create a destination of 4096 bytes", created)
        .await?;
    let sink = context.producer_to(destination)?;
    let bystander = Bystander::connect(context).await?;

    sink.in_each_context(async |sink| {
        let (step, large) = ("the rejection", sink.envelope_over(4_096));
        let error = sink.deliver_err(&large).await?;
        check_refused(step, &error)?;

        let repeat = async || Ok(sink.deliver(&large).await.map(drop));
        bystander.check_sequel(step, &error, repeat).await?;
        sink.deliver_ok(&sink.envelope()).await.map(drop)
    })
    .await?;
    sink.all_once().await
}
