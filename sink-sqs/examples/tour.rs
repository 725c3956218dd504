//! A tour of the SQS plugin: `cargo run --example tour`.
//!
//! It sends orders for three tenants to an unreliable SQS server in this process, moves one tenant
//! to its own queue meanwhile, and consumes every queue. It fails if an order is missing, or if
//! the tenant has not used both queues.

use std::collections::BTreeSet;
use std::error::Error;
use std::ops::Range;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use dispatch_api::consume::{Consumer, Received};
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{Outgoing, Sender};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use sink_sqs::{QueueOptions, SqsQueue};
use sink_testkit::sqs::{Answer, ErrorCode, Fault, Operation, SqsServer};
use tokio::time::{Instant, sleep};

const CONFIG: &str = r#"
    shared = { kind = "sqs", queue_url = "$SQS/000000000000/shared", format = "raw" }
    premium = { kind = "sqs", queue_url = "$SQS/000000000000/premium", format = "raw" }
"#;
const QUEUES: [&str; 2] = ["shared", "premium"];
const TENANTS: [&str; 3] = ["acme", "globex", "initech"];
const ORDERS: usize = 1_000;

#[derive(Serialize, Deserialize)]
struct Order {
    tenant: String,
    number: usize,
}

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[tokio::main]
async fn main() -> Result<()> {
    println!("1. Starting an SQS server that will fail nine requests.");
    let sqs = unreliable_sqs().await?;
    // The test server's settings replace your own AWS variables.
    let services = HostServices::new().with_environment(|name| match name {
        "AWS_REGION" => Some("us-east-1".to_owned()),
        "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" => Some("test".to_owned()),
        _ => None,
    });

    println!("2. Building the sinks by name from the configuration.");
    // The registry has the kind "sqs" because this program links sink-sqs.
    let config: toml::Table = CONFIG.replace("$SQS", &sqs.endpoint()).parse()?;
    let registry = Registry::linked()?;
    let sink = |name: &str| NamedSink::from_table(name, &config[name], &registry, &services);
    let table = RouteTable::new().with_source("shop", [sink("shared")?], Default::default());
    let routes = Arc::new(TenantRoutes::new(table));

    println!("3. Sending {ORDERS} orders for each of three tenants.");
    // The sender fills batches, and retries the requests that fail.
    let sender = Sender::for_routes(Arc::clone(&routes), "shop");
    let swap = async {
        println!("4. Moving acme to the premium queue while its orders are in flight.");
        let deadline = Instant::now() + Duration::from_secs(30);
        let sinks = vec![sink("premium")?];
        Ok(routes.swap_tenant("acme", Some(sinks), deadline).await)
    };
    let acme = async {
        send(&sender, "acme", 0..400).await?;
        tokio::try_join!(send(&sender, "acme", 400..600), swap)?;
        send(&sender, "acme", 600..ORDERS).await
    };
    let [globex, initech] = ["globex", "initech"].map(|tenant| send(&sender, tenant, 0..ORDERS));
    tokio::try_join!(acme, globex, initech)?;

    println!("5. Consuming both queues.\n");
    let [shared, premium] = QUEUES.map(|name| consume(&sqs, name, &services));
    let (shared, premium) = tokio::try_join!(shared, premium)?;
    report(&sqs, &shared, &premium)
}

async fn unreliable_sqs() -> Result<SqsServer> {
    let sqs = SqsServer::start().await?;
    for name in QUEUES {
        sqs.create_queue(name, []).await?;
    }

    let error = |code| Fault::answer(Answer::error(code));
    for fault in [
        error(ErrorCode::InternalFailure).after(20),
        error(ErrorCode::RequestThrottled).after(60),
        Fault::reset().after(100),
    ] {
        sqs.fault(Operation::SendMessageBatch, fault.times(3));
    }
    Ok(sqs)
}

/// Sends a tenant's orders, 100 at a time. `Ok` means that SQS has stored them all.
async fn send(sender: &Sender, tenant: &str, numbers: Range<usize>) -> Result<()> {
    let sends = stream::iter(numbers).map(async |number| {
        let order = Order {
            tenant: tenant.to_owned(),
            number,
        };
        sender.send(Outgoing::json(&order)?.tenant(tenant)).await?;
        Ok(())
    });
    sends.buffer_unordered(100).try_collect().await
}

/// Consumes a queue until it is empty. `Ok` from the handler deletes a message.
async fn consume(sqs: &SqsServer, name: &str, services: &HostServices) -> Result<Vec<Order>> {
    // A stop waits for the open polls, which last for 20 seconds by default.
    let options = QueueOptions {
        wait_ms: Some(1_000),
        ..QueueOptions::default()
    };
    let queue = SqsQueue::for_queue_with(sqs.queue_url(name), options, services)?;
    let (arrivals, arrived) = mpsc::channel();
    let handler = async move |received: Received| Ok(arrivals.send(received.json::<Order>()?)?);

    let emptied = async {
        while sqs.messages(name).is_ok_and(|left| !left.is_empty()) {
            sleep(Duration::from_millis(100)).await;
        }
    };
    let consumer = Consumer::default();
    consumer.run_until(queue, handler, emptied).await?;
    Ok(arrived.try_iter().collect())
}

fn report(sqs: &SqsServer, shared: &[Order], premium: &[Order]) -> Result<()> {
    println!("tenant    sent  received  from");
    for tenant in TENANTS {
        let (mut numbers, mut queues) = (BTreeSet::new(), Vec::new());
        for (queue, orders) in QUEUES.into_iter().zip([shared, premium]) {
            let own = Vec::from_iter(orders.iter().filter(|order| order.tenant == tenant));
            numbers.extend(own.iter().map(|order| order.number));
            queues.extend(own.first().map(|_| queue));
        }

        let (received, from) = (numbers.len(), queues.join(" and "));
        println!("{tenant:8}{ORDERS:6}{received:10}  {from}");
        if received != ORDERS {
            return Err(format!("an order of {tenant} is missing").into());
        }
        if tenant == "acme" && queues != QUEUES {
            return Err("acme has not used both queues".into());
        }
    }

    let requests = sqs.requests_of(Operation::SendMessageBatch);
    let failed = requests.iter().filter(|it| it.status != Some(200)).count();
    println!("\n{failed} requests failed, and their orders were sent again.");
    Ok(())
}
