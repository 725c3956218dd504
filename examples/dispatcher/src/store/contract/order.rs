//! A failure delays its ordering key and no other, with a real dispatcher and without strict order.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::__private::RELEASE_PORTION;
use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::{Capacity, DrainReport, Guarantees, Ordering};
use dispatch_api::routes::{DeliveryOptions, OrderingKey, RouteTable};
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink, SinkError};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::fixture::{Fixture, filter, hook_of, transient};
use super::swaps::{Node, named};
use crate::wait::until;

on_both_stores!(
    a_blocked_key_survives_a_restart_and_is_released_in_order,
    a_key_keeps_its_order_through_repeated_failures,
    healthy_keys_pass_many_failing_ones,
    healthy_keys_pass_many_failing_ones_under_strict_order,
    a_key_continues_in_order_once_an_operator_has_dead_lettered_its_head,
    a_sink_without_order_releases_the_keys_that_strict_order_had_blocked,
    a_backlog_that_was_blocked_under_another_ordering_key_is_delivered,
    a_missing_destination_opens_the_breaker_through_the_head_of_a_backlog,
);

/// The key whose hooks fail while the destination is down.
const FAILING: u64 = 0;
/// So do those of every key from this one on.
const FIRST_OF_MANY: u64 = 1_000;

#[derive(Debug, Default)]
struct Destination {
    is_down: AtomicBool,
    is_missing: bool,
    /// The first attempt of each hook whose number is a multiple of this fails.
    flaky_every: Option<u64>,
    /// The key and the number of each stored hook.
    stored: Mutex<Vec<(u64, u64)>>,
}

#[derive(Debug)]
struct Client(Arc<Destination>, Ordering);

#[async_trait]
impl Sink for Client {
    async fn deliver(&self, hook: &Envelope, ctx: &DeliveryContext) -> Result<Receipt, SinkError> {
        if self.0.is_missing {
            return Err(SinkError::config("UnknownTopic", "").with_grace_period());
        }

        let body: Value = serde_json::from_slice(hook.body()).unwrap();
        let [key, number] = ["key", "number"].map(|field| body[field].as_u64().unwrap());
        let is_flaky = self.0.flaky_every.is_some_and(|it| number % it == 0);
        if (key == FAILING || key >= FIRST_OF_MANY) && self.0.is_down.load(SeqCst)
            || is_flaky && ctx.attempt_number().get() == 1
        {
            return Err(transient());
        }

        self.0.stored.lock().unwrap().push((key, number));
        sleep(Duration::from_millis(2)).await;
        Ok(Receipt::new())
    }

    fn guarantees(&self) -> Guarantees {
        let guarantees = Guarantees::new(true).with_ordering(self.1);
        guarantees.with_capacity(Capacity::Own)
    }

    async fn drain(&self, _: Instant) -> DrainReport {
        DrainReport::default()
    }
}

impl Destination {
    fn down() -> Arc<Self> {
        Arc::new(Self {
            is_down: true.into(),
            ..Self::default()
        })
    }

    fn table(self: &Arc<Self>, ordering: Ordering, is_strict: bool) -> RouteTable {
        self.table_by("key", ordering, is_strict)
    }

    fn table_by(self: &Arc<Self>, field: &str, ordering: Ordering, is_strict: bool) -> RouteTable {
        let mut options = DeliveryOptions::default();
        options.ordering_key = Some(OrderingKey::json(field));
        options.ordered = is_strict;
        let sink = named(
            Arc::new(Client(Arc::clone(self), ordering)),
            "main",
            "queue",
        );
        let sinks = [sink.with_options(options)];
        RouteTable::new().with_source("github", sinks, HeaderForwarding::Default)
    }

    async fn serve(self: &Arc<Self>, store: &Fixture) -> Node {
        Node::start(store.store.clone(), self.table(Ordering::PerKey, false)).await
    }

    fn numbers(&self, key: u64) -> Vec<u64> {
        let stored = self.stored.lock().unwrap();
        let of_key = stored.iter().filter(|it| it.0 == key);
        of_key.map(|it| it.1).collect()
    }

    async fn expect(&self, key: u64, numbers: impl Iterator<Item = u64>) {
        let expected = Vec::from_iter(numbers);
        let what = format!("key {key} has {} hooks", expected.len());
        until(&what, async || self.numbers(key).len() >= expected.len()).await;
        assert_eq!(self.numbers(key), expected, "key {key}");
    }
}

/// Stores hooks in the order of their numbers.
async fn add(store: &Fixture, key: u64, numbers: impl Iterator<Item = u64>) {
    let hooks = Vec::from_iter(numbers.map(|number| {
        let body = json!({"key": key, "number": number}).to_string();
        hook_of("acme", "github", &body, &["main"])
    }));
    for hook in hooks {
        store.add(hook).await;
    }
}

async fn expect_blocked(store: &Fixture, waiting: usize) {
    until("the failing key is blocked", async || {
        let keys = store.blocked_keys(&filter(json!({})), 10).await.unwrap();
        matches!(&*keys, [it] if it.key == "acme/github/0" && it.waiting == waiting as i64)
    })
    .await;
}

async fn expect_no_queues(store: &Fixture, dead: i64) {
    store.expect_counts(0, 0, dead).await;
    assert!(store.rows("SELECT 1 FROM key_queue").await.is_empty());
}

