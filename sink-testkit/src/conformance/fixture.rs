//! The traits that a plugin author implements to run the conformance suite.
//!
//! # Terms
//!
//! | Term | Meaning |
//! |---|---|
//! | Mode | One configuration of a plugin, such as a sink for FIFO queues. |
//! | Profile | The declaration of a mode's capabilities, timing and injectable faults. |
//! | Capability | A feature of the plugin or its fixture that a case can require. |
//! | Case | The test of one rule. It runs in each mode to which it applies. |
//! | Adapter | The suite's entry point to a plugin. It lists the profiles and creates fixtures. |
//! | Fixture | One case's access to the broker, which bypasses the plugin. |
//! | Destination | A queue, topic or endpoint that the fixture creates for the case. |
//! | Fault | A failure that the fixture injects into a request, such as a lost response. |
//!
//! # Example
//!
//! The case `one_request_of_a_key_at_a_time` uses its fixture as follows:
//!
//! 1. The runner checks that the profile declares the capabilities and faults that the case
//!    requires. It then starts a runtime and calls `Adapter::fixture`.
//! 2. The case gets a destination from `Fixture::create`, and builds the plugin's sink from
//!    `Fixture::options` and `Fixture::services`.
//! 3. It uses `Fixture::faults` to hold the first response, and delivers two batches of one key.
//!    The fixture must have seen only one request while that response is held.
//! 4. It releases the response, and checks the order of the messages in `Fixture::stored`.
//!
//! A second request in step 3 is a failure of the plugin. An error from `create` or `stored` is a
//! failure of the fixture, and is reported with the prefix `kit:`.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::Sink;
use dispatch_api::consume::Source;
use dispatch_api::plugin::HostServices;
use serde_json::Value;

use super::fault::FaultScript;
use super::nowhere::Unreachable;
use super::profile::Profile;
use super::proxy::FaultProxy;
use super::stored::{Destination, StoredMessage};

/// A plugin under test: its sink, its source or both, in each of their modes.
#[async_trait]
pub trait Adapter: Send + Sync + 'static {
    /// The adapter's name, such as `sink-sqs`.
    fn name(&self) -> &str;

    /// Returns the profile of each mode.
    fn profiles(&self) -> Vec<Profile>;

    /// Creates a fixture for one case in this mode. It is called within the case's runtime, and the
    /// fixture is dropped with that runtime.
    async fn fixture(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError>;

    /// Returns the cases that fail in this mode because the test server behaves differently from
    /// the service that it emulates, each with its reason. Such a case must fail in one of five
    /// runs, and is then reported as ignored.
    fn divergences(&self, _profile: &Profile) -> Vec<Divergence> {
        Vec::new()
    }

    /// Returns the reason why this adapter cannot run here, such as a missing server. The suite
    /// then prints the reason and runs no cases. The default, `None`, means that it can run.
    fn unavailable(&self) -> Option<String> {
        None
    }
}

/// A known difference between a test server and the service that it emulates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Divergence {
    /// The case that fails because of the difference.
    pub case: &'static str,
    /// A description of the server's behavior and the service's.
    pub reason: &'static str,
}

/// The environment of one case: its destinations, a way to read them that shares no code with the
/// plugin, and fault injection.
///
/// If one of its methods fails, the case cannot run.
///
/// A fixture for a sink must also implement [`Fixture::options`]. One for a source must also
/// implement [`Fixture::source`], [`Fixture::put`] and [`Fixture::unsettled`]. Each other method is
/// optional, or needed only for the capability that its description names.
#[async_trait]
pub trait Fixture: Send + Sync {
    /// Creates a destination for the exclusive use of this case.
    ///
    /// `name` consists of lower-case letters, digits and hyphens, and is unique within the case. It
    /// must be part of the destination's own name, so that if one `name` is a prefix of another,
    /// the same holds for their destinations.
    async fn create(&self, name: &str) -> Result<Destination, FixtureError>;

    /// Returns a destination that has a valid name but does not exist.
    ///
    /// If the broker has every destination on demand, also list this one in
    /// [`Fixture::destinations`].
    fn missing(&self) -> Destination;

    /// Returns all messages that the destination has accepted so far, in its order.
    ///
    /// It must read them without using the plugin and without removing them. Each body must be
    /// exactly the stored bytes, which need not be text. A missing destination has no messages.
    async fn stored(&self, destination: &Destination) -> Result<Vec<StoredMessage>, FixtureError>;

    /// Returns the names of all existing destinations, so that the suite can detect one that the
    /// plugin created.
    async fn destinations(&self) -> Result<Vec<String>, FixtureError>;

    /// Returns the fault injector, if the fixture has one.
    fn faults(&self) -> Option<&dyn FaultScript> {
        None
    }

    /// Closes every connection and restarts the broker with its stored messages. Required for
    /// [`Capability::Restart`](super::Capability::Restart).
    async fn restart(&self) -> Result<(), FixtureError> {
        Err(FixtureError::new("this fixture cannot restart its broker"))
    }

    /// Returns the secrets that the plugin is given, which the suite checks for leaks. Each must
    /// have at least 12 bytes, so that it cannot occur by accident.
    fn secrets(&self) -> Vec<String> {
        Vec::new()
    }

