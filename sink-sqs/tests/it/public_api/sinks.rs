//! Builds sinks through every public API, such that a stored message identifies its sink.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use aws_credential_types::Credentials;
use bytes::Bytes;
use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimRef};
use dispatch_api::plugin::{BuiltSink, DrainReport, Guarantees, HostServices, Registry};
use dispatch_api::routes::NamedSink;
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink, SinkError};
use serde_json::json;
use sink_sqs::{HostIdentity, SqsSink};
use sink_testkit::doubles::MemoryClaimCheck;
use sink_testkit::sqs::SqsServer;
use tokio::time::Instant;

use super::runtimes::TICK;
use super::steps::{Builder, Spec};
use crate::bench::config;

pub(super) const INLINE_MAX_BYTES: usize = 100;
pub(super) const CONCURRENCY: NonZeroUsize = NonZeroUsize::new(2).unwrap();

/// The expected properties of a sink.
#[derive(Clone, Copy, Debug)]
pub(super) struct Model {
    /// Unique for each build. A wrapper has that of the sink inside it.
    pub(super) number: usize,
    pub(super) spec: Spec,
    pub(super) is_wrapped: bool,
}

impl Model {
    pub(super) fn is_hand_built(&self) -> bool {
        matches!(self.spec.builder, Builder::Hand | Builder::Overwritten)
    }

    pub(super) fn is_fifo(&self) -> bool {
        self.spec.queue.ends_with(".fifo")
    }

    pub(super) fn queue(&self, tenant: &str) -> String {
        match self.spec.builder {
            Builder::Template => format!("{tenant}-{}", self.spec.queue),
            _ => self.spec.queue.to_owned(),
        }
    }

    pub(super) fn group(&self, tenant: &str) -> Option<String> {
        match self.is_hand_built() {
            true => Some(format!("{tenant}-by-{}", self.number)),
            false => self.is_fifo().then(|| format!("{tenant}/shop")),
        }
    }
}

/// The service's handle to a sink.
#[derive(Clone)]
pub(super) struct Handle {
    pub(super) model: Model,
    name: String,
    kept: Kept,
}

#[derive(Clone, Debug)]
enum Kept {
    Named(NamedSink),
    Built(BuiltSink),
    Sink(Arc<dyn Sink>),
}

impl Handle {
    pub(super) fn named(&self) -> NamedSink {
        let name = &*self.name;
        match self.kept.clone() {
            Kept::Named(named) => named,
            Kept::Built(built) => NamedSink::new(name, built),
            Kept::Sink(sink) => NamedSink::new(name, BuiltSink::new(sink)),
        }
    }
}

/// The provider id in the receipts of a wrapper.
pub(super) const WRAPPED: &str = "wrapped";

/// Middleware, as an application writes it.
#[derive(Debug)]
struct Wrapper(Kept);

impl Wrapper {
    fn inner(&self) -> &dyn Sink {
        match &self.0 {
            Kept::Named(named) => &**named,
            Kept::Built(built) => &*built.sink,
            Kept::Sink(sink) => &**sink,
        }
    }
}

#[async_trait]
impl Sink for Wrapper {
    async fn deliver(&self, hook: &Envelope, ctx: &DeliveryContext) -> Result<Receipt, SinkError> {
        let receipt = self.inner().deliver(hook, ctx).await?;
        Ok(receipt.with_provider_id(WRAPPED))
    }

    fn guarantees(&self) -> Guarantees {
        self.inner().guarantees()
    }

    fn ordering_key(&self, hook: &Envelope, ctx: &DeliveryContext) -> Option<String> {
        self.inner().ordering_key(hook, ctx)
    }

    fn flush(&self) {
        self.inner().flush();
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.inner().drain(deadline).await
    }
}

/// Slow enough for a small body to overtake a large one.
#[derive(Debug, Default)]
pub(super) struct SlowStore(MemoryClaimCheck);

#[async_trait]
impl ClaimCheck for SlowStore {
    async fn check_in(&self, hook: &Envelope) -> Result<ClaimRef, SinkError> {
        tokio::time::sleep(2 * TICK).await;
        self.0.check_in(hook).await
    }

    async fn fetch(&self, claim: &ClaimRef) -> Result<Bytes, ClaimError> {
        self.0.fetch(claim).await
    }
}

pub(super) struct Factory<'a> {
    server: &'a SqsServer,
    registry: Registry,
    pub(super) services: HostServices,
    pub(super) stores: [Arc<SlowStore>; 2],
    built: usize,
}

impl<'a> Factory<'a> {
    pub(super) fn new(server: &'a SqsServer, seed: u64) -> Self {
        Self {
            server,
            registry: Registry::with([&sink_sqs::PLUGIN]).unwrap(),
            services: services(seed),
            stores: Default::default(),
            built: 0,
        }
    }

    /// Later sinks share nothing with earlier ones.
    pub(super) fn reload(&mut self) {
        let id = self.services.new_envelope_id().to_string();
        self.services = services(u64::from_str_radix(&id[24..], 16).unwrap());
    }

    pub(super) fn wrap(&mut self, inner: Handle) -> Handle {
        self.built += 1;
        Handle {
            model: Model {
                is_wrapped: true,
                ..inner.model
            },
            name: format!("sink-{}", self.built),
            kept: Kept::Sink(Arc::new(Wrapper(inner.kept))),
        }
    }

    pub(super) fn build(&mut self, spec: Spec, linger_ms: u64) -> Handle {
        self.built += 1;
        let model = Model {
            number: self.built,
            spec,
            is_wrapped: false,
        };
        let name = format!("sink-{}", model.number);
        let mut options = config(&self.server.queue_url(&model.queue("{tenant_id}")));
        options.timeout_ms = Some(20_000);
        options.inline_max_bytes = Some(INLINE_MAX_BYTES as _);
        options.batch = Some(spec.batches);
        options.batch_linger_ms = spec.batches.then_some(linger_ms);
        if spec.has_session {
            (options.access_key_id, options.secret_access_key) = (None, None);
        }
        let mut options = json!(options);
        options["format"] = if spec.is_raw { "raw" } else { "message" }.into();
        let mut services = self.services.clone();
        if let Some(store) = spec.store {
            services = services.with_claim_check(Arc::<SlowStore>::clone(&self.stores[store]));
        }
        let by_name = || self.registry.build("sqs", &options, &services).unwrap();
        let by_hand =
            || {
                let sink = SqsSink::from_options(&options, &services).unwrap();
                Arc::new(sink.with_message_group(move |hook| {
                    model.group(hook.tenant_id().unwrap()).unwrap()
                }))
            };
        let kept = match spec.builder {
            Builder::Registry => Kept::Built(by_name()),
            Builder::Hand => Kept::Sink(by_hand()),
            Builder::Overwritten => {
                let mut built = by_name();
                built.sink = by_hand();
                Kept::Built(built)
            }
            Builder::Table | Builder::Template => {
                options["kind"] = "sqs".into();
                Kept::Named(
                    NamedSink::from_table(&*name, &options, &self.registry, &services).unwrap(),
                )
            }
        };
        Handle { model, name, kept }
    }
}

fn services(seed: u64) -> HostServices {
    let services = HostServices::new().with_seed(seed);
    let expiry = Some(services.now() + Duration::from_secs(3_600));
    let session = Credentials::new("test", "test", Some("token".to_owned()), expiry, "test");
    services
        .with_environment(|_| None)
        .with_sink_concurrency(CONCURRENCY)
        .with_extension(HostIdentity::new(session))
}
