//! Creates the temporary queues of one run, and deletes them.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde_json::json;
use sink_testkit::conformance::FixtureError;
use tokio::sync::{Mutex, OnceCell, RwLock};
use tokio::time::sleep;

use crate::service::{Client, Kind, Service};

const DELETE_ATTEMPTS: u64 = 4;
const CONCURRENT_DELETES: usize = 8;

pub(crate) struct Queues {
    pub(crate) service: Service,
    /// The name prefix of this run's queues.
    pub(crate) prefix: String,
    base_url: OnceCell<String>,
    names: Mutex<BTreeSet<String>>,
    /// Read-locked while a queue is created, so that none appears after the cleanup.
    is_closed: RwLock<bool>,
}

impl Queues {
    pub(crate) fn new(service: Service) -> Self {
        Self {
            service,
            prefix: format!("dispatch-test-{:016x}-", fastrand::u64(..)),
            base_url: OnceCell::new(),
            names: Mutex::default(),
            is_closed: RwLock::new(false),
        }
    }

    /// Returns the common prefix of queue URLs. Creates a queue to discover the account number.
    pub(crate) async fn base_url(&self, client: &Client) -> Result<String, FixtureError> {
        let probe = async || {
            let name = format!("{}probe", self.prefix);
            let url = self.create(client, &name).await?;
            Ok(url.trim_end_matches(&name).to_owned())
        };
        self.base_url.get_or_try_init(probe).await.cloned()
    }

    /// Creates a queue and returns its URL.
    pub(crate) async fn create(&self, client: &Client, name: &str) -> Result<String, FixtureError> {
        let mut request = json!({ "QueueName": name, "Attributes": {} });
        if name.ends_with(".fifo") {
            request["Attributes"]["FifoQueue"] = "true".into();
        }

        let creating = client.call("CreateQueue", request);
        let created = self.track(name, creating).await??;
        let url = created["QueueUrl"].as_str().map(str::to_owned);
        url.ok_or_else(|| FixtureError::new("CreateQueue returned no URL"))
    }

    /// Awaits the creation of a queue, and includes that queue in the cleanup.
    pub(crate) async fn track<T>(
        &self,
        name: &str,
        creating: impl Future<Output = T>,
    ) -> Result<T, FixtureError> {
        let is_closed = self.is_closed.read().await;
        if *is_closed {
            return Err(FixtureError::new("the run was interrupted"));
        }

        // Recorded first: the queue can exist even if the response is lost.
        self.names.lock().await.insert(name.to_owned());
        let created = creating.await;
        if self.service.kind == Kind::Aws {
            // AWS requires this delay before a new queue is used.
            sleep(Duration::from_secs(1)).await;
        }
        Ok(created)
    }

    /// Deletes the queues of this run, and no others.
    pub(crate) async fn delete_all(&self) -> Result<(), FixtureError> {
        *self.is_closed.write().await = true;
        let client = Client::new(&self.service)?;
        let mut remaining = self.names.lock().await;
        let mut last_error = String::new();
        for attempt in 0..DELETE_ATTEMPTS {
            sleep(Duration::from_secs(attempt)).await;
            let mut deletions = stream::iter(remaining.clone())
                .map(async |name| delete(&client, &name).await.map(|()| name))
                .buffer_unordered(CONCURRENT_DELETES);
            while let Some(result) = deletions.next().await {
                match result {
                    Ok(name) => {
                        remaining.remove(&name);
                    }
                    Err(error) => last_error = error.to_string(),
                }
            }
            if remaining.is_empty() {
                return Ok(());
            }
        }
        Err(FixtureError::new(format!(
            "could not delete {} queues named {}*: {last_error}",
            remaining.len(),
            self.prefix
        )))
    }
}

async fn delete(client: &Client, name: &str) -> Result<(), FixtureError> {
    let request = json!({ "QueueName": name });
    if let Some(found) = client.call_if_exists("GetQueueUrl", request).await? {
        let request = json!({ "QueueUrl": found["QueueUrl"] });
        client.call_if_exists("DeleteQueue", request).await?;
    }
    Ok(())
}
