//! Sends one message with exactly this body and these attributes:
//! `cargo run --example plain -- QUEUE_URL BODY [NAME=VALUE...]`.

use dispatch_api::{Outgoing, Sender};
use sink_sqs::SqsSink;

const USAGE: &str = "usage: plain QUEUE_URL BODY [NAME=VALUE...]";

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let url = arguments.next().ok_or(USAGE)?;
    let mut message = Outgoing::text(arguments.next().ok_or(USAGE)?);
    for attribute in arguments {
        let (name, value) = attribute.split_once('=').ok_or(USAGE)?;
        message = message.attribute(name, value);
    }

    let sender = Sender::new(SqsSink::for_queue(url)?.plain());
    sender.send(message).await?;
    Ok(())
}
