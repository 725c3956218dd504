//! Sends orders to a standard queue: `cargo run --example send -- QUEUE_URL`.
//!
//! This crate's README shows how to start a local queue.

use std::time::Duration;

use futures_util::future::try_join_all;
use sink_sqs::{Outgoing, SqsQueue};

#[derive(serde::Serialize)]
struct Order {
    id: u32,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // The sender logs the errors that it retries.
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .init();
    let url = std::env::args().nth(1).ok_or("usage: send QUEUE_URL")?;
    let orders = SqsQueue::for_queue(url)?;

    // Concurrent sends share requests.
    let send = async |id| {
        let message = Outgoing::json(&Order { id })?.attribute("kind", "order");
        orders.send(message).await
    };
    let receipts = try_join_all((1..=20).map(send)).await?;
    println!("sent {} orders", receipts.len());

    let reminder = Outgoing::json(&Order { id: 1 })?.attribute("kind", "reminder");
    orders.send(reminder.delay(Duration::from_secs(3))).await?;
    println!("sent a reminder that arrives in 3 seconds");
    Ok(())
}