    // Sinks.

    /// Returns the minimal options of a sink that delivers to this destination.
    fn options(&self, _destination: &Destination) -> Value {
        Value::Null
    }

    /// Returns the proxy whose address is in [`Fixture::options`]. Each fixture must have its own.
    /// Required for [`Capability::Proxy`](super::Capability::Proxy), and for
    /// [`Capability::SourceProxy`](super::Capability::SourceProxy), with which
    /// [`Fixture::source`] must use that address.
    fn proxy(&self) -> Option<&FaultProxy> {
        None
    }

    /// Returns the host services with which sinks are built.
    ///
    /// The sinks of a case share the result of one call, as they do in a host. The suite calls it
    /// again for a sink that must open its own connections, so return a new pool if you can.
    fn services(&self) -> HostServices {
        HostServices::new()
    }

    /// Creates a fixture in the same mode on a separate server. Its options must work with the
    /// services of this one. Required for
    /// [`Capability::OtherServer`](super::Capability::OtherServer).
    async fn other_server(&self, _profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        Err(FixtureError::new("this fixture has only one server"))
    }

    /// Makes the broker itself reject every write to this destination, or accept writes again.
    /// Returns `false`, the default, if the fixture cannot do so.
    ///
    /// Use a real state that does not depend on the message, such as a full or read-only broker,
    /// and keep the stored messages. The state may affect the whole server. Unlike an injected
    /// error, it shows whether the sink recognizes the broker's own form of a rejection.
    /// The cases of a source use it to reject retry copies and dead letters.
    async fn set_writable(
        &self,
        _destination: &Destination,
        _is_writable: bool,
    ) -> Result<bool, FixtureError> {
        Ok(false)
    }

    /// Moves this destination and its messages to a new primary or leader, and returns when that
    /// accepts writes. Returns `false`, the default, if the fixture cannot do so.
    ///
    /// The sink's options must stay valid. If the real broker keeps connections to the demoted
    /// server open, the fixture should too. A broker with a single server can be restarted instead.
    ///
    /// The suite keeps delivering during the call, so the broker must keep every message that it
    /// acknowledges meanwhile.
    async fn fail_over(&self, _destination: &Destination) -> Result<bool, FixtureError> {
        Ok(false)
    }

    /// Returns the options of a sink that delivers to another address within this destination, such
    /// as a second subject of one stream. [`Fixture::stored`] must return the messages of both.
    ///
    /// Implement it if the broker deduplicates across such addresses. Default: `None`.
    fn sibling(&self, _destination: &Destination) -> Option<Value> {
        None
    }

    /// Returns the options of a sink whose credentials are not allowed to deliver to this
    /// destination. Required for [`Capability::Forbidden`](super::Capability::Forbidden).
    fn forbidden(&self, _destination: &Destination) -> Option<Value> {
        None
    }

    /// Returns options with a second set of valid credentials, and the name under which the
    /// destination records them. Required for
    /// [`Capability::Credentials`](super::Capability::Credentials).
    fn other_credentials(&self, _destination: &Destination) -> Option<(Value, String)> {
        None
    }

    /// Returns options with `user:password@` in the server's address. Required for
    /// [`Capability::ServerAddress`](super::Capability::ServerAddress).
    fn with_userinfo(
        &self,
        _destination: &Destination,
        _user: &str,
        _password: &str,
    ) -> Option<Value> {
        None
    }

    /// Returns the options of a sink that gets its credentials from the fixture's credential
    /// source, which initially has valid ones. Required for
    /// [`Capability::CredentialSource`](super::Capability::CredentialSource).
    fn sourced(&self, _destination: &Destination) -> Option<Value> {
        None
    }

    /// Removes the credentials from the credential source.
    async fn take_credentials(&self) -> Result<(), FixtureError> {
        Err(FixtureError::new(
            "this fixture has no source of credentials",
        ))
    }

    /// Puts new credentials into the credential source and revokes the previous ones, which the
    /// destination then rejects. Returns the name under which the destination records the new ones.
    async fn replace_credentials(&self) -> Result<String, FixtureError> {
        Err(FixtureError::new(
            "this fixture has no source of credentials",
        ))
    }

