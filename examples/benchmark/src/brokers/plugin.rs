//! The plugins, built by name with their defaults.

use std::sync::Arc;

use dispatch_api::consume::{Consumer, Received, SourceRegistry};
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::{Outgoing, Sender};
use serde_json::json;
#[cfg(feature = "kafka")]
use sink_kafka as _;
use sink_nats as _;

use super::case::Broker;
use super::job::{Job, Producer, body, key};
use crate::Failure;

struct Plugin {
    sender: Sender,
    has_keys: bool,
}

impl Producer for Plugin {
    async fn produce(&self, number: usize) -> Result<(), Failure> {
        let mut message = Outgoing::bytes(body(number));
        if self.has_keys {
            message = message.group(key(number));
        }
        self.sender.send(message).await?;
        Ok(())
    }
}

pub(super) async fn send(job: &Arc<Job>) -> Result<(), Failure> {
    let (addrs, name) = (Vec::from_iter(job.addr.split(',')), &job.name);
    let (kind, options) = match job.workload.broker {
        Broker::Nats => (
            "nats",
            json!({"servers": addrs, "subject": name, "format": "raw"}),
        ),
        #[cfg(feature = "kafka")]
        Broker::Kafka => (
            "kafka",
            json!({"brokers": addrs, "topic": name, "format": "raw"}),
        ),
    };
    let built = Registry::linked()?.build(kind, &options, &HostServices::new())?;
    let plugin = Plugin {
        sender: Sender::from(built.sink),
        has_keys: job.workload.has_keys(),
    };
    job.send_all(plugin).await
}

pub(super) async fn consume(job: &Arc<Job>) -> Result<(), Failure> {
    let (addrs, name) = (Vec::from_iter(job.addr.split(',')), &job.name);
    let (kind, options) = match job.workload.broker {
        Broker::Nats => (
            "nats",
            json!({"servers": addrs, "stream": name, "durable": name}),
        ),
        #[cfg(feature = "kafka")]
        Broker::Kafka => (
            "kafka",
            json!({"brokers": addrs, "topic": name, "group": name}),
        ),
    };
    let source = SourceRegistry::linked()?.build(kind, &options, &HostServices::new())?;
    let shared = Arc::clone(job);
    let handler = move |received: Received| async move {
        shared.handle(received.body()).await;
        Ok(())
    };
    Consumer::default()
        .concurrency(job.workload.tasks)
        .run_until(source, handler, job.done.notified())
        .await?;
    Ok(())
}
