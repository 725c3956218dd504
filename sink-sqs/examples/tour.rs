//! A tour of the SQS plugin: `cargo run --example tour`.
//!
//! It sends orders for three tenants to an unreliable SQS server in this process, moves one tenant
//! to its own queue meanwhile, and consumes every queue. It fails if an order is missing.

use std::collections::BTreeSet;
use std::error::Error;
use std::future::pending;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use dispatch_api::consume::{Consumer, ConsumerSettings, Received};
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{Outgoing, Sender};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use sink_sqs::{QueueOptions, SqsQueue};
use sink_testkit::sqs::{Answer, ErrorCode, Fault, Hold, Operation, SqsServer};
use tokio::time::Instant;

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
    println!("Sending {ORDERS} orders for each tenant, and moving acme to the premium queue.\n");
    let sqs = unreliable_sqs().await?;
    // The test server's settings replace your own AWS variables.
    let services = HostServices::new().with_environment(|name| match name {
        "AWS_REGION" => Some("us-east-1".to_owned()),
        "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" => Some("test".to_owned()),
        _ => None,
    });

    // Build the sinks by name. The registry has the kind "sqs" because this program links sink-sqs.
    let config: toml::Table = CONFIG.replace("$SQS", &sqs.endpoint()).parse()?;
    let registry = Registry::linked()?;
    let sink = |name: &str| NamedSink::from_table(name, &config[name], &registry, &services);
    let table = RouteTable::new().with_source("shop", [sink("shared")?], Default::default());
    let routes = Arc::new(TenantRoutes::new(table));

    // Send for all tenants at once. The sender fills batches, and retries the requests that fail.
    let sender = Sender::for_routes(Arc::clone(&routes), "shop");
    let sending = try_join_all(TENANTS.map(|tenant| send(&sender, tenant)));

    // Swap acme's sink when half of the requests have been sent.
    let halfway = Hold::new();
    sqs.fault(
        Operation::SendMessageBatch,
        Fault::wait_after_storing(halfway.gate()).after(150),
    );
    let swapping = async {
        halfway.arrived().await;
        halfway.release();
        let deadline = Instant::now() + Duration::from_secs(30);
        Ok(routes
            .swap_tenant("acme", Some(vec![sink("premium")?]), deadline)
            .await)
    };
    tokio::try_join!(sending, swapping)?;

    let [shared, premium] = QUEUES.map(|name| consume(sqs.queue_url(name), &services));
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
async fn send(sender: &Sender, tenant: &str) -> Result<()> {
    let sends = stream::iter(0..ORDERS).map(async |number| {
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
async fn consume(url: String, services: &HostServices) -> Result<Vec<Order>> {
    let queue = SqsQueue::for_queue_with(url, QueueOptions::default(), services)?;
    let (arrivals, arrived) = mpsc::channel();
    let handler = async move |received: Received| Ok(arrivals.send(received.json::<Order>()?)?);

    let mut settings = ConsumerSettings::default();
    settings.until_empty = true;
    let consumer = Consumer::new(settings).concurrency(50);
    consumer.run_until(queue, handler, pending::<()>()).await?;
    Ok(arrived.try_iter().collect())
}

fn report(sqs: &SqsServer, shared: &[Order], premium: &[Order]) -> Result<()> {
    println!("tenant    sent  in shared  in premium  missing");
    let mut is_complete = true;
    for tenant in TENANTS {
        let [shared, premium] = [shared, premium].map(|orders| {
            let own = orders.iter().filter(|order| order.tenant == tenant);
            BTreeSet::from_iter(own.map(|order| order.number))
        });
        let missing = ORDERS - shared.union(&premium).count();
        let (shared, premium) = (shared.len(), premium.len());
        println!("{tenant:8}{ORDERS:6}{shared:11}{premium:12}{missing:9}");
        is_complete &= missing == 0;
    }

    println!("\noperation           requests  failed");
    for operation in [
        Operation::SendMessageBatch,
        Operation::ReceiveMessage,
        Operation::DeleteMessageBatch,
    ] {
        let requests = sqs.requests_of(operation);
        let failed = requests.iter().filter(|it| it.status != Some(200)).count();
        println!("{:20}{:8}{failed:8}", operation.name(), requests.len());
    }

    match is_complete {
        true => Ok(()),
        false => Err("an order is missing".into()),
    }
}