async fn a_blocked_key_survives_a_restart_and_is_released_in_order(mut store: Fixture) {
    let (destination, count) = (Destination::down(), RELEASE_PORTION as u64 + 100);
    let node = destination.serve(&store).await;
    join_all([add(&store, FAILING, 0..count), add(&store, 1, 0..50)]).await;
    destination.expect(1, 0..50).await;
    expect_blocked(&store, count as usize - 1).await;

    drop(node);
    store.restart(|_| {}).await;
    let _node = destination.serve(&store).await;
    add(&store, 1, 50..60).await;
    destination.expect(1, 0..60).await;

    destination.is_down.store(false, SeqCst);
    store.set_paused("main", false).await.unwrap();
    add(&store, FAILING, count..count + 50).await;
    destination.expect(FAILING, 0..count + 50).await;
    expect_no_queues(&store, 0).await;
}

async fn a_key_keeps_its_order_through_repeated_failures(store: Fixture) {
    let destination = Arc::new(Destination {
        flaky_every: Some(23),
        ..Destination::default()
    });
    let mut nodes = vec![destination.serve(&store).await];
    if store.cluster().is_some() {
        let peer = store.open_another(|_| {}).await.unwrap();
        nodes.push(Node::start(peer, destination.table(Ordering::PerKey, false)).await);
    }

    join_all([0, 1, 2].map(|key| add(&store, key, 0..100))).await;
    for key in [0, 1, 2] {
        destination.expect(key, 0..100).await;
    }
    expect_no_queues(&store, 0).await;
}

async fn healthy_keys_pass_many_failing_ones(store: Fixture) {
    pass_failing_keys(&store, false).await;
}

async fn healthy_keys_pass_many_failing_ones_under_strict_order(store: Fixture) {
    pass_failing_keys(&store, true).await;
}

/// Trying each failing key in turn would take longer than a test waits.
async fn pass_failing_keys(store: &Fixture, is_strict: bool) {
    let (destination, keys) = (Destination::down(), FIRST_OF_MANY..FIRST_OF_MANY + 250);
    join_all(keys.clone().map(|key| add(store, key, 0..2))).await;
    let table = destination.table(Ordering::PerKey, is_strict);
    let _node = Node::start(store.store.clone(), table).await;
    until("the retries of the failing keys are due", async || {
        let blocked = store.blocked_keys(&filter(json!({})), 1_000).await.unwrap();
        let now = store.overview().await.unwrap().now;
        let due = blocked.iter().filter(|it| it.next_try_at <= now);
        blocked.len() == 250 && due.count() > 200
    })
    .await;

    join_all([
        add(store, 1, 0..20),
        add(store, 2, 0..20),
        add(store, FIRST_OF_MANY, 2..4),
    ])
    .await;
    destination.expect(1, 0..20).await;
    destination.expect(2, 0..20).await;

    destination.is_down.store(false, SeqCst);
    store.set_paused("main", false).await.unwrap();
    for key in keys {
        destination
            .expect(key, 0..if key == FIRST_OF_MANY { 4 } else { 2 })
            .await;
    }
    expect_no_queues(store, 0).await;
}

async fn a_key_continues_in_order_once_an_operator_has_dead_lettered_its_head(store: Fixture) {
    let destination = Destination::down();
    let _node = destination.serve(&store).await;
    add(&store, FAILING, 0..20).await;
    expect_blocked(&store, 19).await;

    store.set_paused("main", true).await.unwrap();
    let keys = store.blocked_keys(&filter(json!({})), 1).await.unwrap();
    let head = filter(json!({"id": keys[0].hook}));
    until("the head is dead-lettered", async || {
        store.dead_letter(&head, None).await.unwrap().dead_lettered == 1
    })
    .await;
    destination.is_down.store(false, SeqCst);
    store.set_paused("main", false).await.unwrap();

    add(&store, FAILING, 20..30).await;
    destination.expect(FAILING, 1..30).await;
    expect_no_queues(&store, 1).await;
}

async fn a_sink_without_order_releases_the_keys_that_strict_order_had_blocked(store: Fixture) {
    let destination = Destination::down();
    let node = Node::start(store.store.clone(), destination.table(Ordering::None, true)).await;
    add(&store, FAILING, 0..3).await;
    expect_blocked(&store, 2).await;

    let relaxed = destination.table(Ordering::None, false);
    node.serving.reload(relaxed).await;
    store.expect_counts(3, 3, 0).await;
    assert!(store.rows("SELECT 1 FROM key_queue").await.is_empty());
}

async fn a_backlog_that_was_blocked_under_another_ordering_key_is_delivered(store: Fixture) {
    // Under its new key, a hook fails just before the next head of the old key.
    let count = RELEASE_PORTION as u64 + 100;
    let destination = Arc::new(Destination {
        is_down: true.into(),
        flaky_every: Some(RELEASE_PORTION as u64 - 20),
        ..Destination::default()
    });
    let whole_source = destination.table_by("absent", Ordering::PerKey, false);
    let node = Node::start(store.store.clone(), whole_source).await;
    add(&store, FAILING, 0..count).await;
    until("the backlog is parked", async || {
        store.rows("SELECT 1 FROM key_queue").await.len() == count as usize
    })
    .await;

    node.serving
        .reload(destination.table(Ordering::PerKey, false))
        .await;
    destination.is_down.store(false, SeqCst);
    store.set_paused("main", false).await.unwrap();
    expect_no_queues(&store, 0).await;
    assert_eq!(destination.numbers(FAILING).len(), count as usize);
}

async fn a_missing_destination_opens_the_breaker_through_the_head_of_a_backlog(store: Fixture) {
    let destination = Arc::new(Destination {
        is_missing: true,
        ..Destination::default()
    });
    let node = destination.serve(&store).await;
    add(&store, FAILING, 0..2).await;
    let is_open = async || !node.dispatcher.open_breakers().is_empty();
    until("the breaker is open", is_open).await;
}
