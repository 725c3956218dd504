//! The capabilities of the SQS sink and source, shared by the in-process and live suites.

use std::time::Duration;

use dispatch_api::plugin::{Guarantees, Ordering};
use sink_testkit::conformance::{Batching, Capability, Profile};

/// Standard and FIFO queues, each with and without batching of sends and settlements.
pub(crate) const MODES: [&str; 4] = [
    "standard-single",
    "standard-batched",
    "fifo-single",
    "fifo-batched",
];

const TWELVE_HOURS: Duration = Duration::from_secs(12 * 3_600);

pub(crate) fn sink_profile(mode: &str, max_message_bytes: usize) -> Profile {
    let is_fifo = mode.starts_with("fifo");
    let is_batched = mode.ends_with("batched");
    let mut guarantees = Guarantees::new(true)
        .with_max_message_bytes(max_message_bytes)
        .with_max_attributes(10)
        .with_attribute_support(true)
        .with_group_support(true)
        .with_delay_support(!is_fifo)
        .with_deduplication_id_support(is_fifo);
    if is_fifo {
        guarantees = guarantees
            .with_dedup_window(Duration::from_secs(300))
            .with_ordering(match is_batched {
                true => Ordering::PerKey,
                false => Ordering::PerKeyWhenAwaited,
            });
    }
    let mut profile = Profile::sink(mode, &sink_sqs::PLUGIN, guarantees).with_capabilities([
        Capability::Receipt,
        Capability::AnyRuntime,
        Capability::Unreachable,
        Capability::RefusesControlCharacters,
        Capability::OmitsInvalidEventId,
        Capability::Telemetry,
        Capability::Description,
    ]);
    profile.carries_empty_attributes = false;
    if is_fifo {
        profile = profile.with_capabilities([Capability::Key, Capability::BoundedKey]);
    }
    if is_batched {
        profile = profile.with_capabilities([Capability::Ceilings]);
        let batching = Batching::new(Duration::from_millis(20), 10);
        profile.batching = Some(batching.with_max_bytes(262_144));
    }
    profile
}

/// Returns the source's profile. It omits these capabilities:
///
/// - `Groups`, `StartAtEnd`: a queue has neither consumer groups nor a position.
/// - `Copies`, `CountsFailedCopies`: SQS itself retries and dead-letters, so the source writes no
///   copy that could be rejected.
pub(crate) fn source_profile(mode: &str, max_message_bytes: usize) -> Profile {
    let mut profile = Profile::source(mode).with_capabilities([
        Capability::CancelSafe,
        Capability::AnyRuntime,
        Capability::Compete,
        Capability::Digests,
        Capability::Attributes,
        Capability::InFlight,
        Capability::Lease,
        Capability::SingleRetry,
        Capability::Delay,
        Capability::Extension,
        Capability::Count,
        Capability::Redrive,
        Capability::LastAttempt,
        Capability::DropAtCapIsDead,
        Capability::Confirmed,
    ]);
    profile.guarantees.max_message_bytes = Some(max_message_bytes);
    if mode.starts_with("fifo") {
        profile.guarantees.ordering = Ordering::PerKey;
    }
    if mode.ends_with("batched") {
        profile = profile.with_capabilities([Capability::BatchedSettlement]);
    }
    profile.lease = Duration::from_secs(2);
    profile.max_lease = Some(TWELVE_HOURS);
    profile.wait = Duration::from_secs(1);
    profile.delay_step = Duration::from_secs(1);
    profile.max_delay = Some(TWELVE_HOURS);
    // The largest `maxReceiveCount` of a redrive policy.
    profile.max_attempts = Some(1_000);
    // About half of a receive's margin beyond its wait, and longer than other requests' timeout.
    profile.timeout = Duration::from_secs(6);
    profile
}
