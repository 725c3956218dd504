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

/// The sink's default.
pub(crate) const MAX_MESSAGE_BYTES: usize = 1_000_000;
/// A new producer needs up to two seconds for its first record, and more on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(12);
/// librdkafka retries over a broken connection until its timeout, which some cases wait for.
const FAULT_TIMEOUT: Duration = Duration::from_secs(2);
/// The client looks once a second for what is out of time, and connects anew then.
const RECOVERY: Duration = Duration::from_secs(20);

/// One record a request.
pub(crate) const SINGLE: &str = "single";
/// The client's defaults: what is handed over within 5 ms may share a request. The suite
/// knows batches only as a sink's own, so the requests of this mode are not counted.
pub(crate) const SHARED: &str = "shared";

/// Of the source: each record is a member's of its group.
const GROUP: &str = "group";
/// Time enough for the mock cluster to take in a member after another has left.
const GROUP_TIMEOUT: Duration = Duration::from_secs(12);

/// The plugin on brokers in this process.
pub(crate) struct Mocked;

#[async_trait]
impl Adapter for Mocked {
    fn name(&self) -> &str {
        "sink-kafka"
    }

    fn profiles(&self) -> Vec<Profile> {
        vec![of_sink(SINGLE), of_sink(SHARED), of_source()]
    }

    async fn fixture(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        Ok(Box::new(TopicFixture::mocked(profile).await?))
    }
}

/// The mode's profile on brokers that play faults. A broker takes the requests of a connection
/// in turns, and the client has one connection to it, so that what is held holds up the rest.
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
        // Each foreign page takes a delivery's whole time: once is enough.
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

/// What the sink declares on any brokers.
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

/// The errors that the sink reports immediately. After a permanent one it first resends the record
/// alone, which `tests/it/sending.rs` covers.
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

/// Not declared, and why:
///
/// - `Lease`, `Extension`, `Expire`, `NoticesLoss`: a record has no lease; it
///   is its member's as long as that has the partition.
/// - `SingleRetry`, `Delay`: a retry is a copy, delayed or not.
/// - `Digests`: brokers check a batch, and the client asks them again.
/// - `InFlight`: brokers know what is committed, and not what is handed out.
/// - `BatchedSettlement`: a commit is a position, which says nothing of single records.
/// - Faults of a nack or an extension: no request stands for one.
/// - Fetches and their replies that are lost: the client connects anew by itself, and no receive
///   hears of it.
pub(crate) fn of_source() -> Profile {
    let mut profile = Profile::source(GROUP).with_capabilities([
        Capability::CancelSafe,
        Capability::AnyRuntime,
        Capability::Compete,
        Capability::Groups,
        Capability::Attributes,
        Capability::Copies,
        Capability::Count,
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
        // There are none.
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