    /// Values derived from the secrets that were sent so far, such as signatures. They must not
    /// leak either. A password that is sent unchanged need not be repeated here.
    fn proofs(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns sets of options that are valid individually but conflict with each other, each with
    /// its two conflicting keys.
    ///
    /// The suite merges each set over [`Fixture::options`]. Required for
    /// [`Capability::Conflicts`](super::Capability::Conflicts).
    fn conflicts(&self) -> Vec<(Value, [&'static str; 2])> {
        Vec::new()
    }

    /// Creates a destination that accepts messages of at most `bytes`. Required for
    /// [`Capability::DestinationLimit`](super::Capability::DestinationLimit).
    async fn create_limited(&self, name: &str, _bytes: usize) -> Result<Destination, FixtureError> {
        self.create(name).await
    }

    /// Closes every idle connection without notice, including that of a source which holds
    /// deliveries. Required for
    /// [`Capability::IdleClose`](super::Capability::IdleClose), unless there is a
    /// [`Fixture::proxy`].
    async fn close_idle(&self) -> Result<(), FixtureError> {
        let missing = || FixtureError::new("this fixture closes no idle connections");
        self.proxy().ok_or_else(missing)?.cut().await;
        Ok(())
    }

    /// Returns the options of sinks whose servers are unreachable, each in a different way.
    /// Required for [`Capability::Unreachable`](super::Capability::Unreachable).
    ///
    /// [`Nowhere`](super::Nowhere) provides addresses for them. The fixture adds any
    /// protocol-specific failures, such as encryption that the server does not support.
    fn unreachable(&self, _destination: &Destination) -> Result<Vec<Unreachable>, FixtureError> {
        Ok(Vec::new())
    }

    /// Advances the destination's clock. Required for
    /// [`Capability::MovableClock`](super::Capability::MovableClock).
    fn advance(&self, _by: Duration) {}

    /// Returns the size in bytes of this message's body and attributes, as the destination counts
    /// it. Used with [`Capability::MessageLimit`](super::Capability::MessageLimit).
    fn accounted(&self, message: &StoredMessage) -> usize {
        message.body.len()
            + message
                .attributes
                .iter()
                .map(|(name, value)| name.len() + value.len())
                .sum::<usize>()
    }

    // Sources.

    /// Builds an unopened source for this destination, or returns the reason why the options are
    /// invalid.
    fn source(
        &self,
        _destination: &Destination,
        _options: &SourceOptions,
    ) -> Result<Arc<dyn Source>, String> {
        Err("this fixture has no source".to_owned())
    }

    /// Stores the body, attributes and key of each message, in order, without using the plugin.
    ///
    /// A body can contain any bytes. Return an error if the broker cannot store them: the summary
    /// then names that body as not tested.
    async fn put(
        &self,
        _destination: &Destination,
        _messages: &[StoredMessage],
    ) -> Result<(), FixtureError> {
        Err(FixtureError::new("this fixture puts no messages"))
    }

    /// Returns the number of messages that the group has not permanently consumed, whether or not
    /// they are leased.
    async fn unsettled(
        &self,
        _destination: &Destination,
        _group: &str,
    ) -> Result<usize, FixtureError> {
        Err(FixtureError::new("this fixture counts no messages"))
    }

    /// Returns the number of the group's messages that are leased. Required for
    /// [`Capability::InFlight`](super::Capability::InFlight).
    async fn in_flight(
        &self,
        _destination: &Destination,
        _group: &str,
    ) -> Result<usize, FixtureError> {
        Err(FixtureError::new("this fixture counts no leases"))
    }

    /// Expires every lease without notifying its holder. Required for
    /// [`Capability::Expire`](super::Capability::Expire).
    async fn expire(&self, _destination: &Destination) -> Result<(), FixtureError> {
        Err(FixtureError::new("this fixture cannot end a lease"))
    }

    /// Deletes a destination with its messages and groups, so that [`Fixture::create`] can create
    /// it again. Required for [`Capability::Deletion`](super::Capability::Deletion).
    async fn delete(&self, _destination: &Destination) -> Result<(), FixtureError> {
        Err(FixtureError::new(
            "this fixture cannot delete a destination",
        ))
    }

    /// Returns a sink that publishes retry copies to this destination. Required for
    /// [`Capability::Copies`](super::Capability::Copies).
    fn sink(&self, _destination: &Destination) -> Option<Arc<dyn Sink>> {
        None
    }
}

/// The options with which a case builds a source.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SourceOptions {
    /// The consumer group. Sources in one group compete for messages. If the broker supports
    /// groups, each group gets every message.
    pub group: String,
    /// How long a delivery is leased without an extension. If the source has no such option, ignore
    /// this value, and give every message the lease of the profile.
    pub lease: Duration,
    /// How long a receive waits for a first message.
    pub wait: Duration,
    /// Whether the source uses credentials that are not allowed to receive. Used with
    /// [`Capability::Forbidden`](super::Capability::Forbidden).
    pub is_forbidden: bool,
    /// Whether a new group skips the existing messages. Used with
    /// [`Capability::StartAtEnd`](super::Capability::StartAtEnd).
    pub starts_at_end: bool,
}

impl SourceOptions {
    /// Creates the options that the profile declares, with the consumer group `workers`.
    #[must_use]
    pub(super) fn new(profile: &Profile) -> Self {
        Self {
            group: "workers".to_owned(),
            lease: profile.lease,
            wait: profile.wait,
            is_forbidden: false,
            starts_at_end: false,
        }
    }
}

/// An error in a fixture, as opposed to the plugin under test.
#[derive(Debug)]
pub struct FixtureError(Box<dyn Error + Send + Sync>);

impl FixtureError {
    /// Creates an error from a message or a cause.
    pub fn new(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(cause.into())
    }
}

impl fmt::Display for FixtureError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<E: Error + Send + Sync + 'static> From<E> for FixtureError {
    fn from(error: E) -> Self {
        Self(Box::new(error))
    }
}
