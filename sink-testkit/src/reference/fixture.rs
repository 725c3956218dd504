//! The fixture of the reference plugin.
//!
//! `conformance/fixture.rs` defines the suite's terms. This fixture adds three:
//!
//! - The *world* holds one case's two in-memory brokers, its mode and its seam.
//! - The *seam* is a mutant's defect. The correct plugin has none.
//! - A *wire* carries requests to a broker, in place of a network connection.
//!
//! For example, `create("hooks")` adds a queue to the first broker, and `options` names that queue.
//! JSON options cannot hold an in-memory broker, so the plugin finds the world in the pool of
//! `services`. The sink then sends through a wire, which a mutant may corrupt. `stored` reads the
//! broker directly, so a mutant cannot alter the result of that read.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::Source;
use dispatch_api::plugin::{DrainReport, Guarantees, HostServices, InFlight};
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink, SinkError};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::broker::{
    Broker, CLOSED, ChannelEnd, HOST, KEYS, MAX_BYTES, MAX_LEASE, NAMELESS, QueueKind, SILENT,
    STRANGER, proof,
};
use super::mode::Mode;
use super::mutants::plugin::{OTHER_HOST, WORLD, World};
use super::mutants::{BrokenWire, Link, Seam, broken};
use super::profiles::mode_of;
use super::push::PushSource;
use super::source::{ReferenceSource, SourceSettings};
use crate::conformance::{
    Destination, FaultScript, Fixture, FixtureError, Profile, SourceOptions, StoredMessage,
    Unreachable,
};

/// Gives one conformance case its own broker.
#[derive(Clone, Debug)]
pub(super) struct ReferenceFixture {
    world: Arc<World>,
    services: HostServices,
    is_batched: bool,
    is_other_server: bool,
    /// Whether a restart, a deletion and a rejection of writes only pretend to happen.
    pub(super) is_inert: bool,
}

impl ReferenceFixture {
    pub(super) fn new(profile: &Profile, seam: Option<Seam>) -> io::Result<Self> {
        let services = HostServices::new();
        // The pool holds weak references, so the fixture owns the value.
        let world = services.pool().get_or_try_create(WORLD, || {
            io::Result::Ok(World {
                broker: Arc::new(Broker::new()),
                other_broker: Arc::new(Broker::new()),
                seam,
                mode: mode_of(profile),
            })
        })?;
        Ok(Self {
            world,
            services,
            is_batched: profile.batching.is_some(),
            is_other_server: false,
            is_inert: false,
        })
    }

    fn options_of(&self, destination: &Destination, key: usize) -> Value {
        let (key_id, secret) = KEYS[key];
        let mut options = json!({
            "destination": destination.name(),
            "key_id": key_id,
            "secret": secret,
            "batch": self.is_batched,
        });
        if self.is_other_server {
            options["link"] = json!({ "host": OTHER_HOST });
        }
        options
    }

    fn broker(&self) -> &Arc<Broker> {
        match self.is_other_server {
            true => &self.world.other_broker,
            false => &self.world.broker,
        }
    }

    fn kind(&self) -> QueueKind {
        self.world.mode.queue_kind()
    }

    /// Returns the broker's name for a consumer group. An ordered queue has no groups, so all of
    /// its consumers share one name.
    fn group<'g>(&self, group: &'g str) -> &'g str {
        match self.kind() {
            QueueKind::Ordered => "workers",
            _ => group,
        }
    }
}

#[async_trait]
impl Fixture for ReferenceFixture {
    async fn create(&self, name: &str) -> Result<Destination, FixtureError> {
        self.create_limited(name, MAX_BYTES).await
    }

    async fn create_limited(&self, name: &str, bytes: usize) -> Result<Destination, FixtureError> {
        let alphabet = self.world.mode.alphabet();
        self.broker().create(name, self.kind(), alphabet, bytes);
        Ok(Destination::new(name))
    }

    fn missing(&self) -> Destination {
        Destination::new("nobody-made-this")
    }

