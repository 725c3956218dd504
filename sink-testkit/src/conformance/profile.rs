//! The declared features of a sink or source, which determine the conformance cases that run.

use std::collections::BTreeSet;
use std::time::Duration;

use dispatch_api::plugin::{Guarantees, Ordering, SinkPlugin};
use dispatch_api::{ErrorClass, Outcome};

use super::fault::{FaultKind, Operation};

/// The declaration of one mode of a plugin's sink or source: its capabilities, its limits, and the
/// faults that its fixture can inject.
///
/// Everything that is declared must be implemented. If a case needs a capability that is not
/// declared, the suite runs the case's inverse, or ignores the case if it has none.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Profile {
    /// The mode, such as `fifo-batched`.
    pub mode: String,
    /// The sink under test, or `None` to test the fixture's source.
    pub plugin: Option<&'static SinkPlugin>,
    /// The value that [`Sink::guarantees`](dispatch_api::Sink::guarantees) must return. For a
    /// source, only the ordering and the maximum message size are used.
    pub guarantees: Guarantees,
    /// The declared capabilities.
    pub capabilities: BTreeSet<Capability>,
    /// The faults that the fixture can inject.
    pub faults: BTreeSet<(Operation, FaultKind)>,
    /// The faults that the protocol does not have.
    pub(super) inapplicable_faults: BTreeSet<FaultKind>,
    /// The broker's errors, and how the plugin must classify each. They apply to a sink's sends and
    /// to a source's receives; for a source, the outcome is ignored.
    pub error_table: Vec<ErrorRow>,
    /// The timeout that the fixture configures. It limits one delivery that has no deadline from
    /// the host, and one request of a source in addition to its wait time. Default 5 s.
    pub timeout: Duration,
    /// Whether the cases run on a real or a paused clock. Default [`Clock::Real`].
    pub clock: Clock,

    // Sinks.
    /// How deliveries are batched, or `None` if each has its own request.
    pub batching: Option<Batching>,
    /// How many requests one delivery may make if the destination fails each of them. Default 1.
    pub requests_per_delivery: usize,
    /// The parts of a message's key at the destination, with [`Capability::Key`]. Default
    /// [`KeyParts::TenantAndSource`].
    pub key: KeyParts,
    /// How long deliveries may keep failing with retryable errors after a connection failed or
    /// stopped responding. Default zero: the next delivery must succeed.
    ///
    /// Above zero, the rules about the first delivery after a broken connection are reported as
    /// not proved.
    pub recovery: Duration,
    /// A shorter `timeout_ms` for the cases that break a connection. Set it if the client retries
    /// until its timeout, so that [`Profile::timeout`] can be generous. Also set it if a handshake and
    /// a delivery together can take longer than 500 ms, which is the default for transport faults.
    ///
    /// Together with [`Profile::recovery`], it declares a client that resends. Histories then allow
    /// any number of copies, and report their rules as not proved.
    pub fault_timeout: Option<Duration>,
    /// Whether an attribute with an empty value is sent (`true`) or omitted. Default `true`.
    pub carries_empty_attributes: bool,
    /// Whether non-ASCII attribute values are sent (`true`) or rejected before anything is sent.
    /// Default `true`.
    pub carries_text_beyond_ascii: bool,
    /// Whether the sink sends each hook's own body, always in full, instead of a message. Default
    /// `false`.
    ///
    /// If so, the fixture returns stored hooks as
    /// [`StoredMessage::of_hook`](super::StoredMessage::of_hook), and the sink has no option
    /// `inline_max_bytes`. The sink's own tests must cover how the other fields are sent.
    pub carries_own_bodies: bool,
    /// Prefixes of the log targets on which a client logs its traffic at trace level. Default none.
    ///
    /// The client's or the adapter's documentation must mention this logging. The suite does not
    /// search these records for payloads, or for secrets that a server echoes. It still searches
    /// them for the secrets that the client sends.
    pub wire_logs: &'static [&'static str],
    /// How many messages the suite leaves unconsumed to detect a sink that trims its destination.
    /// Zero skips that case. Default 1,500.
    pub backlog: usize,

    // Sources.
    /// The lease duration that the suite uses, which should be the shortest that is safe on a busy
    /// machine. Default 30 s.
    pub lease: Duration,
    /// The longest lease that the source accepts.
    pub max_lease: Option<Duration>,
    /// How long a receive waits for a first message in the suite. Default 1 s.
    pub wait: Duration,
    /// The step to which a retry delay is rounded up, or zero if it is not rounded.
    pub delay_step: Duration,
    /// The longest supported retry delay. A longer one is shortened to it.
    pub max_delay: Option<Duration>,
    /// The highest `max_attempts` that the source accepts, with [`Capability::Redrive`]. `None`
    /// means no limit.
    pub max_attempts: Option<u32>,
    /// How many more messages than requested may be leased. Default 0.
    ///
    /// Above zero, closing a subscription may also cost a message one attempt.
    pub prefetch: usize,
    /// How long the fixture's message counts can lag. Default zero: they are exact.
    ///
    /// Above zero, the summary names the cases that need an exact count at one moment.
    pub count_lag: Duration,
    /// Whether the healthy broker can, rarely, duplicate a message or withhold it from one receive.
    /// Default `false`.
    ///
    /// A case cannot distinguish this from a defect of the source. It then has five attempts, and
    /// the summary names it if it needed more than one. That can hide an intermittent defect, so
    /// also run the suite against a server without this behavior.
    pub delivers_inexactly: bool,
}

