//! One piece of sending code for every broker. It moves a tenant through the named sinks of a TOML
//! file, and sends a redacted order to each.
//!
//! ```sh
//! cargo run --example portable -- sinks.toml fifo standard nats http fifo
//! ```
//!
//! The file has one table for each sink, with its `kind` and the plugin's options.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use async_trait::async_trait;
use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::{HostServices, Interceptor, Registry};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{DeliveryContext, Envelope, Outgoing, Receipt, Sender, Sink, SinkError};
use serde_json::{Map, Value, json};
use tokio::time::Instant;
use {sink_http as _, sink_nats as _, sink_sqs as _};

const DRAIN_TIME: Duration = Duration::from_secs(30);

/// Removes the card number from every order.
struct Redact;

#[async_trait]
impl Interceptor for Redact {
    async fn deliver(
        &self,
        inner: &dyn Sink,
        hook: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<Receipt, SinkError> {
        let mut order: Map<String, Value> = serde_json::from_slice(hook.body())
            .map_err(|_| SinkError::permanent("NotAnOrder", "expected a JSON object"))?;
        order.remove("card");

        let redacted = hook.clone().with_body(Value::from(order).to_string());
        inner.deliver(&redacted, ctx).await
    }
}

/// The same for every broker. One that keeps no order ignores the group, and the consumers of one
/// that does not deduplicate get the id in the idempotency key.
async fn send_order(sender: &Sender, number: usize) -> Result<Receipt, SinkError> {
    let message = Outgoing::json(&json!({"order": number, "card": "4111 1111 1111 1111"}))?
        .tenant("acme")
        .group("customer-7")
        .deduplication_id(format!("order-{number}"));
    sender.send(message).await
}

pub(crate) async fn run(config: &str, moves: &[String]) -> Result<()> {
    let (registry, services) = (Registry::linked()?, HostServices::new());
    let (redact, mut sinks) = (Arc::new(Redact), BTreeMap::new());
    for (name, table) in toml::from_str::<toml::Table>(config)? {
        let sink = NamedSink::from_table(name.as_str(), &table, &registry, &services);
        let sink = sink.with_context(|| format!("sink {name}"))?;
        sinks.insert(name, sink.intercept(Arc::clone(&redact)));
    }

    let table = RouteTable::new().with_source("shop", [], HeaderForwarding::Default);
    let routes = Arc::new(TenantRoutes::new(table));
    let sender = Sender::for_routes(Arc::clone(&routes), "shop");
    for (number, name) in moves.iter().enumerate() {
        let sink = sinks.get(name).with_context(|| format!("no sink {name}"))?;
        let swap = routes.swap_tenant(
            "acme",
            Some(vec![sink.clone()]),
            Instant::now() + DRAIN_TIME,
        );
        let rejected = swap.await.rejected;
        ensure!(rejected.is_empty(), "cannot swap: {rejected:?}");

        send_order(&sender, number).await?;
        println!("order {number} is stored at {name}");
    }

    routes.drain(Instant::now() + DRAIN_TIME).await;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let (path, moves) = arguments
        .split_first()
        .context("usage: portable FILE SINK...")?;
    let config = std::fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    run(&config, moves).await
}
