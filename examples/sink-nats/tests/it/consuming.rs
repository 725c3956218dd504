//! Tests `NatsSource` against real servers, for behaviour that the conformance suite does not
//! cover.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use async_nats::HeaderMap;
use async_nats::jetstream::consumer::{
    AckPolicy, DeliverPolicy, PullConsumer, ReplayPolicy, pull, push,
};
use async_nats::jetstream::stream;
use dispatch_api::consume::{
    Consumer, ConsumerSettings, Delivery, Observer, Received, SettleError, Settlement, Source as _,
    SourceError, SourceExt as _, Stop, Subscription, SubscriptionPlan,
};
use dispatch_api::plugin::HostServices;
use sink_nats::{NatsSource, SourceOptions};
use tokio::time::Instant;

use crate::support::server::NatsServer;
use crate::support::soon;

/// Builds a source that reads the stream `HOOKS` through the consumer `worker`.
pub(crate) fn source(server: &NatsServer, change: impl FnOnce(&mut SourceOptions)) -> NatsSource {
    let mut options = SourceOptions::new([server.address()], "HOOKS", "worker");
    options.ack_wait_ms = Some(1_000);
    options.wait_ms = Some(300);
    change(&mut options);
    NatsSource::new(&options, &HostServices::new()).unwrap()
}

/// Opens a [`source`] with an empty subscription plan.
pub(crate) async fn open(
    server: &NatsServer,
    change: impl FnOnce(&mut SourceOptions),
) -> Result<Arc<dyn Subscription>, SourceError> {
    let source = source(server, change);
    source.open(&SubscriptionPlan::new()).await
}

pub(crate) async fn publish(server: &NatsServer, body: &'static str) {
    publish_to(server, "hooks.acme", body).await;
}

async fn publish_to(server: &NatsServer, subject: &'static str, body: &'static str) {
    let jetstream = server.jetstream().await;
    let stored = jetstream.publish(subject, body.into()).await.unwrap();
    stored.await.unwrap();
}

pub(crate) fn at_most(max: usize) -> NonZeroUsize {
    NonZeroUsize::new(max).unwrap()
}

/// Waits for the next delivery, and panics if none arrives.
pub(crate) async fn next(subscription: &Arc<dyn Subscription>) -> Box<dyn Delivery> {
    soon(async {
        loop {
            if let Some(delivery) = subscription.receive(at_most(1)).await.unwrap().pop() {
                return delivery;
            }
        }
    })
    .await
}

/// Acknowledges messages until a receive is empty, and returns their bodies.
async fn drain(subscription: &Arc<dyn Subscription>) -> Vec<String> {
    let mut bodies = Vec::new();
    while let Some(delivery) = subscription.receive(at_most(1)).await.unwrap().pop() {
        bodies.push(String::from_utf8_lossy(delivery.received().body()).into_owned());
        delivery.ack().await.unwrap();
    }
    bodies
}

/// Opens the same source again, as `Consumer::run_source` does.
async fn reopen(source: &NatsSource) -> Arc<dyn Subscription> {
    source.open(&SubscriptionPlan::new()).await.unwrap()
}

/// The consumer `worker` as an operator creates it, for the subject `hooks.acme`.
fn filtered() -> pull::Config {
    pull::Config {
        durable_name: Some("worker".to_owned()),
        filter_subject: "hooks.acme".to_owned(),
        ack_wait: Duration::from_secs(1),
        ..pull::Config::default()
    }
}

/// Returns the consumer's numbers of undelivered messages and of delivered but unsettled messages.
pub(crate) async fn pending_counts(server: &NatsServer) -> (u64, usize) {
    let stream = server.jetstream().await.get_stream("HOOKS").await.unwrap();
    let mut consumer: PullConsumer = stream.get_consumer("worker").await.unwrap();
    let info = consumer.info().await.unwrap();
    (info.num_pending, info.num_ack_pending)
}

