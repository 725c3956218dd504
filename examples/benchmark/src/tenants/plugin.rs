//! The README's programs, with a sink or a consumer for each tenant.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dispatch_api::consume::{Consumer, Received};
use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{Outgoing, Sender};
use serde_json::{Value, json};
use sink_http as _;
use sink_sqs::{QueueOptions, SqsQueue};
use tokio::task::JoinSet;

use super::case::Case;
use super::load::Producer;
use super::plan::{Plan, SOURCE, body, tenant_id};
use super::{http, sqs};
use crate::Failure;
use crate::client::{KEY_ID, REGION, SECRET};

pub(super) struct Sinks {
    sender: Sender,
    /// The errors of the tenants whose sinks could not be built.
    unbuilt: HashMap<usize, String>,
    body: String,
}

impl Sinks {
    pub(super) fn new(case: Case, addr: &str, plan: Plan) -> Result<Self, Failure> {
        let (registry, services) = (Registry::linked()?, HostServices::new());
        let sink = |name: &str, id: &str| {
            let mut options = options(case, addr, id);
            if let Some(concurrency) = plan.settings.concurrency {
                options["concurrency"] = json!(concurrency);
            }
            NamedSink::from_table(name, &options, &registry, &services)
        };

        let mut table = RouteTable::new();
        let mut unbuilt = HashMap::new();
        let template = match case {
            #[cfg(feature = "kafka")]
            Case::KafkaTemplate => Some(sink("template", "{tenant_id}")?),
            _ => None::<NamedSink>,
        };
        if template.is_none() {
            for tenant in 0..plan.tenants {
                let id = tenant_id(tenant);
                match sink(&id, &id) {
                    Ok(sink) => table = table.with_tenant(id, [sink]),
                    Err(error) => drop(unbuilt.insert(tenant, error.to_string())),
                }
            }
        }

        let table = table.with_source(SOURCE, template, HeaderForwarding::Default);
        Ok(Self {
            // A send then reports its last error when the trial stops waiting for it.
            sender: Sender::for_routes(TenantRoutes::new(table), SOURCE).timeout(plan.limit()),
            unbuilt,
            body: body(),
        })
    }
}

impl Producer for Sinks {
    async fn send(&self, tenant: usize) -> Result<(), Failure> {
        if let Some(error) = self.unbuilt.get(&tenant) {
            return Err(error.as_str().into());
        }

        let message = Outgoing::text(self.body.as_str()).tenant(tenant_id(tenant));
        self.sender.send(message).await?;
        Ok(())
    }
}

/// Returns the table of a tenant's sink, which has no tuning keys.
fn options(case: Case, addr: &str, id: &str) -> Value {
    match case {
        Case::Sqs | Case::SqsConsumers => json!({
            "kind": "sqs",
            "queue_url": sqs::queue_url(addr, id),
            "region": REGION,
            "access_key_id": KEY_ID,
            "secret_access_key": SECRET,
        }),
        Case::Http => json!({"kind": "http", "url": http::url(addr, id), "allow_private": true}),
        #[cfg(feature = "nats")]
        Case::Nats | Case::NatsUsers => json!({
            "kind": "nats",
            "servers": [addr],
            "subject": super::nats::subject(id),
            "user": if case == Case::Nats { tenant_id(0) } else { id.to_owned() },
            "password": crate::brokers::nats_server::PASSWORD,
        }),
        #[cfg(feature = "kafka")]
        Case::Kafka | Case::KafkaTemplate => {
            json!({"kind": "kafka", "brokers": Vec::from_iter(addr.split(',')), "topic": id})
        }
    }
}

/// Runs a consumer for each tenant's queue.
pub(super) async fn consume(
    addr: &str,
    plan: Plan,
    handled: &Arc<AtomicUsize>,
) -> Result<(), Failure> {
    let options = QueueOptions {
        access_key_id: Some(KEY_ID.to_owned()),
        secret_access_key: Some(SECRET.to_owned()),
        ..QueueOptions::new(sqs::queue_url(addr, &tenant_id(0)), REGION)
    };
    let first = SqsQueue::new(options, &HostServices::new())?;

    let mut consumers = JoinSet::new();
    for tenant in 0..plan.tenants {
        let handled = Arc::clone(handled);
        let handler = move |_: Received| async move {
            handled.fetch_add(1, Ordering::Relaxed);
            Ok(())
        };
        let consumer = match plan.settings.handlers {
            Some(handlers) => Consumer::default().concurrency(handlers.get()),
            None => Consumer::default(),
        };
        let queue = first.sibling(tenant_id(tenant))?;
        consumers.spawn(consumer.run_until(queue, handler, pending::<()>()));
    }

    // The others keep running, so that the trial can count them. One error shows the cause.
    if let Some(Ok(Err(error))) = consumers.join_next().await {
        eprintln!("a consumer failed: {error}");
    }
    pending().await
}
