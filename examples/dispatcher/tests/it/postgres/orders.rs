//! The transactional outbox, end to end: orders are committed with their hooks while the database
//! crashes and a node is killed. `ORDERS` overrides the number of orders.

use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use dispatch_api::message::Message;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Client, Error};

use super::crashes::{PrivateServer, reconnect};
use crate::machine::reserve_slot;
use crate::support::postgres::Database;
use crate::support::service::{Service, config_on};
use crate::support::{Workplace, server_with, sqs_sink};
use crate::test_size::sized;
use crate::wait::{HANG_TIMEOUT, until};

const CLIENTS: i32 = 8;
const TRACE: &str = "7a1c9d2e54b84f0aa3c6e1d07f92b358";

fn is_committed(order: &i32) -> bool {
    order % 3 != 0
}

/// Safe to repeat after a commit whose outcome is unknown.
async fn place(client: &mut Client, order: i32) -> Result<(), Error> {
    let transaction = client.transaction().await?;
    let sql = "WITH new AS (INSERT INTO orders VALUES ($1) ON CONFLICT DO NOTHING RETURNING id)
               SELECT dispatch.enqueue('github', 'acme', '{}', dedupe_key => id::text, traceparent => $2) FROM new";
    let traceparent = format!("00-{TRACE}-c41e07a95d3b6f28-01");
    transaction.execute(sql, &[&order, &traceparent]).await?;
    // Some stay open for longer than a claim looks back.
    let open_ms = if order % 101 == 1 { 3_000 } else { 20 };
    sleep(Duration::from_millis(open_ms)).await;
    match is_committed(&order) {
        true => transaction.commit().await,
        false => transaction.rollback().await,
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn committed_orders_arrive_once_and_in_order_while_the_database_crashes() {
    let total = std::env::var("ORDERS").map_or(sized(200, 800), |orders| orders.parse().unwrap());
    reserve_slot();
    let postgres = PrivateServer::start("");
    let Database { url, client, .. } = Database::create(&postgres.url).await;
    client
        .batch_execute("CREATE TABLE orders(id integer PRIMARY KEY)")
        .await
        .unwrap();
    let queues = server_with(&["hooks.fifo"]).await;
    let config = config_on(&url, &sqs_sink(&queues.queue_url("hooks.fifo")), 0);
    let workplace = Workplace::new(&(config + "[tenants.acme]"));
    let mut killed = Service::start(&workplace, &[]).await;
    let _survivor = Service::start(&workplace, &[]).await;

    let orders_of = |client| (client..total).step_by(CLIENTS as usize);
    let placed = AtomicI32::new(0);
    let place_all = async |number| {
        let mut client = reconnect(&url).await;
        for order in orders_of(number) {
            while place(&mut client, order).await.is_err() {
                client = reconnect(&url).await;
            }
            placed.fetch_add(1, Ordering::Relaxed);
        }
    };
    let progress = async |quarters| {
        let is_reached = async || placed.load(Ordering::Relaxed) >= total * quarters / 4;
        until("orders are placed", is_reached).await;
    };
    let faults = async {
        progress(1).await;
        postgres.crash().await;
        progress(2).await;
        killed.child.kill().await.unwrap();
        progress(3).await;
        postgres.crash().await;
    };
    let run = async {
        tokio::join!(join_all((0..CLIENTS).map(place_all)), faults);
        let pending = "SELECT FROM dispatch.inbox UNION ALL SELECT FROM dispatch.deliveries WHERE state = 0 LIMIT 1";
        let client = reconnect(&url).await;
        until("nothing is pending", async || {
            client.query_opt(pending, &[]).await.unwrap().is_none()
        })
        .await;
    };
    timeout(HANG_TIMEOUT, run).await.unwrap();

    let mut arrived = vec![Vec::new(); CLIENTS as usize];
    for message in queues.messages("hooks.fifo").unwrap() {
        assert!(message.body.contains(TRACE), "{}", message.body);
        let message = Message::decode(message.body.as_bytes()).unwrap();
        let order: i32 = message.dedupe_key.unwrap().parse().unwrap();
        arrived[(order % CLIENTS) as usize].push(order);
    }
    for (number, arrived) in (0..).zip(arrived) {
        let committed: Vec<_> = orders_of(number).filter(is_committed).collect();
        assert_eq!(arrived, committed);
    }
}
