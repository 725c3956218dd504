//! `NatsSource`: consumes a JetStream stream.

mod api;
mod checkpoint;
mod consumer;
mod dead_letter;
mod delivery;
mod durable;
mod identity;
mod info;
mod lease;
mod origin;
mod pull;
mod receive;
mod subscribers;
mod warnings;

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::{
    BuiltSource, Source, SourceError, SourceMeter, Subscription, SubscriptionPlan,
};
use dispatch_api::plugin::{HostServices, Problems, RateLimitedLog, read_options};
use serde_json::Value;

use self::api::{ConsumerApi, STREAM_NOT_FOUND};
use self::checkpoint::Checkpoint;
use self::dead_letter::DeadLetter;
use self::identity::Identity;
use self::lease::Leases;
use self::pull::Puller;
use self::receive::{NatsSubscription, Shared};
use self::subscribers::Subscribers;
use crate::link::Link;
use crate::options::SourceOptions;
use crate::subject::check_filter;

/// A queue source that consumes a stream through a durable pull consumer. It does not contact the
/// server until it is opened.
///
/// A host builds it from configuration options, or with [`NatsSource::new`]. Opening it never
/// creates a stream. The durable consumer belongs to its subscribers: it is created if it does not
/// exist, and an existing one is either used unchanged or rejected. If the consumer is deleted,
/// opening the same source or a clone of it restores the last known configuration and position.
///
/// With [`max_attempts`](dispatch_api::consume::SourceExt::max_attempts) and
/// [`dead_letter`](dispatch_api::consume::SourceExt::dead_letter), the source moves a message to
/// the dead-letter subject after that number of deliveries. The subject must belong to an existing
/// stream.
///
/// Order is not preserved across retries, and deliveries have no group. A message's id is
/// `<stream>/<sequence>`, as in the receipt of a [`NatsSink`](crate::NatsSink), and its attributes
/// are its headers. `Debug` omits credentials.
#[derive(Clone)]
pub struct NatsSource {
    pub(crate) settings: Arc<Settings>,
    /// Shared with sinks and sources of the host with the same servers and credentials.
    link: Arc<Link>,
    services: HostServices,
    checkpoint: Arc<Mutex<Option<Checkpoint>>>,
}

/// The validated options, except for those of the connection.
#[derive(Debug)]
pub(crate) struct Settings {
    /// `<stream>/<durable>`.
    name: String,
    stream: String,
    durable: String,
    pub(crate) filter_subject: Option<String>,
    pub(crate) ack_wait: Option<Duration>,
    max_ack_pending: Option<u64>,
    pub(crate) wait: Duration,
    pub(crate) timeout: Duration,
}

impl NatsSource {
    /// Validates the options, reads the files that they name and creates the source, without
    /// network access.
    ///
    /// # Errors
    ///
    /// Returns all problems at once, each with its key.
    pub fn new(options: &SourceOptions, services: &HostServices) -> Result<Self, Problems> {
        Self::from_options(&serde_json::json!(options), services)
    }

    /// Like [`NatsSource::new`], for options as they appear in a configuration file.
    ///
    /// # Errors
    ///
    /// Returns all problems at once, each with its key.
    pub fn from_options(options: &Value, services: &HostServices) -> Result<Self, Problems> {
        let mut problems = Problems::new();
        let options: SourceOptions = read_options(options, &mut problems);
        let connection = options.connection(&mut problems);

        let filter_subject = options.filter_subject.as_deref().map(str::trim);
        let filter_subject = filter_subject.filter(|subject| !subject.is_empty());
        if let Some(filter) = filter_subject {
            problems.ok_at("filter_subject", check_filter(filter));
        }
        let stream = name("stream", options.stream.as_deref(), &mut problems);
        let durable = name("durable", options.durable.as_deref(), &mut problems);

        let settings = Settings {
            name: format!("{stream}/{durable}"),
            stream,
            durable,
            filter_subject: filter_subject.map(str::to_owned),
            ack_wait: options.ack_wait_ms.map(Duration::from_millis),
            max_ack_pending: options.max_ack_pending,
            wait: Duration::from_millis(options.wait_ms.unwrap_or(20_000)),
            timeout: options.timeout(),
        };
        problems.into_result(Self {
            settings: Arc::new(settings),
            link: Link::shared(connection, services),
            services: services.clone(),
            checkpoint: Arc::default(),
        })
    }

    /// Returns the JSON schema of the options, whose descriptions are their reference
    /// documentation.
    #[must_use]
    pub fn options_schema() -> Value {
        schemars::schema_for!(SourceOptions).to_value()
    }

    /// The stream's name.
    #[must_use]
    pub fn stream(&self) -> &str {
        &self.settings.stream
    }

    /// The durable consumer's name.
    #[must_use]
    pub fn durable(&self) -> &str {
        &self.settings.durable
    }
}

pub(crate) fn build(options: &Value, services: &HostServices) -> Result<BuiltSource, Problems> {
    let source = NatsSource::from_options(options, services)?;
    let (name, wait) = (source.settings.name.clone(), source.settings.wait);
    Ok(BuiltSource::new(name, source, wait))
}

/// Validates the name of a stream or a consumer, which becomes one token of API subjects.
fn name(key: &str, value: Option<&str>, problems: &mut Problems) -> String {
    let name = value.unwrap_or_default().trim();
    let is_good = |c: char| c.is_ascii_graphic() && !matches!(c, '.' | '*' | '>' | '/' | '\\');
    if !(1..=255).contains(&name.len()) || !name.chars().all(is_good) {
        problems.add(
            key,
            "expected 1 to 255 visible ASCII characters without `.`, `*`, `>`, `/` and `\\`",
        );
    }
    name.to_owned()
}

#[async_trait]
impl Source for NatsSource {
    async fn open(&self, plan: &SubscriptionPlan) -> Result<Arc<dyn Subscription>, SourceError> {
        let dead_letter = DeadLetter::from_plan(plan)?;
        let api = ConsumerApi {
            link: Arc::clone(&self.link),
            settings: Arc::clone(&self.settings),
            services: self.services.clone(),
            meter: SourceMeter::new("nats", self.stream(), self.durable()),
            identity: Identity::default(),
            stream: OnceLock::new(),
            checkpoint: Arc::clone(&self.checkpoint),
            unsuitable: RateLimitedLog::new(),
            is_at_ack_limit: false.into(),
            retries_due_at: Mutex::default(),
        };

        let durable = consumer::bind(&api, dead_letter.as_ref()).await?;

        let api = Arc::new(api);
        let shared = Shared {
            leases: Leases::start(
                Arc::clone(&api),
                durable.ack_wait,
                self.link.thread.handle()?,
            ),
            puller: Puller::new(Arc::clone(&api), &durable),
            api,
            dead_letter: dead_letter.map(Arc::new),
            durable,
            in_flight: Arc::default(),
            is_batch_run: false.into(),
            withheld_after: Mutex::default(),
            subscribers: Subscribers::default(),
        };
        Ok(Arc::new(NatsSubscription::new(shared)?))
    }

    fn check_plan(&self, plan: &SubscriptionPlan) -> Result<(), SourceError> {
        DeadLetter::from_plan(plan).map(drop)
    }

    fn is_missing(&self, error: &SourceError) -> bool {
        matches!(error.code(), STREAM_NOT_FOUND | "DeadLetterMissing")
    }
}

impl fmt::Debug for NatsSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NatsSource")
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}
