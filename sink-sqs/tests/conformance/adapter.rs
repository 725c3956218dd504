//! Declares what the SQS sink and source support in each mode of the conformance suites.

use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::{ErrorClass, Outcome};
use sink_testkit::conformance::{
    Adapter, Capability, ErrorRow, FaultKind, Fixture, FixtureError, KeyParts, Operation, Profile,
};

use crate::fixture::QueueFixture;
use crate::profiles::{MODES, sink_profile, source_profile};
use crate::test_size::sized;

/// The sink mode for a fair queue: a standard queue with the tenant as the message group.
const FAIR: &str = "fair-batched";

/// The maximum message size of SQS, which is also the default for a queue.
pub(crate) const MAX_MESSAGE_BYTES: usize = 1_048_576;

/// Tests the plugin against the in-process server, which can inject every fault.
pub(crate) struct InProcess;

#[async_trait]
impl Adapter for InProcess {
    fn name(&self) -> &str {
        "sink-sqs"
    }

    fn profiles(&self) -> Vec<Profile> {
        let sinks = sized(
            vec!["standard-batched", "fifo-batched"],
            [&MODES[..], &[FAIR]].concat(),
        );
        let sources = sized(vec!["standard-single", "fifo-batched"], MODES.to_vec());

        let sinks = sinks.into_iter().map(of_sink);
        sinks.chain(sources.into_iter().map(of_source)).collect()
    }

    async fn fixture(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        Ok(Box::new(QueueFixture::start(profile).await?))
    }
}

/// Returns the sink's profile for the in-process server.
fn of_sink(mode: &str) -> Profile {
    let mut profile = sink_profile(mode, MAX_MESSAGE_BYTES)
        .with_capabilities([
            Capability::Digests,
            Capability::DestinationLimit,
            Capability::Restart,
            Capability::IdleClose,
            Capability::CredentialSource,
            Capability::ParallelRequests,
            Capability::Forbidden,
            Capability::Conflicts,
            Capability::Credentials,
            Capability::MovableClock,
            Capability::ServerAddress,
            Capability::Deletion,
            Capability::OtherServer,
        ])
        .with_faults(Operation::Send, FaultKind::ALL);
    profile.error_table = error_table();
    if mode != "standard-batched" {
        // One mode covers trimming.
        profile.backlog = 0;
    }
    // This mode sends both batches and single requests, and has no deduplication to hide a resend.
    if mode == "standard-batched" || sized(false, mode == "fifo-batched") {
        profile = profile.with_capabilities([Capability::Proxy]);
    }
    if mode == FAIR {
        profile = profile.with_capabilities([Capability::Key, Capability::BoundedKey]);
        profile.key = KeyParts::Tenant;
    }
    if profile.batching.is_none() {
        let entries = (Operation::Send, FaultKind::Entries);
        profile.faults.remove(&entries);
    }
    profile
}

/// Returns the source's profile for the in-process server.
fn of_source(mode: &str) -> Profile {
    let mut profile = source_profile(mode, MAX_MESSAGE_BYTES).with_capabilities([
        Capability::Expire,
        Capability::Deletion,
        Capability::Restart,
        Capability::Forbidden,
    ]);
    if mode.starts_with("fifo") {
        // A standard queue cannot detect a lost lease: a delete with a stale receipt handle
        // succeeds, but leaves the message in the queue.
        profile = profile.with_capabilities([Capability::NoticesLoss]);
    }
    // One mode covers the network. Only the proxy shows that a restart has closed a connection.
    if mode == "standard-single" {
        profile = profile.with_capabilities([Capability::SourceProxy]);
    }
    for operation in Operation::OF_SOURCES {
        profile = profile.with_faults(operation, FaultKind::ALL);
    }
    if !mode.ends_with("batched") {
        // Unbatched settlements have no entries. Extensions are batched in every mode.
        for operation in [Operation::Ack, Operation::Nack] {
            profile.faults.remove(&(operation, FaultKind::Entries));
        }
    }
    profile.error_table = error_table();
    // Permanent errors concern a sent message, so a receive never gets one.
    let is_of_receives = |row: &ErrorRow| row.class != ErrorClass::Permanent;
    profile.error_table.retain(is_of_receives);
    profile
}

/// Returns a row for each line of the sink's documented error table.
fn error_table() -> Vec<ErrorRow> {
    let pause = ErrorClass::RetryAfter(Duration::ZERO);
    let not_stored = Outcome::NotStored;
    [
        ("InvalidMessageContents", ErrorClass::Permanent, not_stored),
        ("InvalidParameterValue", ErrorClass::Permanent, not_stored),
        (
            "MissingRequiredParameter",
            ErrorClass::Permanent,
            not_stored,
        ),
        ("QueueDoesNotExist", ErrorClass::Config, not_stored),
        ("AccessDenied", ErrorClass::Config, not_stored),
        (
            "UnrecognizedClientException",
            ErrorClass::Config,
            not_stored,
        ),
        ("InvalidSignatureException", ErrorClass::Config, not_stored),
        ("RequestThrottled", pause, not_stored),
        ("ThrottlingException", pause, not_stored),
        ("InternalFailure", ErrorClass::Transient, Outcome::Unknown),
        ("OverLimit", ErrorClass::Transient, not_stored),
        ("KmsDisabled", ErrorClass::Transient, not_stored),
        ("ServiceUnavailable", pause, Outcome::Unknown),
    ]
    .map(|(name, class, outcome)| ErrorRow::new(name, class, outcome))
    .to_vec()
}
