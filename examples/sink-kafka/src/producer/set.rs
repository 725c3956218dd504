//! The producers that the sinks with equal settings share.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use dispatch_api::plugin::{Fingerprint, HostServices, Pool};
use rdkafka::ClientConfig;

use super::backlog::Size;
use super::leftovers::Leftovers;
use super::lock;
use super::shared::SharedProducer;
use super::state::TopicId;
use crate::properties;

/// The most producers for one set of settings. A producer has five requests in flight for each
/// broker, and a request carries one partition, so a single one would be slow on many topics. Each
/// costs a thread and three files for every broker.
const MAX_PRODUCERS: usize = 8;

/// What a producer is created from.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) config: ClientConfig,
    /// The timeout of a delivery.
    pub(crate) timeout: Duration,
}

impl Settings {
    /// Returns how long a record waits for others to fill its batch. librdkafka knows the property's
    /// default and its other name.
    pub(super) fn linger(&self) -> Duration {
        let millis = self.config.create_native_config();
        let millis = millis.and_then(|config| config.get("linger.ms")).ok();
        let millis = millis.and_then(|millis| millis.parse::<f64>().ok());
        Duration::try_from_secs_f64(millis.unwrap_or_default() / 1e3).unwrap_or_default()
    }

    /// Identifies the settings, including their secrets and the files that they depend on.
    fn fingerprint(&self, services: &HostServices) -> Fingerprint {
        // `config_map` masks secrets, so it can supply only the names.
        let names = self.config.config_map().into_keys();
        let pairs = Vec::from_iter(names.filter_map(|name| Some([name, self.config.get(name)?])));
        let files = pairs.iter();
        let files = files.filter_map(|[name, value]| properties::read_named_file(name, value));
        let files = Vec::from_iter(files);
        let roots = services.system_roots_fingerprint().to_hex();

        let parts = pairs.iter().flatten().map(|part| part.as_bytes());
        let parts = parts.chain(files.iter().map(|file| file.as_slice()));
        Fingerprint::of(parts.chain([roots.as_bytes()]))
    }
}

pub(crate) struct ProducerSet {
    settings: Arc<Settings>,
    /// The limits of each sink's queue.
    pub(super) limits: Size,
    services: HostServices,
    producers: Mutex<[Weak<SharedProducer>; MAX_PRODUCERS]>,
    memberships: Pool,
}

impl ProducerSet {
    /// Finds or creates the host's set for these settings.
    pub(crate) fn shared(settings: Settings, services: &HostServices) -> Arc<Self> {
        let key = settings.fingerprint(services).to_hex();
        share(services.pool(), &key, || Self::new(settings, services))
    }

    /// Creates a set that nobody else uses.
    pub(crate) fn private(settings: Settings, services: &HostServices) -> Arc<Self> {
        Arc::new(Self::new(settings, services))
    }

    fn new(mut settings: Settings, services: &HostServices) -> Self {
        Self {
            limits: Size::take_limits(&mut settings.config),
            settings: Arc::new(settings),
            services: services.clone(),
            producers: Mutex::default(),
            memberships: Pool::default(),
        }
    }

    /// Returns the topic's membership. A new topic joins the producer that has the fewest.
    pub(super) fn join(&self, topic: &str) -> Arc<Membership> {
        share(&self.memberships, topic, || {
            let leftovers = share(self.services.pool(), topic, Leftovers::default);
            let producer = self.least_used();
            let topic = producer.state().add_topic(topic, leftovers);
            Membership { producer, topic }
        })
    }

    fn least_used(&self) -> Arc<SharedProducer> {
        let mut producers = lock(&self.producers);
        let topics = |it: &Weak<SharedProducer>| it.upgrade().map_or(0, |it| it.state().topics());
        let least = producers.iter_mut().min_by_key(|it| topics(it));
        let least = least.expect("a set has several producers");

        least.upgrade().unwrap_or_else(|| {
            let thread = self.services.shared_thread();
            let producer = SharedProducer::new(Arc::clone(&self.settings), thread);
            *least = Arc::downgrade(&producer);
            producer
        })
    }
}

/// A topic's use of one producer. The sinks of the topic share it, which keeps their records in
/// order.
pub(super) struct Membership {
    pub(super) producer: Arc<SharedProducer>,
    pub(super) topic: TopicId,
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.producer.change(|state| state.remove_topic(self.topic));
    }
}

fn share<T: Send + Sync + 'static>(pool: &Pool, key: &str, make: impl FnOnce() -> T) -> Arc<T> {
    let Ok(shared) = pool.get_or_try_create(key, || Ok::<_, Infallible>(make()));
    shared
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_linger_time_has_two_names_and_a_default() {
        for (name, value, micros) in [
            ("client.id", "any", 5_000),
            ("linger.ms", "0.5", 500),
            ("queue.buffering.max.ms", "700", 700_000),
        ] {
            let mut config = ClientConfig::new();
            config.set(name, value);
            let timeout = Duration::from_secs(5);
            assert_eq!(Settings { config, timeout }.linger().as_micros(), micros);
        }
    }
}
