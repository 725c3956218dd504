//! Tests what becomes of a record that a replaced sink leaves in its producer.

use std::pin::pin;
use std::sync::Arc;

use dispatch_api::plugin::BuiltSink;
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{DeliveryContext, Outcome, Sink as _};
use futures_util::FutureExt as _;
use serde_json::json;
use sink_kafka::KafkaSink;

use crate::host::{Host, Mock, after, check, envelope, send, store};

/// Leaves a record in the producer, where it waits for a leader.
async fn abandon_a_record(host: &Host, sink: &KafkaSink) {
    host.mock.partition_leader("hooks", 0, None).unwrap();
    check(sink).await.unwrap();
    assert!(send(sink).now_or_never().is_none());
    sink.drain(after(10)).await;
}

#[tokio::test]
async fn an_abandoned_record_is_never_stored_behind_those_of_the_next_sink() {
    // The old producer learns of the new leader later than a new producer does.
    let slow = json!({"retry.backoff.ms": 2_000, "retry.backoff.max.ms": 2_000});
    let (same, other) = (json!({}), json!({"properties": {}}));

    for (is_shared, successor, abandoned_records_stored) in [
        (false, &same, 0),
        (false, &other, 0),
        (true, &same, 1),
        (true, &other, 1),
    ] {
        let host = Host::start(json!({"timeout_ms": 60_000, "properties": slow})).await;
        let _neighbors = match is_shared {
            true => host.neighbors().await,
            false => Vec::new(),
        };
        let old = host.tenant("hooks").await;
        let new = host.sink_with("hooks", successor);
        check(&new).await.unwrap();

        abandon_a_record(&host, &old).await;
        drop(old);
        host.mock.partition_leader("hooks", 0, Some(1)).unwrap();

        let case = format!("shared: {is_shared}, successor: {successor}");
        assert_eq!(store(&new).await, abandoned_records_stored, "{case}");
    }
}

#[tokio::test]
async fn another_sink_waits_only_for_the_expired_records_of_a_sink_that_drains() {
    for (has_expired, drains, is_awaited) in [
        (true, true, true),
        (true, false, false),
        (false, true, false),
    ] {
        let host = Host::start(json!({"timeout_ms": 300_000})).await;
        host.mock.create_topic("hooks", 2, 1).unwrap();
        let old = host.sink_with("hooks", &json!({"properties": {"linger.ms": 0}}));
        let new = host.sink("hooks");
        // The two keys select different partitions.
        let stalled = DeliveryContext::direct().with_ordering_key("d");
        let healthy = DeliveryContext::direct().with_ordering_key("a");
        host.mock.partition_leader("hooks", 0, None).unwrap();
        tokio::try_join!(check(&old), check(&new)).unwrap();

        let (hook, case) = (
            envelope(),
            format!("expired: {has_expired}, drains: {drains}"),
        );
        let stalled = stalled.with_deadline(after(if has_expired { 500 } else { 300_000 }));
        let mut first = old.deliver(&hook, &stalled);
        assert!((&mut first).now_or_never().is_none());
        if has_expired {
            assert_eq!((&mut first).await.unwrap_err().outcome(), Outcome::Unknown);
        }
        let mut drain = old.drain(after(300_000));
        assert!(!drains || (&mut drain).now_or_never().is_none());

        let healthy = healthy.with_deadline(after(if is_awaited { 500 } else { 30_000 }));
        let error = new.deliver(&hook, &healthy).await.err();
        let expected = is_awaited.then_some(Outcome::NotStored);
        assert_eq!(error.map(|it| it.outcome()), expected, "{case}");
    }
}

#[tokio::test]
async fn a_route_swap_holds_back_the_new_sink_while_it_waits_for_another_key() {
    let host = Host::start(json!({"timeout_ms": 300_000})).await;
    host.mock.create_topic("hooks", 2, 1).unwrap();
    host.mock.partition_leader("hooks", 0, None).unwrap();
    let old = Arc::new(host.sink_with("hooks", &json!({"properties": {"linger.ms": 0}})));
    let new = host.sink("hooks");
    tokio::try_join!(check(&old), check(&new)).unwrap();

    let named = NamedSink::new("main", BuiltSink::new(Arc::<KafkaSink>::clone(&old)));
    let routes =
        TenantRoutes::new(RouteTable::new().with_source("shop", [named], Default::default()));
    let hook = envelope().with_tenant("acme");
    let key = |key| DeliveryContext::direct().with_ordering_key(key);
    // The keys `acme/shop` and `d` select the first partition, and `a` selects the second.
    let brief = key("d").with_deadline(after(500));

    // The swap waits for this delivery before it drains the old sink.
    let mut routed = pin!(routes.deliver(&hook));
    assert!((&mut routed).now_or_never().is_none());
    let expired = old.deliver(&hook, &brief).await.unwrap_err();
    assert_eq!(expired.outcome(), Outcome::Unknown);
    let mut swap = pin!(routes.swap(RouteTable::new(), after(300_000)));
    assert!((&mut swap).now_or_never().is_none());

    let healthy = key("a").with_deadline(after(500));
    let error = new.deliver(&hook, &healthy).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotStored);
}

#[tokio::test]
async fn a_record_whose_delivery_has_timed_out_is_not_overtaken_through_the_next_sink() {
    let host = Host::start(json!({"timeout_ms": 60_000})).await;
    host.mock.create_topic("hooks", 1, 1).unwrap();
    let old = host.sink_with("hooks", &json!({"properties": {"linger.ms": 1_500}}));
    let new = host.sink("hooks");
    tokio::try_join!(check(&old), check(&new)).unwrap();

    let brief = DeliveryContext::direct().with_deadline(after(500));
    let result = old.deliver(&envelope(), &brief).await;

    // On a busy machine, the deadline can pass before the record has entered the producer.
    let is_not_stored = result.is_err_and(|error| error.outcome() == Outcome::NotStored);
    let (_, offset) = tokio::join!(biased; old.drain(after(60_000)), store(&new));
    assert_eq!(offset, usize::from(!is_not_stored));
}

#[tokio::test]
async fn an_abandoned_record_does_not_delay_a_topic_of_that_name_in_another_cluster() {
    let host = Host::start(json!({"timeout_ms": 300_000})).await;
    let _neighbors = host.neighbors().await;
    let old = host.tenant("hooks").await;
    abandon_a_record(&host, &old).await;
    drop(old);

    let other = Mock::new(1).unwrap();
    other.create_topic("hooks", 1, 1).unwrap();
    let options = json!({"brokers": [other.bootstrap_servers()], "timeout_ms": 20_000});
    assert_eq!(store(&host.sink_with("hooks", &options)).await, 0);
}
