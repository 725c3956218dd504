//! Declares what the Kafka sink and source support in the conformance suites.

use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::plugin::{Guarantees, Ordering};
use dispatch_api::{ErrorClass, Outcome};
use sink_testkit::conformance::{
    Adapter, Capability, ErrorRow, FaultKind, Fixture, FixtureError, Operation, Profile,
};

use crate::consuming::ROWS;
use crate::fixture::TopicFixture;

/// The sink's default `max_message_bytes`.
pub(crate) const MAX_MESSAGE_BYTES: usize = 1_000_000;
/// The timeout of a delivery. A new producer needs up to two seconds for its first record, and more
/// on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(12);
/// The shorter timeout for cases that wait for a delivery to fail, because librdkafka retries over
/// a broken connection until its timeout.
const FAULT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that the sink may take to recover from a fault. The client checks for timed-out
/// requests once a second, and only then reconnects.
const RECOVERY: Duration = Duration::from_secs(20);

/// The sink mode that sends one record per request.
pub(crate) const SINGLE: &str = "single";
/// The sink mode with the client's defaults, in which records produced within 5 ms may share a
/// request. The suite models only batches that the sink itself builds, so it does not count the
/// requests of this mode.
pub(crate) const SHARED: &str = "shared";

/// The source's mode, in which each record goes to one member of the consumer group, and an
/// `out_retry` sink stores the retries.
const GROUP: &str = "group";
/// The mode of a source without that sink.
const IN_PLACE: &str = "in-place";
/// The source's timeout, which is long enough for the mock cluster to admit a group member after
/// another has left.
const GROUP_TIMEOUT: Duration = Duration::from_secs(12);

/// The adapter that tests the plugin against an in-process mock cluster.
pub(crate) struct Mocked;

#[async_trait]
impl Adapter for Mocked {
    fn name(&self) -> &str {
        "sink-kafka"
    }

    fn profiles(&self) -> Vec<Profile> {
        let source = of_source().with_capabilities([Capability::SourceProxy]);
        vec![of_sink(SINGLE), of_sink(SHARED), source]
    }

    async fn fixture(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        Ok(Box::new(TopicFixture::mocked(profile).await?))
    }
}

/// Returns the sink's profile for brokers with fault injection. A broker handles the requests of a
/// connection one at a time, and the client has one connection to it, so a held request blocks all
/// later ones.
fn of_sink(mode: &str) -> Profile {
    let mut profile = anywhere(mode)
        .with_capabilities([
            Capability::Restart,
            Capability::IdleClose,
            Capability::Credentials,
            Capability::Forbidden,
            Capability::DestinationLimit,
            Capability::OtherServer,
        ])
        .with_faults(
            Operation::Send,
            [
                FaultKind::HoldRequest,
                FaultKind::HoldReply,
                FaultKind::LoseRequest,
                FaultKind::LoseReply,
                FaultKind::Silence,
                FaultKind::Row,
                FaultKind::UnknownError,
                FaultKind::Throttle,
            ],
        )
        .with_inapplicable_faults([
            FaultKind::Digest,
            FaultKind::Redirect,
            FaultKind::ThrottleHint,
        ]);
    if mode == SINGLE {
        // Both modes manage connections in the same way.
        profile = profile.with_capabilities([Capability::Proxy]);
        // Each foreign error page uses up a delivery's whole timeout, so only one mode tests them.
        profile = profile.with_faults(
            Operation::Send,
            [
                FaultKind::Garbage,
                FaultKind::ForeignError,
                FaultKind::Requests,
            ],
        );
    }
    // The suite on real brokers covers trimming; the mock cluster trims by itself.
    profile.backlog = 0;
    profile.timeout = TIMEOUT;
    profile.fault_timeout = Some(FAULT_TIMEOUT);
    profile.recovery = RECOVERY;
    profile.error_table = error_table();
    profile
}

