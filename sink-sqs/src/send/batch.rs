//! The batcher that the sinks of a queue share.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Once, PoisonError};

use dispatch_api::batch::{Answer, BatchEntry, BatchSettings, Batcher, QueueFull};
use dispatch_api::plugin::{HostServices, InFlight};
use dispatch_api::retry::throttle_after;
use futures_util::future::try_join;
use futures_util::{FutureExt as _, TryFutureExt as _};
use tokio::task::yield_now;

use super::message::{EncodedMessage, SendingSink};
use super::request::QueueSender;
use crate::options::queue_url::QueueUrl;

/// One sink's handle on the batcher of its queue.
#[derive(Debug)]
pub(super) struct SharedBatcher {
    queue: Arc<QueueBatcher>,
    /// This sink's position among the sinks of the queue, in order of construction.
    number: u64,
    settings: BatchSettings,
    first_use: Once,
    sink: Arc<SendingSink>,
    services: HostServices,
}

#[derive(Debug)]
struct QueueBatcher {
    name: String,
    batcher: Batcher<QueueSender>,
    sinks_built: AtomicU64,
    /// The settings of each sink, from its first batched delivery until it is drained or dropped.
    in_use: Mutex<BTreeMap<u64, BatchSettings>>,
}

impl SharedBatcher {
    /// Finds or creates the host's batcher for this queue and these credentials, without changing it.
    ///
    /// The sinks of a FIFO queue share a batcher regardless of their settings, because a message
    /// group could otherwise have two requests in flight. The sinks of a standard queue share one
    /// only if their settings are equal.
    pub(super) fn new(
        queue: &QueueUrl,
        settings: BatchSettings,
        sink: &Arc<SendingSink>,
        services: &HostServices,
    ) -> Self {
        let queue_url = queue.as_str();
        let key = match queue.is_fifo() {
            true => format!("{queue_url} {}", sink.client.principal().key()),
            false => format!("{queue_url} {} {settings:?}", sink.client.identity()),
        };
        let Ok(queue) = services.pool().get_or_try_create(&key, || {
            Ok::<_, Infallible>(QueueBatcher {
                name: queue.name().to_owned(),
                batcher: services.batcher(QueueSender::new(queue, services), settings),
                sinks_built: AtomicU64::new(0),
                in_use: Mutex::default(),
            })
        });

        Self {
            number: queue.sinks_built.fetch_add(1, Ordering::Relaxed),
            queue,
            settings,
            first_use: Once::new(),
            sink: Arc::clone(sink),
            services: services.clone(),
        }
    }

    /// Queues the message, and waits for its result.
    ///
    /// `eager` counts the sink's deliveries, if the message must not linger while there are too few
    /// of them to fill a batch.
    pub(super) fn submit<'a>(
        &'a self,
        entry: BatchEntry<EncodedMessage>,
        eager: Option<&'a InFlight>,
    ) -> impl Future<Output = Answer> + Send {
        let attempt = entry.entry.attempt;
        let full =
            move |full: QueueFull| full.into_error(throttle_after(attempt, self.services.draw()));
        let answer = self.queue.batcher.submit(entry, full);

        // `try_join` polls in order, so the entry is queued first, and a rejection returns at once.
        try_join(answer, self.flush_if_idle(eager).map(Ok)).map_ok(|(receipt, ())| receipt)
    }

    async fn flush_if_idle(&self, eager: Option<&InFlight>) {
        if eager.is_some_and(|it| self.is_idle(it)) {
            // Sends that start together with this one join its batch meanwhile.
            yield_now().await;
            if eager.is_some_and(|it| self.are_all_queued(it)) {
                self.flush();
            }
        }
    }

    fn is_idle(&self, deliveries: &InFlight) -> bool {
        let is_partial = (deliveries.count() as usize) < self.settings.max_entries.get();
        is_partial && self.are_all_queued(deliveries)
    }

    /// A delivery that is counted but not queued has just been answered. Its caller may send again.
    fn are_all_queued(&self, deliveries: &InFlight) -> bool {
        let (entries, requests) = self.queue.batcher.load();
        let keeps_quota = requests == 0 || self.settings.partial_interval.is_zero();
        entries == deliveries.count() as usize && keeps_quota
    }

    /// Registers this sink's settings with the batcher. Only the first call has an effect.
    pub(super) fn join(&self) {
        self.first_use
            .call_once(|| self.queue.set(self.number, Some(self.settings)));
    }

    /// Unregisters this sink's settings, so that those of the remaining sinks apply.
    pub(super) fn leave(&self) {
        // A delivery that outlasts the drain must not join again.
        self.first_use.call_once(|| ());
        self.queue.set(self.number, None);
    }

    /// Sends the queued messages of every sink immediately.
    pub(super) fn flush(&self) {
        self.queue.batcher.flush();
    }

    /// Fails the queued messages of this sink with `SinkClosed`.
    pub(super) fn withdraw(&self) {
        self.sink.is_withdrawn.store(true, Ordering::Relaxed);
        self.queue.batcher.withdraw();
    }
}

