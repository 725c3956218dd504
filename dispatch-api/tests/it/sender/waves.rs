//! A key keeps its order and its rate at a sink without a queue, and under the options of a route.

use std::borrow::Cow;
use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimRef};
use dispatch_api::message::EnvelopeId;
use dispatch_api::plugin::{Capacity, HostServices, Ordering, SinkCore};
use dispatch_api::routes::{DeliveryOptions, NamedSink, OrderingKey, TenantRoutes};
use dispatch_api::{
    DeliveryContext, DrainReport, Envelope, Guarantees, Outgoing, Sender, Sink, SinkError,
};
use fastrand::Rng;
use futures_util::future::{join_all, try_join_all};
use sink_testkit::doubles::MemoryClaimCheck;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::order::named;
use super::queue::{Queue, ROUND_TRIP, message};
use crate::broker::{Broker, Outage, REQUEST_TIMEOUT, overtaken};
use crate::support::{
    SECOND, SinkResult, access_denied, busy, declaring, hook, stored, table, with_files,
};
use crate::test_size::sized;

const MILLISECOND: Duration = Duration::from_millis(1);

/// The sinks whose declarations a `Broker` imitates.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Kafka,
    Nats,
    /// An SQS FIFO sink that does not batch.
    Awaited,
    Http,
}

const ORDERED_KINDS: [Kind; 3] = [Kind::Kafka, Kind::Nats, Kind::Awaited];

impl Kind {
    fn sink(self, broker: &Broker) -> Arc<dyn Sink> {
        let ordering = match self {
            Self::Kafka | Self::Nats => Ordering::PerKey,
            Self::Awaited => Ordering::PerKeyWhenAwaited,
            Self::Http => Ordering::None,
        };
        declaring(broker.sink(ordering, self.capacity()), &with_files(8_192))
    }

    fn capacity(self) -> Capacity {
        let default = NonZeroUsize::new(128).filter(|_| self == Self::Nats);
        match self {
            Self::Kafka => Capacity::Own,
            _ => Capacity::Host { default },
        }
    }
}

fn in_outage(outage: Outage, during: Range<Duration>) -> Broker {
    Broker::new(move |it| outage.reply(&during, it.at, ROUND_TRIP))
}

fn numbers(broker: &Broker) -> Vec<u64> {
    broker.stored().iter().map(|it| it.number).collect()
}

fn routed(sinks: impl IntoIterator<Item = NamedSink>) -> Sender {
    Sender::for_routes(TenantRoutes::new(table(sinks)), "github")
}

fn options(ordering_key: Option<OrderingKey>, ordered: bool) -> DeliveryOptions {
    let mut options = DeliveryOptions::default();
    (options.ordering_key, options.ordered) = (ordering_key, ordered);
    options
}

fn with_body(number: u64, body: String) -> Envelope {
    let id = EnvelopeId::v7(number, &[0; 10]);
    Envelope::new(id, "github", number.cast_signed(), body).with_tenant("acme")
}

