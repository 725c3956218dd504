//! Sends numbered messages through an outage, at every kind of sink that keeps order.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::message::EnvelopeId;
use dispatch_api::plugin::{BuiltSink, Capacity, HostServices, Ordering, Registry};
use dispatch_api::routes::{DeliveryOptions, NamedSink, OrderingKey, RouteTable, TenantRoutes};
use dispatch_api::{Envelope, Outgoing, Sender};
use fastrand::Rng;
use serde_json::{Value, json};
use sink_testkit::sqs::{Answer, ErrorCode, Fault, SqsServer};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::count;
use crate::bench::config;
use crate::broker::{Broker, Outage, overtaken};
use crate::clock::runtime_that_skips_idle_time;

const MESSAGES: u64 = 120;
/// The time between two sends.
const GAP: Duration = Duration::from_millis(25);
const LATENCY: Duration = Duration::from_millis(50);
const TROUBLE_AT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
struct Order {
    destination: Destination,
    trouble: Trouble,
    keys: u64,
    key_source: KeySource,
    /// When the sink is replaced by another one for the same destination.
    swap_after: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Destination {
    Fifo,
    UnbatchedFifo,
    /// A standard queue, with `ordered = true`.
    OrderedStandard,
    /// A sink that declares what the Kafka sink declares.
    Pipelining,
}

#[derive(Clone, Copy, Debug)]
enum Trouble {
    OneFailedRequest,
    Outage(Outage, Duration),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum KeySource {
    Group,
    Option,
}

const DESTINATIONS: [Destination; 4] = [
    Destination::Fifo,
    Destination::UnbatchedFifo,
    Destination::OrderedStandard,
    Destination::Pipelining,
];

pub(super) fn run_drawn(seed: u64, trace: &mut Vec<String>) {
    let mut rng = Rng::with_seed(seed);
    for destination in DESTINATIONS {
        let troubles = [
            Trouble::OneFailedRequest,
            Trouble::Outage(Outage::Refusing, GAP * rng.u32(4..400)),
            Trouble::Outage(Outage::Silent, GAP * rng.u32(200..400)),
        ];
        let order = Order {
            destination,
            trouble: rng.choice(troubles).unwrap(),
            keys: rng.choice([1, 3, 20]).unwrap(),
            key_source: rng.choice([KeySource::Group, KeySource::Option]).unwrap(),
            swap_after: rng.bool().then(|| GAP * rng.u32(..120)),
        };

        trace.push(format!("  {order:?}"));
        assert_eq!(order.run(seed), Ok(()));
        count("checked: order after failed attempts");
    }
}

#[test]
fn no_send_is_overtaken_after_a_failed_request_an_outage_or_a_swap() {
    let outage = |outage| Trouble::Outage(outage, Duration::from_secs(10));
    let mut faults = Vec::new();
    for destination in DESTINATIONS {
        for (trouble, key_source, swap_after) in [
            (Trouble::OneFailedRequest, KeySource::Group, None),
            (outage(Outage::Refusing), KeySource::Option, None),
            (outage(Outage::Silent), KeySource::Group, None),
            (
                outage(Outage::Refusing),
                KeySource::Group,
                Some(2 * TROUBLE_AT),
            ),
        ] {
            let order = Order {
                destination,
                trouble,
                keys: 2,
                key_source,
                swap_after,
            };
            faults.extend(order.run(1).err().map(|it| format!("{order:?}: {it}")));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

impl Order {
    fn run(self, seed: u64) -> Result<(), String> {
        fastrand::seed(seed);
        let stored = runtime_that_skips_idle_time().block_on(self.send_in_trouble(seed));

        match (stored.len() as u64, overtaken(stored, self.keys)) {
            (MESSAGES, 0) => Ok(()),
            (stored, overtaken) => Err(format!("{overtaken} of {stored} were overtaken")),
        }
    }

    /// Returns the numbers of the stored messages.
    async fn send_in_trouble(self, seed: u64) -> Vec<u64> {
        let builder = SqsServer::builder().verify_signatures(false);
        let server = builder.start().await.unwrap();
        let is_fifo = self.destination != Destination::OrderedStandard;
        let queue = if is_fifo { "orders.fifo" } else { "orders" };
        let attributes = is_fifo.then_some(("FifoQueue", "true"));
        let url = server.create_queue(queue, attributes).await.unwrap();
        let broker = self.trouble.broker();

        let sink = || self.sink(&url, &broker, seed);
        let table = RouteTable::new().with_source("shop", [sink()], Default::default());
        let routes = Arc::new(TenantRoutes::new(table));
        let swap = async {
            sleep(self.swap_after?).await;
            let sinks = Some(vec![sink()]);
            Some(routes.swap_tenant("acme", sinks, Instant::now()).await)
        };
        let sender = Sender::for_routes(Arc::clone(&routes), "shop");
        tokio::join!(self.send_all(sender), self.trouble.disturb(&server), swap);

        let number = |body: &str| serde_json::from_str::<Value>(body).unwrap()["number"].as_u64();
        let in_queue = server.messages(queue).unwrap().into_iter();
        let in_queue = in_queue.map(|it| number(&it.body).unwrap());
        let in_broker = broker.stored().into_iter().map(|it| it.number);
        in_queue.chain(in_broker).collect()
    }

    fn sink(self, url: &str, broker: &Broker, seed: u64) -> NamedSink {
        let built = if self.destination == Destination::Pipelining {
            BuiltSink::new(broker.sink(Ordering::PerKey, Capacity::Own))
        } else {
            let mut options = json!(config(url));
            options["format"] = "raw".into();
            options["batch"] = (self.destination != Destination::UnbatchedFifo).into();
            options["timeout_ms"] = 5_000.into();
            let services = HostServices::new().with_environment(|_| None);
            let registry = Registry::with([&sink_sqs::PLUGIN]).unwrap();
            let built = registry.build("sqs", &options, &services.with_seed(seed));
            built.unwrap()
        };

        let mut options = DeliveryOptions::default();
        options.ordered = self.destination == Destination::OrderedStandard;
        options.ordering_key =
            (self.key_source == KeySource::Option).then(|| OrderingKey::json("key"));
        NamedSink::new("main", built).with_options(options)
    }

    async fn send_all(self, sender: Sender) {
        let mut sends = JoinSet::new();
        for number in 0..MESSAGES {
            let (id, key) = (EnvelopeId::v7(number, &[0; 10]), number % self.keys);
            let body = json!({"number": number, "key": key}).to_string();
            let hook = Envelope::new(id, "shop", number.cast_signed(), body).with_tenant("acme");
            sends.spawn(sender.send(match self.key_source {
                KeySource::Group => Outgoing::from(hook).group(key.to_string()),
                KeySource::Option => Outgoing::from(hook),
            }));
            sleep(GAP).await;
        }

        for result in sends.join_all().await {
            result.unwrap();
        }
    }
}

impl Trouble {
    fn broker(self) -> Broker {
        let (outage, length) = match self {
            // The requests of one wave fail together.
            Self::OneFailedRequest => (Outage::Refusing, LATENCY),
            Self::Outage(outage, length) => (outage, length),
        };
        let during = TROUBLE_AT..TROUBLE_AT + length;
        Broker::new(move |it| outage.reply(&during, it.at, LATENCY))
    }

    async fn disturb(self, server: &SqsServer) {
        let refusal = Fault::answer(Answer::error(ErrorCode::ServiceUnavailable));
        sleep(TROUBLE_AT).await;

        let (fault, length) = match self {
            Self::OneFailedRequest => return server.fault(None, refusal),
            Self::Outage(Outage::Refusing, length) => (refusal, length),
            Self::Outage(Outage::Silent, length) => (Fault::silence(), length),
        };
        server.fault(None, fault.always());
        sleep(length).await;
        server.clear_faults();
    }
}
