//! The conformance profile for each mode of the reference plugin.

use std::time::Duration;

use dispatch_api::plugin::{Guarantees, Ordering, SinkPlugin};
use dispatch_api::{ErrorClass, Outcome};

use super::broker::{DEDUP_WINDOW, MAX_ATTRIBUTES, MAX_BYTES, MAX_ENTRIES, MAX_LEASE, WIRE_LOG};
use super::mode::Mode;
use super::push::PREFETCH;
use crate::conformance::{
    Batching, Capability, Clock, ErrorRow, FaultKind, KeyParts, Operation, Profile,
};

/// Returns the mode of a profile. If the caller has renamed the profile, this returns a mode with
/// the same ordering.
pub(super) fn mode_of(profile: &Profile) -> Mode {
    let mut modes = Mode::OF_SINK.into_iter().chain(Mode::OF_SOURCE);
    match modes.find(|mode| mode.name() == profile.mode) {
        Some(mode) => mode,
        None if profile.has(Capability::Order) => Mode::OrderedSingle,
        None => Mode::PlainSingle,
    }
}

pub(super) fn of_sink(mode: Mode, plugin: &'static SinkPlugin) -> Profile {
    let is_ordered = mode.is_ordered();
    let is_batched = mode.is_batched();
    let mut guarantees = Guarantees::new(mode != Mode::NotDurable)
        .with_max_message_bytes(MAX_BYTES)
        .with_max_attributes(MAX_ATTRIBUTES)
        .with_delay_support(!is_ordered && mode != Mode::Bare);
    if is_ordered {
        guarantees = guarantees
            .with_dedup_window(DEDUP_WINDOW)
            .with_ordering(match is_batched {
                true => Ordering::PerKey,
                false => Ordering::PerKeyWhenAwaited,
            });
    }

    let mut profile = Profile::sink(mode.name(), plugin, guarantees);
    profile.clock = Clock::Paused;
    profile.wire_logs = &[WIRE_LOG];
    if mode == Mode::Bare {
        return profile;
    }

    profile = profile.with_capabilities([
        Capability::RefusesControlCharacters,
        Capability::Telemetry,
        Capability::Description,
        Capability::Conflicts,
        Capability::ServerAddress,
    ]);
    if mode == Mode::NotDurable {
        return profile.with_faults(Operation::Send, [FaultKind::Requests]);
    }

    profile = profile
        .with_capabilities([
            Capability::Receipt,
            Capability::AnyRuntime,
            Capability::Digests,
            Capability::DestinationLimit,
            Capability::Restart,
            Capability::IdleClose,
            Capability::CredentialSource,
            Capability::Unreachable,
            Capability::Forbidden,
            Capability::Credentials,
            Capability::MovableClock,
            Capability::Deletion,
            Capability::OtherServer,
        ])
        .with_faults(Operation::Send, FaultKind::ALL);
    profile.error_table = error_table();

    if mode == Mode::TextOnly {
        profile.carries_text_beyond_ascii = false;
    } else {
        profile = profile.with_capabilities([Capability::ParallelRequests]);
    }
    if is_ordered {
        profile = profile.with_capabilities([Capability::Key, Capability::BoundedKey]);
    }
    if mode == Mode::FairBatched {
        profile = profile.with_capabilities([Capability::Key]);
        profile.key = KeyParts::Tenant;
    }

    if is_batched {
        profile = profile.with_capabilities([Capability::Ceilings]);
        profile.batching = Some(
            Batching::new(Duration::from_millis(20), MAX_ENTRIES)
                .with_max_bytes(MAX_BYTES)
                .with_max_inflight(4),
        );
    } else {
        let entries = (Operation::Send, FaultKind::Entries);
        profile.faults.remove(&entries);
    }
    profile
}

fn of_push_source() -> Profile {
    let mut profile = Profile::source(Mode::Push.name()).with_capabilities([
        Capability::CancelSafe,
        Capability::Compete,
        Capability::Groups,
        Capability::Attributes,
        Capability::Count,
        Capability::Confirmed,
        Capability::InFlight,
        Capability::SingleRetry,
        Capability::Redrive,
        Capability::LastAttempt,
        Capability::Deletion,
        Capability::Restart,
        Capability::IdleClose,
    ]);
    profile.clock = Clock::Paused;
    profile.prefetch = PREFETCH;
    profile
}

pub(super) fn of_source(mode: Mode) -> Profile {
    if mode == Mode::Push {
        return of_push_source();
    }

    let mut profile = Profile::source(mode.name()).with_capabilities([
        Capability::CancelSafe,
        Capability::AnyRuntime,
        Capability::Compete,
        Capability::Attributes,
        Capability::Count,
        Capability::CountsFailedCopies,
        Capability::StartAtEnd,
        Capability::Confirmed,
        Capability::InFlight,
        Capability::Deletion,
        Capability::Restart,
        Capability::IdleClose,
        Capability::Forbidden,
    ]);
    profile.clock = Clock::Paused;
    profile.error_table = error_table();
    profile.guarantees.ordering = match mode {
        Mode::PlainSingle => Ordering::None,
        _ => Ordering::PerKey,
    };

    profile = profile.with_capabilities(
        match mode {
            Mode::Log => &[Capability::Groups, Capability::Copies][..],
            Mode::PlainSingle => &[Capability::Groups],
            _ => &[Capability::BatchedSettlement],
        }
        .iter()
        .copied(),
    );

    let mut operations = &Operation::OF_SOURCES[..];
    if mode == Mode::Log {
        operations = &[Operation::Receive, Operation::Ack];
    } else {
        profile.max_lease = Some(MAX_LEASE);
        profile.max_delay = Some(MAX_LEASE);
        profile = profile.with_capabilities([
            Capability::Lease,
            Capability::SingleRetry,
            Capability::Delay,
            Capability::Digests,
            Capability::Extension,
            Capability::Expire,
            Capability::NoticesLoss,
            Capability::Redrive,
            Capability::LastAttempt,
            Capability::DropAtCapIsDead,
        ]);
    }

    for operation in operations {
        profile = profile.with_faults(*operation, FaultKind::ALL);
    }
    profile
}

fn error_table() -> Vec<ErrorRow> {
    let pause = ErrorClass::RetryAfter(Duration::ZERO);
    let not_stored = Outcome::NotStored;
    [
        ("DestinationMissing", ErrorClass::Config, not_stored),
        ("AccessDenied", ErrorClass::Config, not_stored),
        ("UnknownKey", ErrorClass::Config, not_stored),
        ("BadProof", ErrorClass::Config, not_stored),
        ("MessageTooLarge", ErrorClass::Permanent, not_stored),
        ("InvalidAttribute", ErrorClass::Permanent, not_stored),
        ("InvalidKey", ErrorClass::Permanent, not_stored),
        ("Throttled", pause, not_stored),
        ("Internal", ErrorClass::Transient, not_stored),
        ("Unavailable", ErrorClass::Transient, Outcome::Unknown),
    ]
    .map(|(name, class, outcome)| ErrorRow::new(name, class, outcome))
    .to_vec()
}
