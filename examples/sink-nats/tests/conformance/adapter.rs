//! Declares what the NATS sink and source support in each mode of the conformance suites.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::Outcome;
use dispatch_api::plugin::{Guarantees, Ordering};
use sink_testkit::conformance::{
    Adapter, Capability, ErrorRow, FaultKind, Fixture, FixtureError, Operation, Profile,
};

use crate::consuming::ENDS;
use crate::fixture::StreamFixture;
use crate::live::server::find_program;
use crate::live::servers::Servers;
use crate::publishing::REFUSALS;

/// The sink mode with one subject for all messages, and a stream that deduplicates them.
pub(crate) const CONSTANT: &str = "constant";
/// The sink mode with a subject for each tenant and source, and messages without a deduplication
/// id.
pub(crate) const TEMPLATE: &str = "template";
/// The source mode whose stream retains consumed messages.
const LOG: &str = "log";
/// The source mode whose stream has one consumer, and retains a message until it is consumed.
pub(crate) const WORK_QUEUE: &str = "work-queue";

/// A server's default `max_payload`.
pub(crate) const MAX_MESSAGE_BYTES: usize = 1_048_576;
/// A stream's default `duplicate_window`.
pub(crate) const DUPLICATE_WINDOW: Duration = Duration::from_secs(120);

/// The adapter that tests the plugin against servers that the suite starts.
pub(crate) struct Live(pub(crate) Arc<Servers>);

#[async_trait]
impl Adapter for Live {
    fn name(&self) -> &str {
        "sink-nats"
    }

    fn profiles(&self) -> Vec<Profile> {
        vec![
            of_sink(CONSTANT),
            of_sink(TEMPLATE),
            of_source(LOG),
            of_source(WORK_QUEUE),
        ]
    }

    fn unavailable(&self) -> Option<String> {
        let is_missing = find_program().is_none();
        is_missing.then(|| "there is no nats-server on the PATH".to_owned())
    }

    async fn fixture(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        let servers = Arc::clone(&self.0);
        Ok(Box::new(StreamFixture::start(servers, profile).await?))
    }
}

fn of_sink(mode: &str) -> Profile {
    let mut guarantees = Guarantees::new(true)
        .with_max_message_bytes(MAX_MESSAGE_BYTES)
        .with_ordering(Ordering::PerKey)
        .with_attribute_support(true)
        .with_group_support(true);
    if mode == CONSTANT {
        guarantees = guarantees
            .with_dedup_window(DUPLICATE_WINDOW)
            .with_deduplication_id_support(true);
    }
    let mut profile = Profile::sink(mode, &sink_nats::PLUGIN, guarantees)
        .with_capabilities([
            Capability::Receipt,
            Capability::AnyRuntime,
            Capability::DestinationLimit,
            Capability::Restart,
            Capability::IdleClose,
            Capability::ParallelRequests,
            Capability::Unreachable,
            Capability::Forbidden,
            Capability::Credentials,
            Capability::Conflicts,
            Capability::Telemetry,
            Capability::Description,
            Capability::ServerAddress,
            Capability::Deletion,
            Capability::OtherServer,
            Capability::OmitsInvalidEventId,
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
                FaultKind::Garbage,
                FaultKind::ForeignError,
                FaultKind::Requests,
            ],
        )
        .with_inapplicable_faults([
            FaultKind::Digest,
            FaultKind::Entries,
            FaultKind::Redirect,
            FaultKind::ThrottleHint,
        ]);
    profile.error_table = error_table();
    profile.wire_logs = &["async_nats"];
    if mode == TEMPLATE {
        // The other mode covers trimming.
        profile.backlog = 0;
        // Deduplication would hide a resend after a transport fault.
        profile = profile.with_capabilities([Capability::Key, Capability::Proxy]);
    }
    profile
}

/// Returns a row for each stream error in the sink's documentation.
fn error_table() -> Vec<ErrorRow> {
    let rows = REFUSALS.iter().flat_map(|(_, class, outcome, refusals)| {
        refusals
            .iter()
            .map(|(name, ..)| ErrorRow::new(*name, *class, *outcome))
    });
    rows.collect()
}

/// Returns the source's profile. It omits these capabilities:
///
/// - `Order`, `Copies`: deliveries have no key, and the server delays retries itself.
/// - `Digests`: the protocol has no digests.
/// - `BatchedSettlement`: each settlement is a separate message.
/// - `Expire`: ending a lease from outside does not stop its holder from consuming the message,
///   because the server accepts the acknowledgement of any delivery.
/// - `NoticesLoss`: for the same reason, the source can detect a lost lease only by its own clock.
fn of_source(mode: &str) -> Profile {
    let mut profile = Profile::source(mode)
        .with_capabilities([
            Capability::CancelSafe,
            Capability::AnyRuntime,
            Capability::Compete,
            Capability::Attributes,
            Capability::InFlight,
            Capability::Lease,
            Capability::SingleRetry,
            Capability::Delay,
            Capability::Extension,
            Capability::Count,
            Capability::CountsFailedCopies,
            Capability::Redrive,
            Capability::LastAttempt,
            Capability::DropAtCapIsDead,
            Capability::Deletion,
            Capability::Restart,
            Capability::Forbidden,
            Capability::Confirmed,
            Capability::SourceProxy,
        ])
        .with_faults(Operation::Receive, [FaultKind::Row])
        .with_inapplicable_faults([FaultKind::Gone]);
    for operation in Operation::OF_SOURCES {
        profile = profile.with_faults(
            operation,
            [
                FaultKind::HoldRequest,
                FaultKind::HoldReply,
                FaultKind::LoseRequest,
                FaultKind::LoseReply,
                FaultKind::Silence,
                FaultKind::UnknownError,
                FaultKind::Requests,
            ],
        );
        // Entry faults target a specific message, and a pull does not name its messages in advance.
        if operation != Operation::Receive {
            profile = profile.with_faults(operation, [FaultKind::Entries]);
        }
    }
    if mode == LOG {
        // A work queue has one consumer, which must start at the beginning.
        profile = profile.with_capabilities([Capability::Groups, Capability::StartAtEnd]);
    }
    profile.lease = Duration::from_secs(2);
    profile.max_lease = Some(Duration::from_secs(86_400));
    profile.wait = Duration::from_millis(500);
    profile.max_delay = Some(Duration::from_secs(100 * 365 * 86_400));
    profile.timeout = Duration::from_secs(2);
    profile.guarantees.max_message_bytes = Some(MAX_MESSAGE_BYTES);
    // The table has a row for each error with which a server can end a pull.
    let rows = ENDS.iter();
    profile.error_table = rows
        .map(|(name, class, ..)| ErrorRow::new(*name, *class, Outcome::NotStored))
        .collect();
    profile
}
