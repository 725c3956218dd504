//! Features of the client that only a real broker exercises: compression, TLS and SCRAM.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::SourceRegistry;
use dispatch_api::plugin::HostServices;
use dispatch_api::{DeliveryContext, Envelope, Sink as _};
use libtest_mimic::Trial;
use serde_json::Value;
use sink_kafka::KafkaSink;
use tokio::time::{Instant, timeout};

use crate::listener::Listener;
use crate::topics::Topics;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The topics accept a tenth of a test body, so only a compressed record fits.
const MAX_BATCH_BYTES: usize = 10_000;

pub(crate) fn trials(topics: &Arc<Topics>, secure: Option<&Listener>) -> Vec<Trial> {
    let listener = secure
        .cloned()
        .unwrap_or_else(|| Listener::plaintext(topics.brokers()));
    let trial = |name: &str, test: fn(Value)| {
        let (topics, listener) = (Arc::clone(topics), listener.clone());
        Trial::test(format!("client::{name}"), move || {
            let topic = HostServices::new().new_envelope_id().to_string();
            let limit = MAX_BATCH_BYTES.to_string();
            for name in [&topic, &format!("dead-{topic}")] {
                topics.create(name, 1, &[("max.message.bytes", &limit)])?;
            }
            test(listener.options(&topic, TIMEOUT));
            Ok(())
        })
    };
    let mut trials = vec![
        trial("gzip_round_trip", |options| round_trip(options, "gzip")),
        trial("zstd_round_trip", |options| round_trip(options, "zstd")),
    ];
    if secure.is_some() {
        trials.push(trial("wrong_password", |mut options| {
            options["properties"]["sasl.password"] = "wrong".into();
            check_fails_with(&options, "AuthenticationFailed");
        }));
        trials.push(trial("untrusted_certificate", |mut options| {
            options["properties"]["ssl.ca.location"] = "probe".into();
            check_fails_with(&options, "ssl.ca.location");
        }));
    }
    trials
}

#[tokio::main(flavor = "current_thread")]
async fn round_trip(mut options: Value, codec: &str) {
    let services = HostServices::new();
    options["properties"]["compression.type"] = codec.into();
    let mut sink_options = options.clone();
    sink_options["format"] = "raw".into();
    let sink = KafkaSink::from_options(&sink_options, &services).unwrap();
    let body = vec![0xff; MAX_BATCH_BYTES * 10];
    let hook = Envelope::new(services.new_envelope_id(), "github", 0, body);
    sink.deliver(&hook, &DeliveryContext::direct())
        .await
        .unwrap();

    options["group"] = options["topic"].clone();
    options["max_attempts"] = 2.into();
    options["dead_letter"] = format!("dead-{}", options["topic"].as_str().unwrap()).into();
    let source = SourceRegistry::linked()
        .unwrap()
        .build("kafka", &options, &services);
    let subscription = source.unwrap().open().await.unwrap();
    // The dead letter goes through the source's own producer, which must compress and authenticate too.
    for attempt in [1, 2] {
        let mut received = subscription.receive(NonZeroUsize::MIN).await.unwrap();
        let delivery = received.pop().expect("a record arrives");
        assert!(delivery.received().body() == hook.body());
        assert_eq!(delivery.received().redelivery_count(), Some(attempt));
        delivery.retry().await.unwrap();
    }
    subscription.close().await;
}

#[tokio::main(flavor = "current_thread")]
async fn check_fails_with(options: &Value, expected: &str) {
    let sink = KafkaSink::from_options(options, &HostServices::new()).unwrap();
    // On a busy machine, a check can end before the first handshake does.
    let reported = timeout(TIMEOUT, async {
        loop {
            let result = sink.check(Instant::now() + Duration::from_secs(1)).await;
            if result.unwrap().unwrap_err().to_string().contains(expected) {
                return;
            }
        }
    });
    assert!(reported.await.is_ok(), "no error mentions {expected}");
}
