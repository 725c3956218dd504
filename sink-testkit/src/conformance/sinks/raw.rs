//! Sends the test envelopes with `format = "raw"`, if the plugin has that option.
//!
//! A raw payload must arrive byte for byte, or be rejected permanently before any request. A fixture
//! need not be able to read raw payloads. If it cannot, the rule is not proved.

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::str::from_utf8;

use dispatch_api::Receipt;
use dispatch_api::message::{Message, Redelivery};
use futures_util::FutureExt as _;
use serde_json::Value;

use super::comparison::{check_metadata, check_receipt, deliver_each};
use super::envelopes::{Delivery, Fits, ascii_deliveries, delivery, non_ascii_deliveries};
use super::helpers::{check_bytes, check_refused};
use super::options::schema_options;
use crate::conformance::context::Context;
use crate::conformance::producer::{Producer, failed};
use crate::conformance::{
    Checked, Failure, FailureKind, FaultKind, Operation, StoredMessage, check_eq,
};

const ID: &str = "ankusa_id";

/// Returns the deliveries of the message format, and the payloads that are special only if raw.
pub(super) fn payload_deliveries(context: &Context<'_>) -> Vec<Delivery> {
    const LARGE: usize = 80_000;
    let limit = context.profile.guarantees.max_message_bytes;
    let large = LARGE.min(limit.unwrap_or(usize::MAX) / 2);
    let with_body = |label, body: Vec<u8>| delivery(context, label, context.envelope_of(body));

    let mut all = ascii_deliveries(context);
    all.extend([
        // A destination that rejects "every byte value" may still accept these.
        with_body("every ASCII character", (0..=0x7f).collect()),
        with_body("every printable character", (b' '..=b'~').collect()),
        with_body(
            "a large binary body",
            (0..=u8::MAX).cycle().take(large).collect(),
        ),
    ]);
    all.iter_mut().for_each(allow_rejection);

    all.extend(limit.map(|limit| Delivery {
        fits: Fits::No,
        ..with_body("a body over max_message_bytes", vec![b'x'; limit + 1])
    }));
    all
}

/// Returns the deliveries with non-ASCII text outside their body.
pub(super) fn script_deliveries(context: &Context<'_>) -> Vec<Delivery> {
    let mut all = non_ascii_deliveries(context);
    all.iter_mut().for_each(allow_rejection);
    all
}

/// A destination may be unable to carry an unusual payload. It may also accept a delivery that it
/// rejects in the message format, if it sends no metadata with a raw payload.
fn allow_rejection(delivery: &mut Delivery) {
    if delivery.fits == Fits::No || !is_plain(delivery) {
        delivery.fits = Fits::Perhaps;
    }
}

/// Whether the payload is a compact JSON object, which every destination must accept.
fn is_plain(delivery: &Delivery) -> bool {
    let body = delivery.envelope.body();
    let value = serde_json::from_slice::<Value>(body);
    value.is_ok_and(|it| it.is_object() && it.to_string().as_bytes() == body)
}