impl Profile {
    /// Creates the profile of a mode of this plugin's sink. It declares only `guarantees`, and uses
    /// a real clock.
    pub fn sink(
        mode: impl Into<String>,
        plugin: &'static SinkPlugin,
        guarantees: Guarantees,
    ) -> Self {
        Self {
            plugin: Some(plugin),
            guarantees,
            ..Self::source(mode)
        }
    }

    /// Creates the profile of a mode of a source. It declares only that unacknowledged messages are
    /// redelivered, and uses a real clock.
    pub fn source(mode: impl Into<String>) -> Self {
        Self {
            mode: mode.into(),
            plugin: None,
            guarantees: Guarantees::new(true),
            capabilities: BTreeSet::new(),
            faults: BTreeSet::new(),
            inapplicable_faults: BTreeSet::new(),
            error_table: Vec::new(),
            timeout: Duration::from_secs(5),
            clock: Clock::Real,
            batching: None,
            requests_per_delivery: 1,
            key: KeyParts::TenantAndSource,
            fault_timeout: None,
            recovery: Duration::ZERO,
            carries_empty_attributes: true,
            carries_text_beyond_ascii: true,
            carries_own_bodies: false,
            wire_logs: &[],
            backlog: 1_500,
            lease: Duration::from_secs(30),
            max_lease: None,
            wait: Duration::from_secs(1),
            delay_step: Duration::ZERO,
            max_delay: None,
            max_attempts: None,
            prefetch: 0,
            count_lag: Duration::ZERO,
            delivers_inexactly: false,
        }
    }

    /// Adds capabilities.
    #[must_use]
    pub fn with_capabilities(mut self, these: impl IntoIterator<Item = Capability>) -> Self {
        self.capabilities.extend(these);
        self
    }

    /// Adds faults that the fixture can inject into requests of this operation.
    #[must_use]
    pub fn with_faults(
        mut self,
        operation: Operation,
        these: impl IntoIterator<Item = FaultKind>,
    ) -> Self {
        let these = these.into_iter().map(|kind| (operation, kind));
        self.faults.extend(these);
        self
    }

    /// Declares faults that the protocol does not have, such as [`FaultKind::Redirect`]. The
    /// summary then lists their rules as not claimed, and does not advise adding them.
    #[must_use]
    pub fn with_inapplicable_faults(mut self, these: impl IntoIterator<Item = FaultKind>) -> Self {
        self.inapplicable_faults.extend(these);
        self
    }

    /// Whether the profile declares a client that resends a message until its timeout.
    pub(super) fn resends(&self) -> bool {
        self.fault_timeout.is_some() && !self.recovery.is_zero()
    }

    /// Whether the profile declares this capability.
    #[must_use]
    pub fn has(&self, capability: Capability) -> bool {
        match capability {
            Capability::Batching => self.batching.is_some(),
            Capability::Durable => self.guarantees.durable,
            Capability::Order => self.guarantees.ordering != Ordering::None,
            Capability::PipelinedOrder => self.guarantees.ordering == Ordering::PerKey,
            Capability::Dedup => self.guarantees.dedup_window.is_some(),
            Capability::TextBeyondAscii => self.carries_text_beyond_ascii,
            Capability::MessageLimit => self.guarantees.max_message_bytes.is_some(),
            _ => self.capabilities.contains(&capability),
        }
    }

    /// Whether the fixture can inject this fault.
    #[must_use]
    pub fn plays(&self, operation: Operation, kind: FaultKind) -> bool {
        self.faults.contains(&(operation, kind))
    }

    /// Returns how long a case waits before it concludes that an event did not happen.
    #[must_use]
    pub fn margin(&self) -> Duration {
        let linger = self.batching.as_ref().map(|batching| batching.linger);
        let base = match self.clock {
            Clock::Paused => Duration::from_secs(1),
            Clock::Real if self.plugin.is_some() => Duration::from_millis(150),
            Clock::Real => Duration::from_millis(300),
        };
        base + linger.unwrap_or_default() * 2
    }

