//! Tests the order of a `Sender`'s records while the cluster is down.

use std::collections::BTreeSet;
use std::time::Duration;

use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{Outgoing, Sender};
use rdkafka::Message as _;
use rdkafka::message::Headers as _;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::support::{Cluster, TOPIC};

const RECORDS: usize = 200;
/// Longer than the default `timeout_ms`.
const OUTAGE: Duration = Duration::from_secs(7);

#[tokio::test]
async fn a_sender_without_options_keeps_the_order_through_an_outage_that_outlasts_the_timeout() {
    let cluster = Cluster::start(1);
    let brokers = [cluster.mock.bootstrap_servers()];
    let options = json!({"kind": "kafka", "brokers": brokers, "topic": TOPIC});
    let (registry, services) = (Registry::linked().unwrap(), HostServices::new());
    let sink = NamedSink::from_table("main", &options, &registry, &services).unwrap();
    let table = RouteTable::new().with_source("shop", [sink], HeaderForwarding::Default);
    let sender = Sender::for_routes(TenantRoutes::new(table), "shop");
    let send = |number: usize| sender.send(Outgoing::text("x").attribute("n", number.to_string()));
    send(0).await.unwrap();

    // The sends continue for a second after the outage.
    let mut sends = JoinSet::new();
    let sending = async {
        for number in 1..RECORDS {
            sends.spawn(send(number));
            sleep(Duration::from_millis(40)).await;
        }
    };
    cluster.mock.broker_down(1).unwrap();
    tokio::join!(sending, async {
        sleep(OUTAGE).await;
        cluster.mock.broker_up(1).unwrap();
    });
    for result in sends.join_all().await {
        result.unwrap();
    }

    // A retry after a timeout may store a second copy.
    let (mut seen, mut first_copies) = (BTreeSet::new(), Vec::new());
    for record in cluster.records(TOPIC) {
        let header = record.headers().unwrap().iter().find(|it| it.key == "n");
        let number = str::from_utf8(header.unwrap().value.unwrap()).unwrap();
        let number: usize = number.parse().unwrap();
        first_copies.extend(seen.insert(number).then_some(number));
    }
    assert_eq!(first_copies, Vec::from_iter(0..RECORDS));
}
