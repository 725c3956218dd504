//! Mutants that declare support for a caller's additions, but lose or change them.

use std::time::Duration;

use super::{Mutant, Seam};
use crate::reference::mode::Mode;

const ATTRIBUTES: &str = "own_attributes_arrive_or_are_rejected";
const DELAY: &str = "a_delay_hides_the_message";
const KEYS: &str = "unusual_ordering_keys_arrive_or_are_rejected";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant::new(
        "drops a caller's attributes",
        ATTRIBUTES,
        "the attribute kind",
        Seam::Entry(|message| message.attributes.retain(|(name, _)| name != "kind")),
    ),
    Mutant::new(
        "trims the value of a caller's attribute",
        ATTRIBUTES,
        "padded",
        Seam::Attempt(|ctx| {
            let attributes = ctx.attributes().to_vec().into_iter();
            attributes.fold(ctx, |ctx, (name, value)| {
                ctx.with_attribute(name, value.trim())
            })
        }),
    ),
    Mutant::new(
        "ignores a delay",
        DELAY,
        "the delay",
        Seam::Entry(|message| message.delay = None),
    )
    .in_mode(Mode::PlainBatched),
    Mutant::new(
        "rounds a delay down",
        DELAY,
        "the delay",
        Seam::Entry(|message| {
            message.delay = message.delay.map(|it| Duration::from_secs(it.as_secs()));
        }),
    )
    .in_mode(Mode::PlainBatched),
    Mutant::new(
        "keeps its own key for a message with a group",
        "a_group_replaces_the_key",
        "the group",
        Seam::Entry(|message| message.key = Some("quay-7/harbor".to_owned())),
    ),
    Mutant::new(
        "deduplicates by the envelope's id instead of the caller's",
        "an_own_deduplication_id_replaces_the_envelopes",
        "the stored ids",
        Seam::Entry(|message| message.dedup_id = Some(message.envelope_id())),
    ),
    Mutant::new(
        "sends an ordering key as the broker's key without validating it",
        KEYS,
        "with a space: expected Ok, or a rejection before any request",
        Seam::Entry(|message| {
            if let Some(key) = message.attribute("ankusa_ordering_key") {
                message.key = Some(key.to_owned());
            }
        }),
    ),
    Mutant::new(
        "truncates a long ordering key",
        KEYS,
        "with 256 bytes: expected an unchanged attribute",
        Seam::Entry(|message| {
            for (_, value) in &mut message.attributes {
                value.truncate(128);
            }
        }),
    ),
];