    /// Returns how long a case waits for an expected event, counted from the previous one.
    #[must_use]
    pub fn patience(&self) -> Duration {
        match self.clock {
            Clock::Paused => Duration::from_secs(600),
            Clock::Real => Duration::from_secs(30),
        }
    }
}

/// An optional feature of a sink, a source or their fixture.
///
/// Some capabilities are declared by other fields of the profile: `Durable`, `Order`,
/// `PipelinedOrder`, `Dedup` and `MessageLimit` by [`Profile::guarantees`], `Batching` by
/// [`Profile::batching`], and `TextBeyondAscii` by [`Profile::carries_text_beyond_ascii`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Capability {
    // Both.
    /// A sink preserves the order of deliveries with the same key if each is awaited. A source
    /// delivers messages with the same key in order, one at a time.
    Order,
    /// Messages have a maximum size.
    MessageLimit,
    /// The broker's responses contain digests, and the plugin detects a mismatch.
    Digests,
    /// The fixture can restart the broker without losing stored messages.
    Restart,
    /// The fixture has credentials that the destination rejects.
    Forbidden,

    // Sinks.
    /// The sink sends several deliveries per request.
    Batching,
    /// `Ok` means stored.
    Durable,
    /// Deliveries with the same key arrive in the order in which they were first polled.
    PipelinedOrder,
    /// A request that gets no response does not block other requests, of this sink or of another
    /// that shares its connections.
    ParallelRequests,
    /// The destination deduplicates deliveries within a window.
    Dedup,
    /// The sink sends non-ASCII attribute values.
    TextBeyondAscii,
    /// The receipt identifies the stored message.
    Receipt,
    /// The sink never sends an attribute value with control characters. It rejects the message or,
    /// for an event id, omits the attribute.
    RefusesControlCharacters,
    /// A destination can have a lower size limit than the service.
    DestinationLimit,
    /// The fixture can simulate a destination that closes idle connections. A source's profile may
    /// declare it too, to have its connections closed while it holds deliveries.
    IdleClose,
    /// The sink gets its credentials from a credential source that the fixture controls.
    CredentialSource,
    /// The fixture provides unreachable servers.
    Unreachable,
    /// The options contain credentials, and the destination records which ones each request used.
    Credentials,
    /// The options contain a server address that can include credentials. See
    /// [`Fixture::with_userinfo`](super::Fixture::with_userinfo).
    ServerAddress,
    /// The ordering key, or the fairness group, is visible at the destination.
    Key,
    /// Keys have a maximum length and a restricted alphabet, and invalid keys are rejected.
    BoundedKey,
    /// The fixture can advance the destination's clock.
    MovableClock,
    /// The sink limits its queue, and rejects excess deliveries with `RetryAfter`.
    Ceilings,
    /// The sink limits its queue by its own mechanism, instead of the options that
    /// [`Capability::Ceilings`] implies.
    OwnBounds,
    /// Requests are counted by metrics and spans with OpenTelemetry's messaging names.
    Telemetry,
    /// The sink describes its destination.
    Description,
    /// The fixture provides conflicting options.
    Conflicts,

    // Sources.
    /// Two subscriptions of one group share the messages.
    Compete,
    /// Each group gets every message.
    Groups,
    /// Messages have named attributes in addition to the body.
    Attributes,
    /// The fixture counts the messages that are leased.
    InFlight,
    /// A message is redelivered when its lease expires, even while its subscription is open.
    Lease,
    /// The source extends a lease as long as the delivery exists.
    Extension,
    /// The fixture can expire leases without notifying the source.
    Expire,
    /// The source detects a late settlement of a message that another consumer now holds. With
    /// [`Capability::Extension`], it also reports the lease of a held message as lost if the broker
    /// delivers that message again.
    NoticesLoss,
    /// One message can be redelivered without the others.
    SingleRetry,
    /// The broker delays a retry.
    Delay,
    /// A retry is a copy that a sink publishes.
    Copies,
    /// The broker counts deliveries.
    Count,
    /// The source sends several settlements per request.
    BatchedSettlement,
    /// The broker confirms each settlement.
    Confirmed,
    /// The source supports a maximum number of attempts, and a dead-letter queue for messages that
    /// reach it.
    Redrive,
    /// A message that is dropped on its last attempt is dead-lettered too.
    DropAtCapIsDead,

    // Destinations and servers.
    /// The fixture deletes destinations: [`Fixture::delete`](super::Fixture::delete).
    Deletion,
    /// The fixture of a sink starts a second server:
    /// [`Fixture::other_server`](super::Fixture::other_server).
    OtherServer,

    // Subscriptions.
    /// Cancelling a receive and calling it again does not use up a delivery attempt of any message.
    /// See [`Poller`](dispatch_api::consume::Poller).
    CancelSafe,
    /// A sink or subscription keeps working when the runtime that first used it is idle or has shut
    /// down. See [`PerRuntime`](dispatch_api::plugin::PerRuntime).
    AnyRuntime,
    /// The source sets
    /// [`Received::is_last_attempt`](dispatch_api::consume::Received::is_last_attempt).
    LastAttempt,

    // Networks.
    /// A sink's connections pass through [`Fixture::proxy`](super::Fixture::proxy), which injects
    /// transport faults. Requires [`Clock::Real`].
    Proxy,

    // Attributes.
    /// A sink delivers a hook whose event id its destination would reject as an attribute, and
    /// [omits](dispatch_api::message::Message::may_omit) the attributes that contain the id.
    OmitsInvalidEventId,

    // Copies and starting positions.
    /// With [`Capability::Copies`]: the source publishes its own retry copies to the consumed
    /// destination if the plan has no `out_retry`. The cases then omit that sink, unless they test
    /// it.
    OwnCopies,
    /// An attempt counts even if the broker rejects its retry copy or dead letter. The subscription
    /// keeps delivering other messages, and stores the dead letter when the broker accepts it.
    ///
    /// [`Fixture::set_writable`](super::Fixture::set_writable) must not affect receives or acks.
    CountsFailedCopies,
    /// A new group can start after the existing messages. See
    /// [`SourceOptions::starts_at_end`](super::SourceOptions::starts_at_end).
    StartAtEnd,

    // The networks of sources.
    /// A source's connections pass through [`Fixture::proxy`](super::Fixture::proxy), which stalls
    /// their responses. Requires [`Clock::Real`].
    SourceProxy,
}

