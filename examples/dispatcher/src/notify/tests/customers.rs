//! A node with API-managed tenants, and the pager that receives its notifications.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::advance;

use super::faulty::{FAULTS, Fault};
use super::node::{Node, Site};
use super::timing::notifications;
use crate::model::{QuarantineEntry, QuarantineLimits, QuarantinedRequest, Rejection};
use crate::reload::{IfDeleted, Live, Removal};

/// The notifier's interval, in seconds.
pub(super) const STEP: u64 = 5;

pub(super) struct Customers {
    pub(super) site: Site,
    pub(super) node: Node,
    pub(super) messages: Vec<Value>,
}

impl Customers {
    /// A hook is dead-lettered after it has failed for `retry_seconds`.
    pub(super) async fn start(level: &str, retry_seconds: u64) -> Self {
        let works = "kind = 'faulty', fault = 'Slow', from = 0, until = 0, is_total = true";
        let config = format!(
            "notify = {{ sinks = ['ops'], level = '{level}' }}
             dispatch.retry = {{ base_ms = 20000, max_ms = 20000, jitter = false, max_attempts = 10000, max_elapsed_ms = {retry_seconds}000 }}
             sources.shop.verify.type = 'none'
             sources.shop.sinks = ['main']
             sinks.main = {{ queue = '{{tenant_id}}', {works} }}
             sinks.ops = {{ queue = 'ops', {works} }}"
        );
        FAULTS.take();
        let site = Site::new(&config).await;
        Self {
            node: Node::serve(&site).await,
            site,
            messages: Vec::new(),
        }
    }

    pub(super) async fn restart(mut self) -> Self {
        self.node.stop().await;
        self.node = Node::serve(&self.site).await;
        self
    }

    pub(super) fn live(&self) -> &Live {
        &self.node.inspector.live
    }

    /// Creates a tenant with the sink `TENANT:out`, which is ordered if the name ends in 0 or 3.
    pub(super) async fn add(&self, tenant: &str) {
        let sink = json!({
            "name": "out", "kind": "faulty", "queue": format!("queue-of-{tenant}"),
            "fault": "Slow", "from": 0, "until": 0, "is_total": true,
            "ordered": tenant.ends_with(['0', '3']),
        });
        self.add_at(tenant, sink).await;
    }

    pub(super) async fn add_at(&self, tenant: &str, sink: Value) {
        let spec = serde_json::from_value(json!({"sinks": [sink]})).unwrap();
        self.live()
            .put_tenant(tenant, spec, IfDeleted::Reject)
            .await
            .unwrap();
    }

    /// Creates a tenant whose source `TENANT.billing` has accepted a hook.
    pub(super) async fn add_with_source(&mut self, tenant: &str) {
        self.add(tenant).await;
        let spec =
            serde_json::from_value(json!({"verify": {"type": "none"}, "sinks": ["main"]})).unwrap();
        self.live()
            .create_source(tenant, "billing", spec)
            .await
            .unwrap();
        self.node.accept(&format!("{tenant}.billing"), tenant).await;
        self.run(STEP).await;
    }

    pub(super) async fn delete(&self, tenant: &str) {
        self.complete(self.live().delete_tenant(tenant, Removal::DeadLetter))
            .await
            .unwrap();
    }

    /// Advances the clock for a request that polls.
    pub(super) async fn complete<T>(&self, request: impl Future<Output = T>) -> T {
        let tick = async {
            loop {
                self.node.work().await;
                advance(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            result = request => result,
            never = tick => never,
        }
    }

    /// Breaks the tenant's destination, and sends it hooks.
    pub(super) async fn fail(&self, tenant: &str, fault: Fault, hooks: usize) {
        FAULTS.with_borrow_mut(|all| all.insert(tenant.to_owned(), fault));
        for _ in 0..hooks {
            self.node.accept("shop", tenant).await;
        }
    }

    pub(super) fn reject(&self, source: &str, tenant: &str, reason: &'static str, status: u16) {
        for _ in 0..6 {
            let rejection = Rejection {
                source: source.to_owned(),
                tenant: tenant.to_owned(),
                reason,
                status,
                is_quarantined: false,
            };
            self.site.store.backend().record_rejection(rejection, None);
        }
    }

    pub(super) async fn quarantine(&self, tenant: &str, count: usize) {
        let services = &self.node.inspector.services;
        let limits = QuarantineLimits {
            max_bytes: 1 << 20,
            max_entries: 1_000,
            max_source_bytes: 1 << 20,
            max_source_entries: 1_000,
            is_shared: false,
            keep: Duration::from_secs(86_400),
        };
        for _ in 0..count {
            let entry = QuarantineEntry {
                id: services.new_envelope_id(),
                source_id: format!("{tenant}.billing"),
                tenant_id: Some(tenant.to_owned()),
                received_at: services.unix_ms() as i64,
                reason: "no_match".to_owned(),
                size: 2,
            };
            let request = QuarantinedRequest {
                entry,
                head: Vec::new(),
                body: "{}".into(),
            };
            self.site
                .store
                .backend()
                .quarantine(request, &limits)
                .await
                .unwrap();
        }
    }

    /// Returns the messages of this time.
    pub(super) async fn run(&mut self, seconds: u64) -> Vec<Value> {
        for _ in 0..seconds / STEP {
            self.site.store.backend().flush_activity().await.unwrap();
            advance(Duration::from_secs(STEP)).await;
            self.node.run(0).await;
        }
        let messages = notifications();
        self.messages.extend(messages.clone());
        messages
    }

    /// The messages of each open incident.
    pub(super) fn open(&self) -> Vec<Vec<&Value>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for message in &self.messages {
            let id = message["problem_id"].as_str();
            match is_resolution(message) {
                true => _ = all.remove(&id).expect("the incident is open"),
                false => all.entry(id).or_default().push(message),
            }
        }
        all.into_values().collect()
    }

    pub(super) fn log(&self) -> String {
        let line = |it: &Value| format!("{} {} {}", it["at"], it["problem_id"], it["text"]);
        Vec::from_iter(self.messages.iter().map(line)).join("\n")
    }
}

pub(super) fn repair(tenant: &str) {
    FAULTS.with_borrow_mut(|all| all.remove(tenant));
}

pub(super) fn is_resolution(message: &Value) -> bool {
    message["event_type"] == "problem.resolved"
}

pub(super) fn says(message: &Value, text: &str) -> bool {
    message["text"].as_str().unwrap().contains(text)
}