fn parts(error: &SourceError) -> (&'static str, &str) {
    (error.class().as_str(), error.code())
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_receive_returns_early_at_max_ack_pending() {
    let server = NatsServer::start("");
    server.create_stream().await;
    for body in ["a", "b", "c"] {
        publish(&server, body).await;
    }
    let bounded = open(&server, |options| {
        options.max_ack_pending = Some(2);
        options.wait_ms = Some(20_000);
    });
    let subscription = bounded.await.unwrap();
    let mut received = vec![next(&subscription).await];
    let began = Instant::now();
    received.extend(subscription.receive(at_most(10)).await.unwrap());
    assert_eq!(received.len(), 2);
    let took = began.elapsed();
    assert!(took < Duration::from_secs(10), "{took:?}");
    for delivery in received {
        delivery.ack().await.unwrap();
    }
    next(&subscription).await.ack().await.unwrap();
    assert_eq!(pending_counts(&server).await, (0, 0));
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn messages_that_max_ack_pending_withholds_are_not_an_empty_queue() {
    let server = NatsServer::start("");
    server.create_stream().await;
    publish(&server, "delayed").await;
    let bounded = open(&server, |options| options.max_ack_pending = Some(1));
    let subscription = bounded.await.unwrap();
    let delivery = next(&subscription).await;
    delivery
        .retry_after(Duration::from_secs(600))
        .await
        .unwrap();
    assert!(drain(&subscription).await.is_empty());
    assert!(!subscription.status().is_at_ack_limit);

    publish(&server, "withheld").await;
    // While a message is withheld, an ordinary subscription gets an empty result, because it may
    // just be a standby. A batch run gets an error, so that it does not end early.
    assert!(drain(&subscription).await.is_empty());
    assert!(subscription.status().is_at_ack_limit);
    subscription.limit_wait(Duration::from_secs(2));
    let error = subscription.receive(at_most(1)).await.unwrap_err();
    assert_eq!(parts(&error), ("transient", "MaxAckPending"));
    for part in ["max_ack_pending of 1", "on the server", "restart"] {
        assert!(error.text().contains(part), "{error}");
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_batch_run_waits_for_the_last_message_of_a_replay() {
    let server = NatsServer::start("");
    let stream = server.create_stream().await;
    publish(&server, "first").await;
    // The server repeats this gap, which outlasts several pulls.
    tokio::time::sleep(Duration::from_secs(4)).await;
    publish(&server, "last").await;
    publish_to(&server, "hooks.globex", "foreign").await;
    let config = pull::Config {
        replay_policy: ReplayPolicy::Original,
        ack_wait: Duration::from_secs(30),
        ..filtered()
    };
    stream.create_consumer(config).await.unwrap();

    let subscription = open(&server, |options| options.ack_wait_ms = None)
        .await
        .unwrap();
    let mut settings = ConsumerSettings::default();
    settings.until_empty = true;
    let handler = |_: Received| std::future::ready(Settlement::Ack);
    let report = soon(Consumer::new(settings).run(subscription, handler, Stop::new())).await;
    assert_eq!(report.acked, 2);
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_subscription_whose_own_deliveries_fill_max_ack_pending_does_not_fail() {
    let server = NatsServer::start("");
    server.create_stream().await;
    for body in ["held", "withheld"] {
        publish(&server, body).await;
    }
    let bounded = open(&server, |options| options.max_ack_pending = Some(1));
    let subscription = bounded.await.unwrap();
    subscription.limit_wait(Duration::from_secs(2));
    let held = next(&subscription).await;
    assert!(drain(&subscription).await.is_empty());
    held.ack().await.unwrap();
    assert_eq!(drain(&subscription).await, ["withheld"]);
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_recreated_consumer_keeps_its_configuration_and_resumes_at_the_first_unsettled_message() {
    let server = NatsServer::start("");
    for deliver_policy in [DeliverPolicy::All, DeliverPolicy::New] {
        let stream = server.create_stream().await;
        let config = pull::Config {
            deliver_policy,
            description: Some("Orders of acme".to_owned()),
            max_ack_pending: 7,
            ..filtered()
        };
        stream.create_consumer(config).await.unwrap();
        let source = source(&server, |_| {});
        let first = reopen(&source).await;
        publish(&server, "acknowledged").await;
        assert_eq!(drain(&first).await, ["acknowledged"]);
        publish(&server, "delayed").await;
        let delivery = next(&first).await;
        delivery
            .retry_after(Duration::from_secs(600))
            .await
            .unwrap();

        stream.delete_consumer("worker").await.unwrap();
        publish_to(&server, "hooks.globex", "foreign").await;
        publish(&server, "later").await;
        assert_eq!(drain(&reopen(&source).await).await, ["delayed", "later"]);
        let config = stream.consumer_info("worker").await.unwrap().config;
        assert_eq!(config.description.as_deref(), Some("Orders of acme"));
        assert_eq!(config.max_ack_pending, 7);
        let jetstream = server.jetstream().await;
        jetstream.delete_stream("HOOKS").await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_recreated_consumer_skips_the_history_that_its_deliver_policy_excluded() {
    let server = NatsServer::start("");
    let stream = server.create_stream().await;
    publish(&server, "history").await;
    let config = pull::Config {
        deliver_policy: DeliverPolicy::New,
        ..filtered()
    };
    stream.create_consumer(config).await.unwrap();
    let source = source(&server, |_| {});
    reopen(&source).await;
    stream.delete_consumer("worker").await.unwrap();
    publish(&server, "later").await;
    assert_eq!(drain(&reopen(&source).await).await, ["later"]);
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_recreated_consumer_reads_a_work_queue_and_a_new_stream_from_the_beginning() {
    let server = NatsServer::start("");
    let jetstream = server.jetstream().await;
    for is_work_queue in [true, false] {
        let stream = server.create_stream_with(|config| {
            if is_work_queue {
                config.retention = stream::RetentionPolicy::WorkQueue;
            }
        });
        let stream = stream.await;
        stream.create_consumer(filtered()).await.unwrap();
        let source = source(&server, |_| {});
        publish(&server, "old").await;
        assert_eq!(drain(&reopen(&source).await).await, ["old"]);
        if is_work_queue {
            stream.delete_consumer("worker").await.unwrap();
        } else {
            jetstream.delete_stream("HOOKS").await.unwrap();
            server.create_stream().await;
        }
        publish(&server, "new").await;
        publish_to(&server, "hooks.globex", "foreign").await;
        assert_eq!(drain(&reopen(&source).await).await, ["new"]);
        jetstream.delete_stream("HOOKS").await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_recreated_consumer_has_the_last_configuration_that_the_source_accepted() {
    let server = NatsServer::start("");
    let stream = server.create_stream().await;
    let source = source(&server, |_| {});
    reopen(&source).await;
    let abandoning = pull::Config {
        max_deliver: 3,
        ..filtered()
    };
    for (config, is_accepted) in [(filtered(), true), (abandoning, false)] {
        stream.delete_consumer("worker").await.unwrap();
        stream.create_consumer(config).await.unwrap();
        let opened = source.open(&SubscriptionPlan::new()).await;
        assert_eq!(opened.is_ok(), is_accepted);
    }
    stream.delete_consumer("worker").await.unwrap();
    reopen(&source).await;
    let config = stream.consumer_info("worker").await.unwrap().config;
    assert_eq!(config.filter_subject, "hooks.acme");
    assert_eq!(config.max_deliver, -1);
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_receive_reports_a_deleted_consumer_instead_of_recreating_it() {
    let server = NatsServer::start("");
    let stream = server.create_stream().await;
    let subscription = open(&server, |options| options.timeout_ms = Some(500));
    let subscription = subscription.await.unwrap();
    stream.delete_consumer("worker").await.unwrap();
    let error = soon(subscription.receive(at_most(1))).await.unwrap_err();
    assert_eq!(parts(&error), ("config", "ConsumerNotFound"));
    open(&server, |_| {}).await.unwrap();
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_delivery_of_a_deleted_stream_does_not_acknowledge_a_message_of_its_successor() {
    let server = NatsServer::start("");
    let jetstream = server.jetstream().await;
    let long_timeouts = |options: &mut SourceOptions| {
        options.ack_wait_ms = Some(60_000);
        options.timeout_ms = Some(2_000);
    };
    for is_busy in [false, true] {
        server.create_stream().await;
        publish(&server, "old").await;
        let first = open(&server, long_timeouts).await.unwrap();
        let old = next(&first).await;
        jetstream.delete_stream("HOOKS").await.unwrap();
        if is_busy {
            tokio::time::sleep(Duration::from_millis(50)).await;
        } else {
            let error = soon(first.receive(at_most(1))).await.unwrap_err();
            assert_eq!(parts(&error), ("config", "StreamNotFound"));
        }

        server.create_stream().await;
        publish(&server, "new").await;
        let _new = next(&open(&server, long_timeouts).await.unwrap()).await;
        assert_eq!(old.ack().await.unwrap_err().code(), "ConsumerNotFound");
        assert_eq!(pending_counts(&server).await, (0, 1));
        jetstream.delete_stream("HOOKS").await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn the_documented_permissions_suffice_with_and_without_a_filter() {
    let (_, section) = include_str!("../../src/lib.rs")
        .split_once("### Permissions")
        .unwrap();
    let rows = section
        .lines()
        .take_while(|line| !line.starts_with("//! ## "));
    let subjects = rows.flat_map(|row| row.split('`').filter(|part| part.starts_with("$JS.")));
    let subjects: Vec<_> = subjects.collect();
    let allowed = format!("{subjects:?}")
        .replace("<stream>", "HOOKS")
        .replace("<durable>", "worker");
    let server = NatsServer::start(&format!(
        "no_auth_user: admin\nauthorization {{ users = [{{ user: admin, password: a }}, \
         {{ user: worker, password: w, \
         permissions: {{ publish: {allowed}, subscribe: \"_INBOX.>\" }} }}] }}"
    ));
    let stream = server.create_stream().await;
    publish(&server, "a").await;
    for filter in [None, Some("hooks.acme")] {
        let subscription = open(&server, |options| {
            options.user = Some("worker".to_owned());
            options.password = Some("w".to_owned());
            options.filter_subject = filter.map(str::to_owned);
        });
        next(&subscription.await.unwrap())
            .await
            .ack()
            .await
            .unwrap();
        stream.delete_consumer("worker").await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_missing_consumer_is_created_from_the_options_and_a_differing_one_is_rejected() {
    let server = NatsServer::start("");
    let stream = server.create_stream().await;
    for _ in 0..2 {
        let opened = open(&server, |options| {
            options.filter_subject = Some("hooks.acme".to_owned());
            options.max_ack_pending = Some(7);
        });
        opened.await.unwrap();
    }
    for different in ["ack_wait_ms", "max_ack_pending", "filter_subject"] {
        let opened = open(&server, |options| match different {
            "ack_wait_ms" => options.ack_wait_ms = Some(2_000),
            "max_ack_pending" => options.max_ack_pending = Some(3),
            _ => options.filter_subject = Some("hooks.globex".to_owned()),
        });
        let error = opened.await.unwrap_err();
        assert_eq!(parts(&error), ("config", "ConsumerDiffers"), "{different}");
        assert!(error.text().contains(different), "{error}");
    }
    let consumer: PullConsumer = stream.get_consumer("worker").await.unwrap();
    let config = &consumer.cached_info().config;
    assert_eq!(config.durable_name.as_deref(), Some("worker"));
    assert_eq!(config.ack_policy, AckPolicy::Explicit);
    assert_eq!(config.ack_wait, Duration::from_secs(1));
    assert_eq!(config.max_ack_pending, 7);
    assert_eq!(config.max_deliver, -1);
    assert_eq!(config.filter_subject, "hooks.acme");
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn an_existing_consumer_is_used_unchanged() {
    let server = NatsServer::start("");
    let stream = server.create_stream().await;
    let config = pull::Config {
        durable_name: Some("worker".to_owned()),
        ack_wait: Duration::from_millis(700),
        max_batch: 2,
        ..pull::Config::default()
    };
    stream.create_consumer(config).await.unwrap();
    for body in ["a", "b", "c"] {
        publish(&server, body).await;
    }
    let subscription = open(&server, |options| options.ack_wait_ms = None);
    let subscription = subscription.await.unwrap();
    let received = subscription.receive(at_most(10)).await.unwrap();
    assert_eq!(received.len(), 2);
    let until = received[0].received().lease().until().unwrap();
    assert!(until <= Instant::now() + Duration::from_millis(700));
    drop(received);
    next(&subscription).await.ack().await.unwrap();
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn an_unsuitable_consumer_is_rejected() {
    let server = NatsServer::start("");
    let stream = server.create_stream().await;
    let durable = |name: &str| pull::Config {
        durable_name: Some(name.to_owned()),
        ..pull::Config::default()
    };
    let mut stops = durable("stops");
    stops.max_deliver = 3;
    stream.create_consumer(stops).await.unwrap();
    let mut all = durable("all");
    all.ack_policy = AckPolicy::All;
    stream.create_consumer(all).await.unwrap();
    let pushed = push::Config {
        durable_name: Some("pushed".to_owned()),
        deliver_subject: "there".to_owned(),
        ..push::Config::default()
    };
    stream.create_consumer(pushed).await.unwrap();
    for (name, word) in [
        ("stops", "max_deliver"),
        ("all", "ack_policy"),
        ("pushed", "push"),
    ] {
        let opened = open(&server, |options| options.durable = Some(name.to_owned()));
        let error = opened.await.unwrap_err();
        assert_eq!(parts(&error), ("config", "ConsumerDiffers"), "{name}");
        assert!(error.text().contains(word), "{error}");
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_filter_that_the_server_refuses_is_a_config_error() {
    let server = NatsServer::start("");
    let stream = server.create_stream_with(|it| it.retention = stream::RetentionPolicy::WorkQueue);
    stream.await.create_consumer(filtered()).await.unwrap();
    let overlapping = open(&server, |options| {
        options.durable = Some("second".to_owned());
        options.filter_subject = Some("hooks.acme".to_owned());
    });
    let error = overlapping.await.unwrap_err();
    assert_eq!(parts(&error), ("config", "ConsumerRefused"), "{error}");
}

pub(crate) async fn create_dead_stream(server: &NatsServer) -> stream::Stream {
    let config = stream::Config {
        name: "DEAD".to_owned(),
        subjects: vec!["dead.>".to_owned()],
        ..stream::Config::default()
    };
    server
        .jetstream()
        .await
        .create_stream(config)
        .await
        .unwrap()
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_message_that_cannot_be_dead_lettered_is_redelivered() {
    let server = NatsServer::start("");
    server.create_stream().await;
    create_dead_stream(&server).await;
    publish(&server, "a").await;
    let source = source(&server, |_| {});
    let registration = source.max_attempts(1).dead_letter("dead.hooks");
    let subscription = registration.open().await.unwrap();
    let jetstream = server.jetstream().await;
    jetstream.delete_stream("DEAD").await.unwrap();
    let error = next(&subscription).await.drop_message().await.unwrap_err();
    let SettleError::Refused(error) = error else {
        panic!("{error:?}");
    };
    assert_eq!(error.code(), "NoStream");
    assert_eq!(pending_counts(&server).await, (0, 1));
    // The message is redelivered, and is moved once the dead-letter stream exists again.
    let mut dead = create_dead_stream(&server).await;
    soon(async {
        while dead.info().await.unwrap().state.messages == 0 {
            // The server occasionally does not count a redelivery. Such a delivery is left to
            // expire.
            for delivery in subscription.receive(at_most(5)).await.unwrap() {
                assert_eq!(delivery.received().redelivery_count(), Some(1));
            }
        }
    })
    .await;
    assert_eq!(pending_counts(&server).await, (0, 0));
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_dead_letter_subject_in_the_same_stream_is_accepted_if_the_filter_excludes_it() {
    let server = NatsServer::start("");
    let stream = server.create_stream().await;
    let mut headers = HeaderMap::new();
    // The stream would discard a copy with the same id as a duplicate.
    headers.insert("Nats-Msg-Id", "m-1");
    let jetstream = server.jetstream().await;
    let stored = jetstream.publish_with_headers("hooks.acme", headers, "hello".into());
    stored.await.unwrap().await.unwrap();
    let source = source(&server, |options| {
        options.filter_subject = Some("hooks.acme".to_owned());
    });
    let registration = source.max_attempts(1).dead_letter("hooks.dead");
    let subscription = registration.open().await.unwrap();
    next(&subscription).await.drop_message().await.unwrap();
    let moved = stream.get_raw_message(2).await.unwrap();
    assert_eq!(moved.subject.as_str(), "hooks.dead");
    assert_eq!(&moved.payload[..], b"hello");
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_message_behind_bad_ones_is_reached_and_a_short_stop_costs_it_one_attempt() {
    let server = NatsServer::start("");
    server.create_stream().await;
    for body in ["bad"; 20].into_iter().chain(["good"]) {
        publish(&server, body).await;
    }
    let subscription = open(&server, |options| options.wait_ms = Some(3_000)).await;
    let stop = Stop::new();
    let stopping = stop.clone();
    let handler = move |received: Received| {
        let stop = stopping.clone();
        async move {
            if received.body() == "good" {
                // Give the consumer time to open its next pull before the stop is requested.
                tokio::time::sleep(Duration::from_millis(100)).await;
                stop.by(Instant::now() + Duration::from_millis(100));
                std::future::pending::<()>().await;
            }
            Settlement::RetryAfter(Duration::from_secs(600))
        }
    };
    let consumer = Consumer::new(ConsumerSettings::default().with_breaker());
    let report = soon(consumer.run(subscription.unwrap(), handler, stop)).await;
    assert_eq!((report.retried, report.abandoned), (20, 1));
    let again = next(&open(&server, |_| ()).await.unwrap()).await;
    assert_eq!(again.received().redelivery_count(), Some(2));
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_refused_start_leaves_no_consumer_behind() {
    let server = NatsServer::start("");
    let mut stream = server.create_stream().await;
    for (subject, code) in [
        ("hooks.dead", "DeadLetterIsSource"),
        ("nobodys", "DeadLetterMissing"),
    ] {
        let source = source(&server, |_| {}).max_attempts(1).dead_letter(subject);
        assert_eq!(source.open().await.unwrap_err().code(), code);
        assert_eq!(
            stream.info().await.unwrap().state.consumer_count,
            0,
            "{code}"
        );
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn the_filter_of_an_existing_or_restored_consumer_can_exclude_the_dead_letters() {
    let server = NatsServer::start("");
    let stream = server.create_stream().await;
    stream.create_consumer(filtered()).await.unwrap();
    let source = source(&server, |_| {});
    for _ in 0..2 {
        let source = source.clone().max_attempts(1).dead_letter("hooks.dead");
        source.open().await.unwrap();
        stream.delete_consumer("worker").await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn an_interest_stream_keeps_its_messages_while_the_dead_letter_stream_is_missing() {
    let server = NatsServer::start("");
    server
        .create_stream_with(|it| it.retention = stream::RetentionPolicy::Interest)
        .await;
    let waiting = source(&server, |_| {}).max_attempts(1).dead_letter("dead");
    assert_eq!(
        waiting.open().await.unwrap_err().code(),
        "DeadLetterMissing"
    );

    publish(&server, "meanwhile").await;

    let delivery = next(&open(&server, |_| {}).await.unwrap()).await;
    assert_eq!(delivery.received().body(), "meanwhile");
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_run_until_empty_reports_a_rejected_dead_letter_and_ends_once_it_is_stored() {
    struct Failures(tokio::sync::watch::Sender<String>);

    impl Observer for Failures {
        fn receive_failed(&self, error: &SourceError, _: u64, _: Duration) {
            self.0.send_replace(error.code().to_owned());
        }
    }

    let server = NatsServer::start("");
    server.create_stream().await;
    let dead = |max_message_size| stream::Config {
        name: "DEAD".to_owned(),
        subjects: vec!["dead".to_owned()],
        max_message_size,
        ..stream::Config::default()
    };
    let mut letters = server.create_stream_with(|it| *it = dead(5)).await;
    publish(&server, "too large").await;

    let (failures, mut code) = tokio::sync::watch::channel(String::new());
    let mut settings = ConsumerSettings::default();
    settings.until_empty = true;
    let consumer = Consumer::new(settings).with_observer(Arc::new(Failures(failures)));
    let source = source(&server, |it| it.ack_wait_ms = Some(3_000));
    let subscription = source
        .max_attempts(1)
        .dead_letter("dead")
        .open()
        .await
        .unwrap();
    let running = consumer.run(subscription, async |_| Settlement::Retry, Stop::new());
    let (report, _) = tokio::join!(soon(running), async {
        soon(code.wait_for(|it| it == "DeadLettersPending"))
            .await
            .unwrap();
        server
            .jetstream()
            .await
            .update_stream(dead(-1))
            .await
            .unwrap()
    });

    assert_eq!((report.dead_lettered, report.unsettled), (0, 1));
    assert_eq!(letters.info().await.unwrap().state.messages, 1);
}