fn of_customer(number: u64, customer: u64) -> Outgoing {
    with_body(number, format!(r#"{{"customer":{customer}}}"#)).into()
}

/// Starts a send after each `gap`, whether or not the earlier ones have finished.
async fn trickle(sender: &Sender, messages: impl Iterator<Item = Outgoing>, gap: Duration) {
    let mut sends = JoinSet::new();
    for message in messages {
        sends.spawn(sender.send(message));
        if !gap.is_zero() {
            sleep(gap).await;
        }
    }
    for result in sends.join_all().await {
        result.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn no_message_is_overtaken_after_an_outage() {
    let mut faults = Vec::new();
    for kind in ORDERED_KINDS {
        for (outage, length) in [
            (Outage::Refusing, ROUND_TRIP),
            (Outage::Refusing, 10 * SECOND),
            (Outage::Silent, 7 * SECOND),
        ] {
            for (keys, gap) in [
                (1, Duration::ZERO),
                (1, ROUND_TRIP / 4),
                (20, ROUND_TRIP / 4),
            ] {
                let broker = in_outage(outage, ROUND_TRIP..ROUND_TRIP + length);
                let sender = Sender::from(kind.sink(&broker));
                trickle(&sender, (0..400).map(|it| message(it, it % keys)), gap).await;

                let found = (broker.stored().len(), overtaken(numbers(&broker), keys));
                if found != (400, 0) {
                    faults.push(format!(
                        "{kind:?} {outage:?} {length:?} {keys} {gap:?}: {found:?}"
                    ));
                }
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

/// `SENDER_SEEDS` sets the number of seeds.
#[tokio::test(start_paused = true)]
async fn every_seed_keeps_each_key_in_order_at_every_kind_of_sink() {
    let seeds = std::env::var("SENDER_SEEDS").map_or(sized(20, 100), |it| it.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        fastrand::seed(seed);
        run(Rng::with_seed(seed)).await;
    }
}

async fn run(mut rng: Rng) {
    // Sends start together, or further apart than those of one wave, which may fail in part.
    const STEP: Duration = Duration::from_millis(25);
    let draw_broker = |rng: &mut Rng| {
        let (outage, began) = (
            rng.choice([Outage::Silent, Outage::Refusing]),
            rng.u32(..40),
        );
        in_outage(
            outage.unwrap(),
            STEP * began..STEP * (began + rng.u32(1..500)),
        )
    };
    let brokers = Vec::from_iter((0..rng.u8(1..=2)).map(|_| draw_broker(&mut rng)));
    let draw_sinks = |rng: &mut Rng| {
        let sinks = brokers.iter().enumerate().map(|(index, broker)| {
            let kind = [Kind::Kafka, Kind::Nats, Kind::Awaited, Kind::Http][rng.usize(..4)];
            let mut options = options(None, kind == Kind::Http || rng.u8(..8) == 0);
            options.concurrency = NonZeroUsize::new(rng.usize(1..20)).filter(|_| rng.bool());
            named(index, kind.sink(broker)).with_options(options)
        });
        Vec::from_iter(sinks)
    };
    let routes = Arc::new(TenantRoutes::new(table(draw_sinks(&mut rng))));
    let sender = Sender::for_routes(Arc::clone(&routes), "github");
    let keys = rng.choice([1, 3, 30]).unwrap();

    let (mut kept, mut sends) = (Vec::new(), JoinSet::new());
    for number in 0..300 {
        let send = sender.send(message(number, number % keys));
        if rng.u8(..20) == 0 {
            tokio::spawn(tokio::time::timeout(STEP * rng.u32(..80), send));
        } else {
            sends.spawn(send);
            kept.push(number);
        }

        if rng.u8(..5) == 0 {
            sleep(STEP * rng.u32(1..16)).await;
        }
        if rng.u8(..100) == 0 {
            let (routes, sinks) = (Arc::clone(&routes), draw_sinks(&mut rng));
            let deadline = Instant::now() + SECOND * rng.u32(..2);
            tokio::spawn(async move { routes.swap_tenant("acme", Some(sinks), deadline).await });
        }
    }

    for result in sends.join_all().await {
        result.unwrap();
    }
    for stored in brokers.iter().map(numbers) {
        assert!(kept.iter().all(|it| stored.contains(it)));
        assert_eq!(overtaken(stored, keys), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_send_that_fails_for_good_does_not_stop_its_successors() {
    let rejected = Err(SinkError::permanent("Rejected", ""));
    for kind in ORDERED_KINDS {
        for failure in [rejected.clone(), access_denied(), busy()] {
            let broker = Broker::new(move |it| match it.number {
                0 => (ROUND_TRIP, failure.clone()),
                _ => (ROUND_TRIP, stored()),
            });
            let sender = Sender::from(kind.sink(&broker));
            let first = tokio::spawn(sender.clone().timeout(3 * SECOND).send(message(0, 0)));
            sleep(ROUND_TRIP / 2).await;

            trickle(&sender, (1..4).map(|it| message(it, 0)), ROUND_TRIP).await;
            first.await.unwrap().unwrap_err();
            assert_eq!(numbers(&broker), [1, 2, 3], "{kind:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_always_fails_delays_no_other() {
    for kind in ORDERED_KINDS {
        for latency in [ROUND_TRIP, REQUEST_TIMEOUT] {
            let broker = Broker::new(move |it| match it.key.as_deref() {
                Some("0") => (latency, busy()),
                _ => (ROUND_TRIP, stored()),
            });
            let sender = Sender::from(kind.sink(&broker));
            let others = async || {
                let (began, messages) = (
                    Instant::now(),
                    (0..1_900).map(|it| message(it, 1 + it % 19)),
                );
                trickle(&sender, messages, Duration::ZERO).await;
                began.elapsed()
            };
            let alone = others().await;

            // The backlog exceeds the tenant's limit, and its first wave takes all of that.
            let stuck = tokio::spawn(join_all((0..1_500).map(|it| sender.send(message(it, 0)))));
            sleep(latency + ROUND_TRIP).await;
            let beside = others().await;
            let limit = match (kind, latency) {
                // The hanging request occupies one of the sink's eight slots.
                (Kind::Awaited, REQUEST_TIMEOUT) => alone * 8 / 7,
                _ => alone * 10 / 9,
            };
            assert!(beside <= limit, "{kind:?}: {beside:?} for {alone:?}");
            stuck.abort();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_sink_that_is_down_does_not_delay_the_same_key_at_another() {
    let filtered = |event: &str, broker: &Broker| {
        let filter = serde_json::from_value(serde_json::json!({ "event_type": event })).unwrap();
        named(event, Kind::Kafka.sink(broker)).with_filter(filter)
    };
    let (down, healthy) = (
        Broker::new(|_| (ROUND_TRIP, busy())),
        Broker::healthy(ROUND_TRIP),
    );
    let sender = routed([filtered("order", &down), filtered("invoice", &healthy)]);
    let send = |event| sender.send(hook(0, "acme").with_event_type(event));
    let stuck = tokio::spawn(send("order"));
    sleep(SECOND).await;

    send("invoice").await.unwrap();
    assert!(!stuck.is_finished());
}

#[tokio::test(start_paused = true)]
async fn a_silent_sink_without_order_does_not_hold_up_the_waves_of_its_route() {
    let (silent, healthy) = (
        Broker::new(|_| (REQUEST_TIMEOUT, busy())),
        Broker::healthy(ROUND_TRIP),
    );
    let http = silent.sink(Ordering::None, Capacity::Own);
    let sender = routed([
        named("http", http),
        named("kafka", Kind::Kafka.sink(&healthy)),
    ]);
    for number in 0..10 {
        tokio::spawn(sender.send(message(number, 0)));
        sleep(2 * ROUND_TRIP).await;
    }
    assert_eq!(numbers(&healthy), Vec::from_iter(0..10));
}

/// How an application keeps its sends in progress.
#[derive(Clone, Copy, Debug)]
enum Load {
    Burst,
    /// Awaits this many sends together, and then starts the next ones.
    Chunks(usize),
    /// This many callers, which start apart, send in a loop.
    Loops(u32),
    Trickle,
}

impl Load {
    const SENDS: u64 = 1_280;

    /// Returns the simulated time of all sends.
    async fn time(self, sink: Arc<dyn Sink>, keys: Option<u64>) -> Duration {
        let (sender, began) = (Sender::from(sink), Instant::now());
        let message = move |number| match keys {
            Some(keys) => message(number, number % keys),
            None => hook(number, "acme").into(),
        };
        let all = (0..Self::SENDS).map(message);
        match self {
            Self::Burst => trickle(&sender, all, Duration::ZERO).await,
            Self::Trickle => trickle(&sender, all, 3 * MILLISECOND).await,
            Self::Chunks(size) => {
                for chunk in Vec::from_iter(all).chunks(size) {
                    trickle(&sender, chunk.iter().cloned(), Duration::ZERO).await;
                }
            }
            Self::Loops(callers) => {
                let next = AtomicU64::new(0);
                let caller = async |index| {
                    sleep(MILLISECOND * index).await;
                    while let number @ ..Self::SENDS = next.fetch_add(1, Relaxed) {
                        sender.send(message(number)).await.unwrap();
                    }
                };
                join_all((0..callers).map(caller)).await;
            }
        }
        began.elapsed()
    }
}

#[tokio::test(start_paused = true)]
async fn waves_take_hardly_more_round_trips_than_sends_without_order() {
    let mut faults = Vec::new();
    for kind in [Kind::Kafka, Kind::Nats] {
        for load in [
            Load::Burst,
            Load::Chunks(100),
            Load::Loops(64),
            Load::Trickle,
        ] {
            for latency in sized(vec![20], vec![5, 20, 100])
                .into_iter()
                .map(Duration::from_millis)
            {
                let broker = Broker::healthy(latency);
                let unordered = broker.sink(Ordering::None, kind.capacity());
                let unordered = load.time(unordered, None).await;

                for keys in [1, 20, Load::SENDS] {
                    let ordered = load.time(kind.sink(&broker), Some(keys)).await;
                    let share = unordered.div_duration_f64(ordered);
                    println!("{kind:?} {load:?} {latency:?} {keys}: {share:.2}");
                    if share < 0.9 {
                        faults.push(format!("{kind:?} {load:?} {latency:?} {keys}: {share:.2}"));
                    }
                }
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[tokio::test(start_paused = true)]
async fn only_an_ordered_sink_or_the_option_makes_a_key_wait() {
    let by_customer = || Some(OrderingKey::json("customer"));
    // Eight sends of two customers. The last column is the number of round trips.
    for (kind, options, has_groups, expected) in [
        (Kind::Http, options(None, false), false, 1),
        (Kind::Http, options(by_customer(), false), false, 1),
        (Kind::Http, options(None, true), false, 8),
        (Kind::Http, options(by_customer(), true), false, 4),
        (Kind::Http, options(by_customer(), true), true, 2),
        (Kind::Awaited, options(None, false), false, 8),
        (Kind::Awaited, options(by_customer(), false), false, 4),
        (Kind::Awaited, options(by_customer(), false), true, 2),
        (Kind::Kafka, options(None, false), false, 1),
        (Kind::Kafka, options(None, true), false, 8),
        (Kind::Kafka, options(by_customer(), true), false, 4),
    ] {
        let row = format!("{kind:?} {options:?} {has_groups}");
        let sink = kind.sink(&Broker::healthy(ROUND_TRIP));
        let (sender, began) = (
            routed([named("main", sink).with_options(options)]),
            Instant::now(),
        );
        let messages = (0..8).map(|number| match of_customer(number, number % 2) {
            message if has_groups => message.group((number % 4).to_string()),
            message => message,
        });
        trickle(&sender, messages, Duration::ZERO).await;
        assert_eq!(began.elapsed(), expected * ROUND_TRIP, "{row}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_option_ordered_keeps_a_key_out_of_shared_batches() {
    for ordering in [Ordering::None, Ordering::PerKey] {
        let queue = Queue::new(|request| if request == 2 { busy() } else { stored() });
        let sender =
            routed([named("main", queue.sink(ordering)).with_options(options(None, true))]);
        trickle(
            &sender,
            (0..20).map(|it| message(it, it % 2)),
            Duration::ZERO,
        )
        .await;

        queue.assert_ordered();
        assert!(queue.log().requests >= 11, "{ordering:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sink_gets_the_key_of_its_option_unless_the_message_has_a_group() {
    let broker = Broker::healthy(ROUND_TRIP);
    let options = options(Some(OrderingKey::json("customer")), false);
    let sender = routed([named("main", Kind::Kafka.sink(&broker)).with_options(options)]);

    for message in [
        of_customer(0, 7),
        of_customer(1, 7).group("own"),
        hook(2, "acme").into(),
    ] {
        sender.send(message).await.unwrap();
    }
    let keys = Vec::from_iter(broker.stored().into_iter().filter_map(|it| it.key));
    assert_eq!(keys, ["acme/github/7", "own", "acme/github"]);
}

#[tokio::test(start_paused = true)]
async fn a_swap_of_only_the_ordering_key_applies_under_traffic_and_keeps_the_order() {
    let broker = Broker::healthy(ROUND_TRIP);
    let sink = named("main", Kind::Kafka.sink(&broker));
    let routes = Arc::new(TenantRoutes::new(table([sink.clone()])));
    let sender = Sender::for_routes(Arc::clone(&routes), "github");

    let messages = (0..100).map(|number| of_customer(number, 7));
    tokio::join!(trickle(&sender, messages, ROUND_TRIP / 10), async {
        sleep(3 * ROUND_TRIP).await;
        let keyed = sink.with_options(options(Some(OrderingKey::json("customer")), false));
        routes.swap(table([keyed]), Instant::now() + SECOND).await;
    });
    assert_eq!(numbers(&broker), Vec::from_iter(0..100));
    assert_eq!(broker.stored()[99].key.as_deref(), Some("acme/github/7"));
}

#[tokio::test(start_paused = true)]
async fn strict_order_by_customer_does_not_serialize_the_tenant_at_another_sink() {
    let [http, kafka] = [ROUND_TRIP; 2].map(Broker::healthy);
    let strict = options(Some(OrderingKey::json("customer")), true);
    let sender = routed([
        named("http", Kind::Http.sink(&http)).with_options(strict),
        named("kafka", Kind::Kafka.sink(&kafka)),
    ]);

    let began = Instant::now();
    let messages = (0..80).map(|number| of_customer(number, number % 8));
    trickle(&sender, messages, Duration::ZERO).await;
    assert_eq!(numbers(&kafka), Vec::from_iter(0..80));
    assert_eq!(began.elapsed(), 10 * ROUND_TRIP);
}

#[tokio::test(start_paused = true)]
async fn the_messages_behind_a_failed_upload_wait_for_its_retry() {
    #[derive(Debug, Default)]
    struct FailingOnce(AtomicBool, MemoryClaimCheck);
    #[async_trait]
    impl ClaimCheck for FailingOnce {
        async fn check_in(&self, hook: &Envelope) -> Result<ClaimRef, SinkError> {
            sleep(ROUND_TRIP).await;
            if !self.0.swap(true, Relaxed) {
                busy()?;
            }
            self.1.check_in(hook).await
        }

        async fn fetch(&self, claim: &ClaimRef) -> Result<Bytes, ClaimError> {
            self.1.fetch(claim).await
        }
    }

    #[derive(Debug)]
    struct Uploading(SinkCore, Arc<dyn Sink>);
    #[async_trait]
    impl Sink for Uploading {
        async fn deliver(&self, hook: &Envelope, ctx: &DeliveryContext) -> SinkResult {
            assert!(ctx.queued().is_none(), "this sink declares no queue");
            let send = |ctx: Cow<'_, DeliveryContext>| {
                let ctx = ctx.into_owned();
                async move { self.1.deliver(hook, &ctx).await }
            };
            self.0.deliver(self, hook, ctx, send).await
        }

        fn guarantees(&self) -> Guarantees {
            self.0.declare(self.1.guarantees())
        }

        async fn drain(&self, deadline: Instant) -> DrainReport {
            self.0.in_flight().drain(deadline).await
        }
    }

    let broker = Broker::healthy(ROUND_TRIP);
    let services = HostServices::new().with_claim_check(Arc::new(FailingOnce::default()));
    let sender = Sender::new(Uploading(
        SinkCore::new(&services),
        Kind::Kafka.sink(&broker),
    ));
    let body = |number| "x".repeat(if number == 1 { 1_000 } else { 1 });

    let sends = (0..5).map(|number| sender.send(with_body(number, body(number))));
    try_join_all(sends).await.unwrap();
    assert_eq!(numbers(&broker), [0, 1, 2, 3, 4]);
}