/// The parts of a message's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyParts {
    /// Tenant and source: `acme/github`, and `/github` without a tenant.
    TenantAndSource,
    /// Only the tenant, to distinguish its messages from those of other tenants: `acme`, and no key
    /// without a tenant.
    Tenant,
}

impl KeyParts {
    /// Returns the key of a message with this tenant and source.
    #[must_use]
    pub fn key(self, tenant: Option<&str>, source: &str) -> Option<String> {
        match self {
            Self::TenantAndSource => Some(format!("{}/{source}", tenant.unwrap_or_default())),
            Self::Tenant => tenant
                .filter(|tenant| !tenant.is_empty())
                .map(str::to_owned),
        }
    }
}

/// The batching limits of a sink.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Batching {
    /// How long a batch waits to fill, as the fixture configures it.
    pub linger: Duration,
    /// The maximum number of messages in a request.
    pub max_entries: usize,
    /// The maximum size of a request in bytes, as the destination counts it, or `None` for no
    /// limit.
    pub max_bytes: Option<usize>,
    /// The maximum number of requests in flight.
    pub max_inflight: usize,
}

impl Batching {
    /// Creates batching limits with at most 8 requests in flight.
    #[must_use]
    pub const fn new(linger: Duration, max_entries: usize) -> Self {
        Self {
            linger,
            max_entries,
            max_bytes: None,
            max_inflight: 8,
        }
    }

    /// Sets the maximum size of a request in bytes.
    #[must_use]
    pub const fn with_max_bytes(mut self, bytes: usize) -> Self {
        self.max_bytes = Some(bytes);
        self
    }

    /// Sets the maximum number of requests in flight.
    #[must_use]
    pub const fn with_max_inflight(mut self, requests: usize) -> Self {
        self.max_inflight = requests;
        self
    }
}

/// One of the broker's errors, and how the plugin must classify it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorRow {
    /// The broker's name for the error. The fixture injects it as
    /// [`Fault::Row`](super::Fault::Row).
    pub name: String,
    /// The class that the request must fail with. For `RetryAfter`, the delay is not compared.
    pub class: ErrorClass,
    /// Whether the destination may have stored the message.
    pub outcome: Outcome,
}

impl ErrorRow {
    /// Creates a row for the error with this name.
    pub fn new(name: impl Into<String>, class: ErrorClass, outcome: Outcome) -> Self {
        Self {
            name: name.into(),
            class,
            outcome,
        }
    }
}

/// The clock of a fixture's tests.
///
/// This enum is exhaustive because a test's clock either runs or is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clock {
    /// Tokio's clock is paused, and advances when all tasks are idle. For fixtures that are
    /// entirely in memory.
    Paused,
    /// The clock runs in real time. For fixtures that use sockets.
    Real,
}