/// Delivers to a new destination in the raw format, and compares each payload with the stored one.
pub(super) async fn all_arrive(
    context: &Context<'_>,
    deliveries: fn(&Context<'_>) -> Vec<Delivery>,
) -> Checked {
    let Some(sink) = raw_producer(context).await? else {
        return Ok(());
    };
    let result = check_all(context, &sink, deliveries(context)).await;
    result.map_err(|failure| failure.within("format = \"raw\""))
}

/// Returns a sink for the raw format, or `None` if the plugin lacks that format in this mode.
async fn raw_producer<'c>(context: &'c Context<'c>) -> Checked<Option<Producer<'c>>> {
    let options = schema_options(&(context.plugin().schema)());
    if context.profile.carries_own_bodies || options.iter().all(|it| it.path() != "format") {
        return Ok(None);
    }

    // The plugin may have an unrelated option of this name.
    let sink = context.producer().await?;
    let with_format = |format| sink.with_option("format", format).ok();
    Ok(with_format("message").and(with_format("raw")))
}

async fn check_all(
    context: &Context<'_>,
    sink: &Producer<'_>,
    deliveries: Vec<Delivery>,
) -> Checked {
    // Text goes first, because a fixture that can read it may still fail on other bytes.
    let is_text = |it: &Delivery| from_utf8(it.envelope.body()).is_ok();
    let (text, binary): (Vec<_>, Vec<_>) = deliveries.into_iter().partition(is_text);

    let mut taken = Vec::new();
    for (kind, deliveries) in [("raw payloads", &text), ("binary payloads", &binary)] {
        let before = taken.len();
        taken.extend(deliver_each(context, sink, deliveries).await?);
        if taken.len() == before {
            continue;
        }

        if !check_stored(context, sink, &taken, before).await? {
            context.unchecked(format!(
                "{kind} (the sink lost them, or Fixture::stored skips them)"
            ));
            return Ok(());
        }
    }

    let is_taken = |it: &Delivery| taken.iter().any(|(other, _)| other.label == it.label);
    for delivery in text.iter().chain(&binary) {
        if !is_taken(delivery) && !is_plain(delivery) {
            check_unsent(context, sink, delivery).await?;
        }
    }
    Ok(())
}

/// Checks the stored payloads, of which the first `checked` are known to arrive. Returns `false` if
/// the fixture seems unable to read the others.
async fn check_stored(
    context: &Context<'_>,
    sink: &Producer<'_>,
    taken: &[(&Delivery, Receipt)],
    checked: usize,
) -> Checked<bool> {
    let Some(stored) = read_back(sink, taken.len()).await else {
        return Ok(false);
    };
    let has_new = stored.len() > checked;
    let Err(failure) = compare(context, taken, stored) else {
        return Ok(true);
    };

    // If no new payload appears, the fixture may skip what it cannot decode.
    let is_readable = fixture_reads(context, &taken[checked..]).await;
    match is_readable.unwrap_or(has_new) {
        true => Err(failure),
        false => Ok(false),
    }
}

/// Waits for `count` messages, and returns those that are stored. Returns `None` if the fixture
/// fails or panics, as one may that expects the message format.
async fn read_back(sink: &Producer<'_>, count: usize) -> Option<Vec<StoredMessage>> {
    let read = async {
        match sink.wait_for(count).await {
            // The comparison names the missing payload.
            Err(failure) if failure.kind() == FailureKind::Subject => sink.stored().await,
            result => result,
        }
    };
    AssertUnwindSafe(read).catch_unwind().await.ok()?.ok()
}

/// Whether the fixture reads these payloads back unchanged, if it has stored them itself. Returns
/// `None` if that is unknown, as it is without `Fixture::put`.
async fn fixture_reads(context: &Context<'_>, taken: &[(&Delivery, Receipt)]) -> Option<bool> {
    let bodies = BTreeSet::from_iter(taken.iter().map(|(it, _)| it.envelope.body().clone()));
    let messages = Vec::from_iter(bodies.iter().cloned().map(StoredMessage::new));
    let control = context.producer().await.ok()?;
    let put = context.fixture.put(&control.destination, &messages);
    AssertUnwindSafe(put).catch_unwind().await.ok()?.ok()?;

    let stored = read_back(&control, messages.len()).await?;
    let read = BTreeSet::from_iter(stored.into_iter().map(|it| it.body));
    match read.is_subset(&bodies) {
        // The broker may have dropped some as duplicates, because they have no id.
        true => (read == bodies).then_some(true),
        false => Some(false),
    }
}

/// Checks that each accepted payload is stored once, and that nothing else is stored.
fn compare(
    context: &Context<'_>,
    taken: &[(&Delivery, Receipt)],
    mut stored: Vec<StoredMessage>,
) -> Checked {
    for (delivery, receipt) in taken {
        let (label, body) = (&delivery.label, delivery.envelope.body());
        let step = format!("the payload of {label}");
        let should = Message::for_raw_delivery(&delivery.envelope, &delivery.ctx);

        if let Some(index) = stored.iter().position(|it| is_labelled_as(it, &should)) {
            let message = stored.swap_remove(index);
            check_bytes(&step, body, &message.body).map_err(with_advice)?;
            check_metadata(context, delivery, &should, &message)?;
            check_receipt(context, label, &message, receipt)?;
            continue;
        }

        // A destination without attributes stores only the payload.
        let is_bare_copy = |it: &StoredMessage| it.attribute(ID).is_none() && it.body == body;
        let Some(index) = stored.iter().position(is_bare_copy) else {
            return Err(with_advice(not_found(&step, body.len(), taken, &stored)));
        };
        stored.swap_remove(index);
        context.unchecked("the attributes and keys of raw payloads (none were stored)");
    }
    check_eq("messages of no accepted delivery", &0, &stored.len())
}

/// Whether the attributes of a stored message identify it as this one.
fn is_labelled_as(stored: &StoredMessage, should: &Message<'_>) -> bool {
    let copy = should.redelivery.as_deref().map(Redelivery::to_attribute);
    stored.attribute(ID) == Some(&should.id)
        && stored.attribute("ankusa_replay_id") == should.replay_id.as_deref()
        && stored.attribute(Redelivery::ATTRIBUTE) == copy.as_deref()
}

/// Returns the failure for a missing payload, with the sizes of the bodies that nobody sent.
fn not_found(
    step: &str,
    bytes: usize,
    taken: &[(&Delivery, Receipt)],
    stored: &[StoredMessage],
) -> Failure {
    let was_sent = |it: &&StoredMessage| {
        taken
            .iter()
            .any(|(sent, _)| *sent.envelope.body() == it.body)
    };
    let sizes = stored
        .iter()
        .filter(|it| !was_sent(it))
        .map(|it| it.body.len());
    let observed = match Vec::from_iter(sizes.take(5)) {
        sizes if sizes.is_empty() => "no such message".to_owned(),
        sizes => format!("no such message, but unknown ones of {sizes:?} bytes"),
    };
    Failure::new(step, format!("{bytes} bytes, unchanged"), observed)
}

fn with_advice(failure: Failure) -> Failure {
    failure.with_note("neither the sink nor Fixture::stored may treat a raw payload as text")
}

/// Repeats a rejected delivery alone, and checks that it makes no request.
async fn check_unsent(context: &Context<'_>, sink: &Producer<'_>, delivery: &Delivery) -> Checked {
    if !context.profile.plays(Operation::Send, FaultKind::Requests) {
        return Ok(());
    }
    let faults = context.faults()?;
    let requests = || faults.requests(&sink.destination, Operation::Send).len();

    let (step, before) = (format!("the rejection of {}", delivery.label), requests());
    let attempt = sink.deliver_in(&delivery.envelope, &delivery.ctx);
    check_refused(&step, &failed(&step, context.ended(&step, attempt).await?)?)?;
    check_eq(&format!("requests for {step}"), &0, &(requests() - before))
}