impl Drop for SharedBatcher {
    fn drop(&mut self) {
        self.queue.set(self.number, None);
    }
}

impl QueueBatcher {
    /// Adds or removes a sink in use, and applies the settings of the newest one.
    fn set(&self, sink: u64, own: Option<BatchSettings>) {
        let mut in_use = self.in_use.lock().unwrap_or_else(PoisonError::into_inner);
        match own {
            Some(own) => in_use.insert(sink, own),
            None => in_use.remove(&sink),
        };

        let Some(mut settings) = in_use.values().next_back().copied() else {
            return;
        };
        // A smaller limit could reject the larger messages of the other sinks indefinitely.
        for other in in_use.values() {
            settings.queue_max_bytes = settings.queue_max_bytes.max(other.queue_max_bytes);
        }
        self.batcher.reconfigure(settings);

        // The timeout is no batch option.
        let differs = |own: BatchSettings, mut other: BatchSettings| {
            other.timeout = own.timeout;
            other != own
        };
        if own.is_some_and(|own| in_use.values().any(|other| differs(own, *other))) {
            tracing::warn!(
                queue = self.name,
                ?settings,
                "sinks of one FIFO queue share their batches: the batch_* options of the newest \
                 sink in use apply to all"
            );
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::LazyLock;

    use dispatch_api::plugin::Problems;

    use super::*;
    use crate::client::Client;
    use crate::options::{HttpOptions, SinkConfig, SinkOptions};

    const FIFO: &str = "http://127.0.0.1:1/0/hooks.fifo";
    const STANDARD: &str = "http://127.0.0.1:1/0/hooks";

    /// Returns a sink with an unreachable endpoint.
    pub(crate) fn nowhere() -> Arc<SendingSink> {
        static SINK: LazyLock<Arc<SendingSink>> = LazyLock::new(|| sending(&config(FIFO, |_| ())));
        Arc::clone(&SINK)
    }

    fn config(queue_url: &str, change: fn(&mut SinkOptions)) -> SinkConfig {
        let mut options = SinkOptions::new(queue_url, "us-east-1");
        options.access_key_id = Some("AKID".to_owned());
        options.secret_access_key = Some("key".to_owned());
        change(&mut options);
        let config = options.check(&HostServices::new(), Problems::new());
        config.unwrap()
    }

    fn sending(config: &SinkConfig) -> Arc<SendingSink> {
        let client = Client::new(&config.connection, &HostServices::new()).unwrap();
        SendingSink::new(client, config.connection.timeout)
    }

    #[test]
    fn sinks_of_a_fifo_queue_share_its_batcher_however_they_are_set_and_others_if_set_alike() {
        let services = HostServices::new();
        let join = |queue_url, change| {
            let config = config(queue_url, change);
            let settings = config.batch.unwrap();
            SharedBatcher::new(&config.queue, settings, &sending(&config), &services)
        };
        let changes: [fn(&mut SinkOptions); 4] = [
            |options| options.timeout_ms = Some(7),
            |options| options.endpoint = Some("http://127.0.0.1:2".to_owned()),
            |options| {
                let http = options.http.insert(HttpOptions::default());
                http.pool_max_idle_per_host = Some(7);
            },
            |options| {
                options.batch_linger_ms = Some(7);
                options.batch_queue_max_bytes = Some(2_000_000);
            },
        ];
        for queue_url in [FIFO, STANDARD] {
            let one = join(queue_url, |_| ());
            let is_shared = |change| Arc::ptr_eq(&one.queue, &join(queue_url, change).queue);
            assert!(is_shared(|_| ()));
            assert!(!is_shared(
                |options| options.access_key_id = Some("B".into())
            ));
            for change in changes {
                assert_eq!(is_shared(change), queue_url == FIFO);
            }
        }
    }

    #[test]
    fn the_newest_sink_in_use_determines_the_settings() {
        let services = HostServices::new();
        let build = |change| {
            let config = config(FIFO, change);
            let settings = config.batch.unwrap();
            SharedBatcher::new(&config.queue, settings, &sending(&config), &services)
        };
        let old = build(|_| ());
        let current = || {
            let settings = old.queue.batcher.reconfigure(BatchSettings::default());
            old.queue.batcher.reconfigure(settings);
            (settings.linger.as_millis(), settings.queue_max_bytes)
        };
        old.join();
        for is_drained in [true, false] {
            let new = build(|options| {
                options.batch_linger_ms = Some(7);
                options.batch_queue_max_bytes = Some(2_000_000);
            });
            assert_eq!(current(), (20, 128 << 20));
            new.join();
            assert_eq!(current(), (7, 128 << 20));
            match is_drained {
                true => new.leave(),
                false => drop(new),
            }
            assert_eq!(current(), (20, 128 << 20));
        }
    }
}
