//! Mutants of `Sink::check`.

use super::{Mutant, Seam};
use crate::conformance::StoredMessage;
use crate::reference::broker::{Alphabet, MAX_BYTES, QueueKind};

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant::new(
        "always passes its check",
        "check_passes_only_for_a_usable_destination",
        "check a missing destination: expected an error",
        Seam::Check(|_, _| Ok(())),
    ),
    Mutant::new(
        "checks without authenticating",
        "check_passes_only_for_a_usable_destination",
        "check with a wrong secret: expected an error",
        Seam::Check(|_, result| match result {
            Err(error) if error.code() == "BadCredentials" => Ok(()),
            other => other,
        }),
    ),
    Mutant::new(
        "checks by writing a message",
        "check_has_no_side_effects",
        "messages after check: expected 0",
        Seam::Check(|parts, result| {
            let probe = StoredMessage::new("ping");
            parts.broker.put(&parts.config.destination, probe, None);
            result
        }),
    ),
    Mutant::new(
        "creates a missing destination during its check",
        "check_has_no_side_effects",
        "destinations after check",
        Seam::Check(|parts, result| {
            result.inspect_err(|_| {
                let name = &parts.config.destination;
                parts
                    .broker
                    .create(name, QueueKind::Ordered, Alphabet::Text, MAX_BYTES);
            })
        }),
    ),
];