    async fn stored(&self, destination: &Destination) -> Result<Vec<StoredMessage>, FixtureError> {
        Ok(self.broker().stored(destination.name()))
    }

    async fn destinations(&self) -> Result<Vec<String>, FixtureError> {
        Ok(self.broker().queues())
    }

    fn faults(&self) -> Option<&dyn FaultScript> {
        (self.world.mode != Mode::Bare).then(|| &self.broker().script as &dyn FaultScript)
    }

    async fn restart(&self) -> Result<(), FixtureError> {
        if !self.is_inert {
            self.broker().restart();
        }
        Ok(())
    }

    fn secrets(&self) -> Vec<String> {
        let (_, secret) = KEYS[0];
        vec![secret.to_owned()]
    }

    fn options(&self, destination: &Destination) -> Value {
        self.options_of(destination, 0)
    }

    fn services(&self) -> HostServices {
        self.services.clone()
    }

    async fn other_server(&self, _: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        Ok(Box::new(Self {
            is_other_server: true,
            ..self.clone()
        }))
    }

    async fn set_writable(
        &self,
        destination: &Destination,
        is_writable: bool,
    ) -> Result<bool, FixtureError> {
        let is_full = !is_writable && !self.is_inert;
        self.broker().set_full(destination.name(), is_full);
        Ok(true)
    }

    /// In a failover, this broker's old primary closes its connections, as in a restart.
    async fn fail_over(&self, _: &Destination) -> Result<bool, FixtureError> {
        self.restart().await.map(|()| true)
    }

    fn forbidden(&self, destination: &Destination) -> Option<Value> {
        Some(self.options_of(destination, STRANGER))
    }

    fn other_credentials(&self, destination: &Destination) -> Option<(Value, String)> {
        let (key_id, _) = KEYS[1];
        Some((self.options_of(destination, 1), key_id.to_owned()))
    }

    fn with_userinfo(
        &self,
        destination: &Destination,
        user: &str,
        password: &str,
    ) -> Option<Value> {
        let mut options = self.options(destination);
        options["link"] = json!({"host": format!("{user}:{password}@{HOST}")});
        Some(options)
    }

    fn sourced(&self, destination: &Destination) -> Option<Value> {
        let mut options = self.options(destination);
        let members = options.as_object_mut()?;
        members.remove("key_id");
        members.remove("secret");
        options["vault"] = true.into();
        Some(options)
    }

    async fn take_credentials(&self) -> Result<(), FixtureError> {
        self.broker().empty_vault();
        Ok(())
    }

    async fn replace_credentials(&self) -> Result<String, FixtureError> {
        Ok(self.broker().rotate().to_owned())
    }

    fn proofs(&self) -> Vec<String> {
        KEYS.map(proof).to_vec()
    }

