//! Tests the topics that share a producer with one whose records the brokers reject, and with one
//! that is deleted and created again. The mock cluster can do neither for a single topic.

use std::cell::Cell;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::plugin::HostServices;
use dispatch_api::{DeliveryContext, Receipt, Sink as _, SinkError};
use futures_util::future::join_all;
use libtest_mimic::Trial;
use sink_kafka::{KafkaSink, SinkOptions};
use sink_testkit::conformance::FixtureError;
use tokio::time::{Instant, sleep};

use crate::topic::{TIMEOUT, Topic};
use crate::topics::Topics;
use crate::wait::eventually;

/// The usual limit of open files.
const FILES: NonZeroUsize = NonZeroUsize::new(1_024).unwrap();

/// As many as there are producers with [`FILES`], so that each further topic shares one.
const NEIGHBORS: usize = 8;

pub(crate) fn trial(topics: &Arc<Topics>) -> Trial {
    let topics = Arc::clone(topics);
    let name = "neighbors::no_send_fails_beside_oversized_records_and_a_deleted_topic";
    Trial::test(name, move || {
        run(&topics);
        Ok(())
    })
}

struct Tenant {
    topic: Topic,
    sink: KafkaSink,
    services: HostServices,
}

impl Tenant {
    async fn new(topics: &Arc<Topics>, services: &HostServices, config: &[(&str, &str)]) -> Self {
        let topic = Topic::create(Arc::clone(topics), config);
        let mut options = SinkOptions::new(topics.brokers().split(','), &topic.name);
        options.timeout_ms = Some(25_000);

        let tenant = Self {
            topic,
            sink: KafkaSink::new(options, services).unwrap(),
            services: services.clone(),
        };
        tenant.send(1).await.unwrap();
        tenant
    }

    async fn send(&self, bytes: usize) -> Result<Receipt, SinkError> {
        let envelope = self.services.new_envelope("shop", vec![b'x'; bytes]);
        let ctx = DeliveryContext::direct();
        self.sink.deliver(&envelope, &ctx).await
    }
}

#[tokio::main(worker_threads = 2)]
async fn run(topics: &Arc<Topics>) {
    let services = HostServices::new().with_file_limit(FILES);
    let neighbors = join_all((0..NEIGHBORS).map(|_| Tenant::new(topics, &services, &[]))).await;
    let limited = Tenant::new(topics, &services, &[("max.message.bytes", "2000")]).await;
    let deleted = Tenant::new(topics, &services, &[]).await;

    let is_over = Cell::new(false);
    let sending = join_all(neighbors.iter().map(async |neighbor| {
        for offset in (1..).take_while(|_| !is_over.get()) {
            let receipt = neighbor.send(1).await.unwrap();
            assert_eq!(receipt.sequence, Some(format!("{offset}")));
            sleep(Duration::from_millis(20)).await;
        }
    }));

    let trouble = async {
        for _ in 0..20 {
            let error = limited.send(5_000).await.unwrap_err();
            assert_eq!(error.code(), "MessageTooLarge");
        }
        limited.send(1).await.unwrap();

        administer(topics, &deleted, Topics::delete).await;
        let checked = deleted.sink.check(Instant::now() + TIMEOUT).await;
        assert_eq!(checked.unwrap().unwrap_err().code(), "UnknownTopic");
        assert_eq!(deleted.send(1).await.unwrap_err().code(), "UnknownTopic");

        administer(topics, &deleted, |topics, name| topics.create(name, 1, &[])).await;
        eventually(async || deleted.send(1).await).await;
        is_over.set(true);
    };
    tokio::join!(sending, trouble);
}

/// Changes a tenant's topic on another thread, so that the neighbors keep sending.
async fn administer(
    topics: &Arc<Topics>,
    tenant: &Tenant,
    change: fn(&Topics, &str) -> Result<(), FixtureError>,
) {
    let (topics, name) = (Arc::clone(topics), tenant.topic.name.clone());
    let changing = tokio::task::spawn_blocking(move || change(&topics, &name));
    changing.await.unwrap().unwrap();
}
