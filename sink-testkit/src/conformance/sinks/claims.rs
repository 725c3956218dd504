//! Cases for the claim check of a sink that is used without a dispatcher.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::message::Content;
use dispatch_api::{DeliveryContext, ErrorClass, Outcome};

use super::arrives::padded;
use super::envelopes::claimed;
use super::helpers::{all_succeeded, check_error, find, ids};
use super::options::allowed_limit;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::producer::contexts::{CLAIM, INLINE_MAX, Store};
use crate::conformance::producer::succeeded;
use crate::conformance::{Capability, Case, Checked, Failure, StoredMessage, check_eq};

pub(super) const CASES: &[Case] = &[
    case!(
        a_large_body_goes_to_the_claim_check_once,
        "without a dispatcher, a body over inline_max_bytes is stored in the claim check once, is \
         sent by reference, and is not overtaken by a later message"
    ),
    case!(
        a_message_over_the_limit_becomes_a_claim,
        "with a claim check, a message of exactly max_message_bytes stays inline; a message one \
         byte larger is sent by reference, and is not overtaken by a later message"
    )
    .optional()
    .needs(&[Capability::MessageLimit]),
];

/// The time that the claim store takes to check in a body.
const LATENCY: Duration = Duration::from_millis(30);

async fn a_large_body_goes_to_the_claim_check_once(context: &Context<'_>) -> Checked {
    let store = Arc::new(Store::new(LATENCY));
    let services = context.fixture.services();
    let services = services.with_claim_check(Arc::<Store>::clone(&store));
    context.shared_services.get_or_init(|| services);
    let takes_claims = !context.profile.carries_own_bodies;
    let mut sink = context.producer().await?;
    if takes_claims {
        sink = sink.with_option("inline_max_bytes", INLINE_MAX)?;
    }

    let sized = |bytes| context.envelope_of(vec![b'x'; bytes]);
    let [large, small, direct, known] = [1, 0, 1, 1].map(|excess| sized(INLINE_MAX + excess));
    let pair = [large, small];
    all_succeeded("deliver", sink.deliver_together(&pair).await?)?;
    succeeded(
        "deliver",
        sink.deliver_in(&direct, &DeliveryContext::direct()).await,
    )?;
    succeeded(
        "deliver",
        sink.deliver_in(&known, &claimed(context, CLAIM)).await,
    )?;
    let expected = if takes_claims { 2 } else { 0 };
    check_eq("check-ins", &expected, &store.bodies())?;

    let stored = sink.wait_for(4).await?;
    for envelope in pair.iter().chain([&direct, &known]) {
        let message = find("read back", &stored, envelope)?.message();
        let is_claim = message.is_ok_and(|it| matches!(it.content, Content::Claim(_)));
        let is_large = envelope.body().len() > INLINE_MAX;
        check_eq("sent by reference", &(takes_claims && is_large), &is_claim)?;
    }
    if context.profile.has(Capability::PipelinedOrder) {
        let first = stored.iter().take(2).map(StoredMessage::envelope_id);
        check_eq(
            "a small body after a large one",
            &ids(&pair),
            &first.collect(),
        )?;
    }

    if takes_claims {
        let unlucky = context.envelope_from(None, "unlucky", vec![b'x'; INLINE_MAX + 1]);
        let error = sink.deliver_err(&unlucky).await?;
        check_error(
            "a failing store",
            ErrorClass::Transient,
            Outcome::NotStored,
            &error,
        )?;
    }
    sink.all_once().await
}

async fn a_message_over_the_limit_becomes_a_claim(context: &Context<'_>) -> Checked {
    const FEATURE: &str = "claims for bodies within inline_max_bytes";
    const BODY: usize = 300;

    let limit = allowed_limit(context, 3_000);
    let services = context.fixture.services();
    let services = services.with_claim_check(Arc::new(Store::new(LATENCY)));
    context.shared_services.get_or_init(|| services);
    let sink = context.producer().await?;
    let sink = sink.with_option("max_message_bytes", limit)?;
    let inline_max = sink.sink.guarantees().inline_max_bytes;
    if context.profile.carries_own_bodies || inline_max.is_none_or(|max| max.get() < BODY) {
        return Err(Failure::unclaimed(FEATURE));
    }

    let hooks = [limit + 1, limit, limit + 1, 0]
        .map(|size| padded(context, &sink, context.envelope_of(vec![b'x'; BODY]), size));
    let [direct, batched @ ..] = &hooks;
    let result = sink.deliver_in(direct, &DeliveryContext::direct()).await;
    // A sink that does not use `Message::for_delivery` may reject the message instead of sending
    // the body by reference. The case does not apply to such a sink.
    if result
        .as_ref()
        .is_err_and(|error| error.class() == ErrorClass::Permanent)
    {
        return Err(Failure::unclaimed(FEATURE));
    }
    succeeded("deliver", result)?;
    all_succeeded("deliver", sink.deliver_together(batched).await?)?;

    let stored = sink.wait_for(hooks.len()).await?;
    for (hook, expected) in hooks.iter().zip([true, false, true, false]) {
        let message = find("read back", &stored, hook)?.message();
        let is_claim = message.is_ok_and(|it| matches!(it.content, Content::Claim(_)));
        check_eq("sent by reference", &expected, &is_claim)?;
    }
    if context.profile.has(Capability::PipelinedOrder) {
        let order = stored.iter().map(StoredMessage::envelope_id);
        check_eq("the order", &ids(&hooks), &order.collect())?;
    }
    sink.all_once().await
}
