//! The producers that the sinks with equal settings share.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, Weak};

use dispatch_api::plugin::{HostServices, Pool};

use super::backlog::Size;
use super::client::Leftovers;
use super::lock;
use super::settings::Settings;
use super::shared::SharedProducer;
use super::topic_key::TopicKey;

/// A request carries one partition, and a broker serves a connection's requests one at a time, so
/// fewer producers would be slow on many topics.
const MIN_PRODUCERS: usize = 8;

/// Each producer costs a thread for every broker, however high the limit of open files is.
const MAX_PRODUCERS: usize = 32;

/// The part of the limit of open files that allows one producer. A producer needs three files for
/// every broker, which leaves most of them to the rest of the program.
const FILES_PER_PRODUCER: usize = 256;

/// The most lookups that the producers of a set run at once. Each blocks a thread.
const MAX_LOOKUPS: usize = 64;

pub(crate) struct ProducerSet {
    settings: Arc<Settings>,
    /// The limits of each sink's queue.
    pub(super) limits: Size,
    services: HostServices,
    producers: Mutex<Vec<Weak<SharedProducer>>>,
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
        let producers = services.file_limit() / FILES_PER_PRODUCER;
        let producers = producers.clamp(MIN_PRODUCERS, MAX_PRODUCERS);

        Self {
            limits: Size::take_limits(&mut settings.config),
            settings: Arc::new(settings),
            services: services.clone(),
            producers: Mutex::new((0..producers).map(|_| Weak::new()).collect()),
            memberships: Pool::default(),
        }
    }

    /// Returns the topic's membership. A new topic joins the producer that has the fewest.
    pub(super) fn join(&self, topic: &str) -> Arc<Membership> {
        share(&self.memberships, topic, || {
            let leftovers = share(self.services.pool(), topic, Leftovers::new);
            let producer = self.least_used();
            let topic = producer.state().add_topic(topic, leftovers);
            Membership { producer, topic }
        })
    }

    fn least_used(&self) -> Arc<SharedProducer> {
        let mut producers = lock(&self.producers);
        let max_lookups = MAX_LOOKUPS / producers.len();

        let topics = |it: &Weak<SharedProducer>| it.upgrade().map_or(0, |it| it.state().topics());
        let least = producers.iter_mut().min_by_key(|it| topics(it));
        let least = least.expect("a set has several producers");

        least.upgrade().unwrap_or_else(|| {
            let thread = self.services.shared_thread();
            let producer = SharedProducer::new(Arc::clone(&self.settings), max_lookups, thread);
            *least = Arc::downgrade(&producer);
            producer
        })
    }
}

/// A topic's use of one producer. The sinks of the topic share it, which keeps their records in
/// order.
pub(super) struct Membership {
    pub(super) producer: Arc<SharedProducer>,
    pub(super) topic: TopicKey,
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
