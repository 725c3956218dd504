//! Tests the order of a `Sender`'s records while its broker is unreachable. It needs a single local
//! broker.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::message::{Content, HeaderForwarding, Message};
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{Outgoing, Sender};
use libtest_mimic::Trial;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::brokers::Brokers;
use crate::link::{Link, Protocol};
use crate::topics::Topics;

const RECORDS: usize = 300;
/// Twice the default `timeout_ms`.
const OUTAGE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Trouble {
    /// The connection breaks once, and its requests in flight fail.
    Disconnection,
    Outage,
    /// During the outage, a sink that can reach the broker replaces the first.
    Swap,
}

pub(crate) fn trial(topics: &Arc<Topics>) -> Trial {
    let topics = Arc::clone(topics);
    let name = "outage::a_sender_without_options_keeps_the_order_of_its_records";
    Trial::test(name, move || {
        std::thread::scope(|scope| {
            for trouble in [Trouble::Disconnection, Trouble::Outage, Trouble::Swap] {
                let topics = Arc::clone(&topics);
                scope.spawn(move || run(topics, trouble));
            }
        });
        Ok(())
    })
}

#[tokio::main(flavor = "current_thread")]
async fn run(topics: Arc<Topics>, trouble: Trouble) {
    let kafka = Brokers::real(topics).await.unwrap();
    let broker = kafka.address().parse();
    let broker: SocketAddr = broker.expect("KAFKA_BROKERS is one broker at 127.0.0.1");
    let link = Link::to(broker, Protocol::Kafka).await;
    let (registry, services) = (Registry::linked().unwrap(), HostServices::new());
    let topic = services.new_envelope_id().to_string();
    kafka.create(&topic, 1).await.unwrap();

    let table = |address: String| {
        let options = json!({"kind": "kafka", "brokers": [address], "topic": topic});
        let sink = NamedSink::from_table("main", &options, &registry, &services).unwrap();
        RouteTable::new().with_source("shop", [sink], HeaderForwarding::Default)
    };
    let routes = Arc::new(TenantRoutes::new(table(link.address.to_string())));
    let sender = Sender::for_routes(Arc::clone(&routes), "shop");
    let send = |number: usize| sender.send(Outgoing::text(number.to_string()));
    send(0).await.unwrap();

    // The sends start before the outage, and continue after it.
    let mut sends = JoinSet::new();
    let sending = async {
        for number in 1..RECORDS {
            sends.spawn(send(number));
            sleep(Duration::from_millis(40)).await;
        }
    };
    let interrupting = async {
        sleep(Duration::from_millis(500)).await;
        let is_brief = trouble == Trouble::Disconnection;
        link.interrupt(if is_brief { OUTAGE / 50 } else { OUTAGE })
            .await;
    };
    let swapping = async {
        if trouble == Trouble::Swap {
            sleep(OUTAGE / 3).await;
            routes
                .swap(table(broker.to_string()), Instant::now() + OUTAGE)
                .await;
        }
    };
    tokio::join!(sending, interrupting, swapping);
    for result in sends.join_all().await {
        result.unwrap();
    }

    // A retry after a timeout may store a second copy.
    let (mut seen, mut first_copies) = (BTreeSet::new(), Vec::new());
    for record in kafka.stored(&topic).await.unwrap() {
        let Content::Inline(body) = Message::decode(&record.body).unwrap().content else {
            panic!("a small body is inline");
        };
        let number: usize = str::from_utf8(&body).unwrap().parse().unwrap();
        first_copies.extend(seen.insert(number).then_some(number));
    }
    assert_eq!(first_copies, Vec::from_iter(0..RECORDS), "{trouble:?}");
}
