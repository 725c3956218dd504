//! The plugins, built by name with their defaults.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::{Consumer, Received, SourceRegistry};
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::{Outgoing, Sender};
use serde_json::json;
#[cfg(feature = "kafka")]
use sink_kafka as _;
use sink_nats as _;

use super::case::{Broker, Workload};
use super::job::{Job, Producer};
use crate::Failure;

struct Plugin {
    sender: Sender,
    workload: Workload,
}

impl Producer for Plugin {
    async fn produce(&self, number: usize) -> Result<(), Failure> {
        let mut message = Outgoing::bytes(self.workload.body(number));
        if let Some(key) = self.workload.key(number) {
            message = message.group(key);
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
        workload: job.workload,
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
            // The shorter wait affects only the shutdown.
            json!({"brokers": addrs, "topic": name, "group": name, "wait_ms": 1_000, "retry_without_limit": true}),
        ),
    };
    let source = SourceRegistry::linked()?.build(kind, &options, &HostServices::new())?;
    let shared = Arc::clone(job);
    if job.workload.is_batched {
        let handler = move |all: Vec<Received>| async move {
            let bodies = Vec::from_iter(all.iter().map(|it| &**it.body()));
            shared.handle_all(&bodies).await;
            Ok(())
        };
        let (max, wait) = (job.workload.tasks, Duration::from_secs(1));
        Consumer::default()
            .many_per_key()
            .run_batches_until(source, max, wait, handler, job.done.notified())
            .await?;
        return Ok(());
    }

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
