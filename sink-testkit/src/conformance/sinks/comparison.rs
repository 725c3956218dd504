//! The checks of a test delivery's result and metadata, which are the same in every format.

use bytes::Bytes;
use dispatch_api::message::Message;
use dispatch_api::{ErrorClass, Receipt};
use futures_util::future::join_all;

use super::envelopes::{Delivery, Fits};
use super::helpers::{RECEIPTS, check_bytes, check_refused};
use crate::conformance::context::Context;
use crate::conformance::producer::{Producer, failed, succeeded};
use crate::conformance::{Capability, Checked, Clock, StoredMessage, check, check_eq};

/// Delivers concurrently, checks that the sink rejects only what it may, and returns the accepted
/// deliveries.
pub(super) async fn deliver_each<'d>(
    context: &Context<'_>,
    sink: &Producer<'_>,
    deliveries: &'d [Delivery],
) -> Checked<Vec<(&'d Delivery, Receipt)>> {
    // All at once, they could use up the sink's timeout on a busy machine.
    let at_once = match context.profile.clock {
        Clock::Paused => usize::MAX,
        Clock::Real => 25,
    };
    let mut answers = Vec::new();
    for wave in deliveries.chunks(at_once) {
        let running = wave.iter().map(|it| sink.deliver_in(&it.envelope, &it.ctx));
        answers.extend(context.ended("the results", join_all(running)).await?);
    }

    let mut taken = Vec::new();
    for (delivery, answer) in deliveries.iter().zip(answers) {
        let step = format!("deliver {}", delivery.label);
        if delivery.fits == Fits::Yes || (delivery.fits == Fits::Perhaps && answer.is_ok()) {
            let is_rejected = matches!(&answer, Err(it) if it.class() == ErrorClass::Permanent);
            let receipt = succeeded(&step, answer).map_err(|failure| match delivery.excuse {
                Some(declaration) if is_rejected => failure.unless_declared(declaration),
                _ => failure,
            })?;
            taken.push((delivery, receipt));
        } else {
            check_refused(&step, &failed(&step, answer)?)?;
        }
    }
    Ok(taken)
}

/// Compares the attributes and the key of a stored message with those of the expected one.
pub(super) fn check_metadata(
    context: &Context<'_>,
    delivery: &Delivery,
    should: &Message<'_>,
    stored: &StoredMessage,
) -> Checked {
    let (label, envelope) = (&delivery.label, &delivery.envelope);
    let mut should = expected(context, should);
    let refuses_controls = context.profile.has(Capability::RefusesControlCharacters);
    if refuses_controls || context.profile.has(Capability::OmitsInvalidEventId) {
        should.attributes.retain(|(name, value)| {
            let is_forbidden = |byte: &u8| *byte < b' ' && !b"\t\n\r".contains(byte);
            let must_omit = refuses_controls && value.iter().any(is_forbidden);
            let has_omitted =
                value.iter().any(u8::is_ascii_control) && stored.attribute(name).is_none();
            !(Message::may_omit(name) && (must_omit || has_omitted))
        });
    }

    check_attributes(label, &should.attributes, &stored.attributes)?;
    let key = match context.profile.has(Capability::Key) {
        true => (context.profile.key).key(envelope.tenant_id(), envelope.source_id()),
        false => None,
    };
    check_eq(&format!("the key of {label}"), &key, &stored.key).map_err(|failure| {
        match context.profile.has(Capability::Key) {
            true => failure,
            false => failure.unless_declared("Capability::Key"),
        }
    })
}

/// Returns the body and attributes that a destination must store for this message.
pub(super) fn expected(context: &Context<'_>, message: &Message<'_>) -> StoredMessage {
    let carries_empty = context.profile.carries_empty_attributes;
    let mut stored = StoredMessage::new(message.payload());
    stored.attributes = message
        .attributes()
        .into_iter()
        .filter(|(_, value)| carries_empty || !value.is_empty())
        .map(|(name, value)| (name.to_owned(), Bytes::from(value.into_owned())))
        .collect();
    stored
}

/// Checks that the stored attributes are exactly those of the wire format, each present once.
fn check_attributes(label: &str, should: &[(String, Bytes)], is: &[(String, Bytes)]) -> Checked {
    let names = |pairs: &[(String, Bytes)]| {
        let mut names: Vec<String> = pairs.iter().map(|(name, _)| name.clone()).collect();
        names.sort_unstable();
        names
    };
    let step = format!("the names of the metadata of {label}");
    check_eq(&step, &names(should), &names(is)).map_err(|failure| {
        let mut omitted = should.iter().filter(|(name, _)| !names(is).contains(name));
        match omitted.next() {
            Some((_, value)) if value.is_empty() => {
                failure.unless_declared("carries_empty_attributes = false")
            }
            Some((name, value))
                if Message::may_omit(name) && value.iter().any(u8::is_ascii_control) =>
            {
                failure.unless_declared("Capability::OmitsInvalidEventId")
            }
            _ => failure,
        }
    })?;

    for (name, value) in should {
        let stored = is.iter().find(|(known, _)| known == name);
        let stored = stored.map_or(&b""[..], |(_, value)| value);
        check_bytes(&format!("the metadata {name} of {label}"), value, stored)?;
    }
    Ok(())
}

/// Checks that the receipt identifies the stored message, or is empty if the profile declares no
/// receipts.
pub(super) fn check_receipt(
    context: &Context<'_>,
    label: &str,
    stored: &StoredMessage,
    receipt: &Receipt,
) -> Checked {
    let step = format!("the receipt of {label}");
    if !context.profile.has(Capability::Receipt) {
        let verdict = check_eq(&step, &Receipt::new(), receipt);
        return verdict.map_err(|failure| failure.unless_declared(RECEIPTS));
    }
    let names_it = receipt.provider_id.is_some() || receipt.sequence.is_some();
    check(names_it, &step, "a provider id or a sequence", "neither")?;
    check_eq(&step, &stored.provider_id, &receipt.provider_id)?;
    check_eq(&step, &stored.sequence, &receipt.sequence)
}