/// Returns the part of the sink's profile that applies to both mock and real brokers.
pub(crate) fn anywhere(mode: &str) -> Profile {
    let guarantees = Guarantees::new(true)
        .with_max_message_bytes(MAX_MESSAGE_BYTES)
        .with_ordering(Ordering::PerKey)
        .with_attribute_support(true)
        .with_group_support(true);
    Profile::sink(mode, &sink_kafka::PLUGIN, guarantees).with_capabilities([
        Capability::Receipt,
        Capability::AnyRuntime,
        Capability::Unreachable,
        Capability::Key,
        Capability::Conflicts,
        Capability::OwnBounds,
        Capability::Telemetry,
        Capability::Description,
        Capability::ServerAddress,
    ])
}

/// Returns the errors that the sink reports immediately. After a permanent error, the sink first
/// resends the record alone, which `tests/it/sending.rs` covers.
fn error_table() -> Vec<ErrorRow> {
    let not_stored = Outcome::NotStored;
    [
        ("TOPIC_AUTHORIZATION_FAILED", ErrorClass::Config, not_stored),
        ("POLICY_VIOLATION", ErrorClass::Config, not_stored),
        ("UNKNOWN", ErrorClass::Transient, Outcome::Unknown),
    ]
    .map(|(name, class, outcome)| ErrorRow::new(name, class, outcome))
    .to_vec()
}

/// Returns the source's profile. It omits these capabilities and faults:
///
/// - `Lease`, `Extension`, `Expire`, `NoticesLoss`: a record has no lease. It belongs to a group
///   member for as long as that member owns the partition.
/// - `SingleRetry`, `Delay`: a retry publishes a copy, with or without a delay.
/// - `Digests`: batches are checked between the brokers and the client, which repeats the request
///   by itself.
/// - `InFlight`: brokers track the committed offsets, but not the records that were delivered.
/// - `BatchedSettlement`: a commit is an offset, and has no result for individual records.
/// - Faults in a nack or an extension: neither operation sends a request.
/// - Lost fetch requests and responses: the client reconnects by itself, so no receive fails.
pub(crate) fn of_source() -> Profile {
    let mut profile = Profile::source(GROUP).with_capabilities([
        Capability::CancelSafe,
        Capability::AnyRuntime,
        Capability::Compete,
        Capability::Groups,
        Capability::Attributes,
        Capability::Copies,
        Capability::Count,
        Capability::CountsFailedCopies,
        Capability::StartAtEnd,
        Capability::Confirmed,
        Capability::Redrive,
        Capability::LastAttempt,
        Capability::DropAtCapIsDead,
        Capability::Restart,
        Capability::Forbidden,
    ]);
    profile = profile
        .with_faults(
            Operation::Receive,
            [
                FaultKind::HoldRequest,
                FaultKind::HoldReply,
                FaultKind::Silence,
                FaultKind::Row,
                FaultKind::UnknownError,
                FaultKind::Requests,
            ],
        )
        .with_faults(
            Operation::Ack,
            [
                FaultKind::HoldRequest,
                FaultKind::HoldReply,
                FaultKind::LoseRequest,
                FaultKind::LoseReply,
                FaultKind::Silence,
                FaultKind::UnknownError,
                FaultKind::Requests,
            ],
        )
        // Nacks and extensions send no requests.
        .with_faults(Operation::Nack, [FaultKind::Requests])
        .with_faults(Operation::Extend, [FaultKind::Requests]);
    profile.guarantees.ordering = Ordering::PerKey;
    let rows = ROWS.iter();
    profile.error_table = rows
        .map(|(name, class, _)| ErrorRow::new(*name, *class, Outcome::NotStored))
        .collect();
    profile.lease = Duration::from_secs(1);
    profile.wait = Duration::from_millis(500);
    profile.timeout = GROUP_TIMEOUT;
    profile.guarantees.max_message_bytes = Some(900_000);
    profile
}

/// Returns the profile of a source that retries in place, as a worker's does.
pub(crate) fn of_source_in_place() -> Profile {
    let mut profile = of_source().with_capabilities([
        Capability::SingleRetry,
        Capability::Delay,
        Capability::SourceProxy,
    ]);
    profile.capabilities.remove(&Capability::Copies);
    IN_PLACE.clone_into(&mut profile.mode);
    profile
}
