//! Prints the orders of a queue until Ctrl-C: `cargo run --example consume -- QUEUE_URL`.
//!
//! This crate's README shows how to start a local queue.

use sink_sqs::{Consumer, Received, SqsQueue};
use tokio::signal::ctrl_c;

#[derive(serde::Deserialize)]
struct Order {
    id: u32,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // The consumer logs the handler's errors, and what a shutdown waits for.
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .init();
    let url = std::env::args().nth(1).ok_or("usage: consume QUEUE_URL")?;
    let queue = SqsQueue::for_queue(url)?;

    // `Ok` deletes the message. After an error, it is delivered again.
    let handler = async |received: Received| {
        let order: Order = received.json()?;
        let kind = received
            .attribute("kind")
            .ok_or("the message has no kind")?;
        println!("{kind} {}", order.id);
        Ok(())
    };
    let consumer = Consumer::default().concurrency(100);
    let report = consumer.run_until(queue, handler, ctrl_c()).await?;
    println!("handled {} messages", report.acked);
    Ok(())
}