    fn conflicts(&self) -> Vec<(Value, [&'static str; 2])> {
        let lone = json!({"batch": false, "batch_linger_ms": 50});
        let wide = json!({"inline_max_bytes": 5_000, "max_message_bytes": 4_000});
        vec![
            (lone, ["batch_linger_ms", "batch"]),
            (wide, ["inline_max_bytes", "max_message_bytes"]),
        ]
    }

    async fn close_idle(&self) -> Result<(), FixtureError> {
        self.restart().await
    }

    fn unreachable(&self, destination: &Destination) -> Result<Vec<Unreachable>, FixtureError> {
        let at = |host: &str| {
            let mut options = self.options(destination);
            options["link"] = json!({ "host": host });
            options
        };
        Ok(vec![
            Unreachable::new("a port that nobody listens at", at(CLOSED)),
            Unreachable::new("a host without an address", at(NAMELESS)),
            Unreachable::new("a silent server", at(SILENT)).after_a_request(),
        ])
    }

    fn advance(&self, by: Duration) {
        self.broker().advance(by);
    }

    fn source(
        &self,
        destination: &Destination,
        options: &SourceOptions,
    ) -> Result<Arc<dyn Source>, String> {
        let kind = self.kind();
        let mut settings = SourceSettings {
            queue: destination.name().to_owned(),
            kind,
            group: options.group.clone(),
            has_groups: kind != QueueKind::Ordered,
            starts_at_end: options.starts_at_end,
            key: if options.is_forbidden { STRANGER } else { 0 },
            lease: options.lease,
            wait: options.wait,
            timeout: Duration::from_secs(5),
            is_batched: kind == QueueKind::Ordered,
            is_ordered: kind != QueueKind::Plain,
            receives_singly: true,
            extends: true,
            delays_dead_letters: true,
            missing_code: "DestinationMissing",
            tags_end_with: &[ChannelEnd::Disconnected, ChannelEnd::QueueDeleted],
        };

        if let Some(Seam::Settings(change)) = self.world.seam {
            change(&mut settings);
        }
        if !settings.has_groups {
            "workers".clone_into(&mut settings.group);
        }
        if settings.lease.is_zero() || settings.lease > MAX_LEASE {
            return Err("lease: expected more than 0 s and at most 12 hours".to_owned());
        }

        let broker = Arc::clone(self.broker());
        if self.world.mode == Mode::Push {
            return Ok(Arc::new(PushSource { settings, broker }));
        }
        let Some(seam) = self.world.seam else {
            let wire = Arc::clone(&broker) as _;
            return Ok(Arc::new(ReferenceSource {
                settings,
                broker,
                wire,
            }));
        };

        let wire = BrokenWire::wrap(Link::new(Arc::clone(&broker) as _), seam);
        Ok(broken(
            ReferenceSource {
                settings,
                broker,
                wire,
            },
            seam,
        ))
    }

    async fn put(
        &self,
        destination: &Destination,
        messages: &[StoredMessage],
    ) -> Result<(), FixtureError> {
        let mut messages = messages.iter().cloned();
        match messages.all(|message| self.broker().put(destination.name(), message, None)) {
            true => Ok(()),
            false => Err(FixtureError::new("there is no such queue")),
        }
    }

    async fn unsettled(
        &self,
        destination: &Destination,
        group: &str,
    ) -> Result<usize, FixtureError> {
        Ok(self.broker().left(destination.name(), self.group(group)).0)
    }

    async fn in_flight(
        &self,
        destination: &Destination,
        group: &str,
    ) -> Result<usize, FixtureError> {
        Ok(self.broker().left(destination.name(), self.group(group)).1)
    }

    async fn delete(&self, destination: &Destination) -> Result<(), FixtureError> {
        if !self.is_inert {
            self.broker().delete(destination.name());
        }
        Ok(())
    }

    async fn expire(&self, destination: &Destination) -> Result<(), FixtureError> {
        if !self.is_inert {
            self.broker().expire(destination.name());
        }
        Ok(())
    }

    fn sink(&self, destination: &Destination) -> Option<Arc<dyn Sink>> {
        let sink = CopySink {
            broker: Arc::clone(self.broker()),
            queue: destination.name().to_owned(),
        };
        (self.kind() == QueueKind::Log).then(|| Arc::new(sink) as _)
    }
}

/// A sink that appends to a log the copies that a consumer publishes as retries.
#[derive(Debug)]
struct CopySink {
    broker: Arc<Broker>,
    queue: String,
}

#[async_trait]
impl Sink for CopySink {
    async fn deliver(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<Receipt, SinkError> {
        let copy = ctx.redelivery();
        let copy = copy.ok_or_else(|| SinkError::permanent("NoCopy", "this is no copy"))?;
        let mut message = StoredMessage::new(envelope.body().clone());
        message.attributes.clone_from(&copy.attributes);
        message.key = copy
            .key
            .as_deref()
            .map(|key| String::from_utf8_lossy(key).into_owned());
        match self.broker.put(&self.queue, message, Some(copy.clone())) {
            true => Ok(Receipt::new()),
            false => Err(SinkError::config("Missing", "no such queue: create it")),
        }
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true)
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        InFlight::new().drain(deadline).await
    }
}
