//! Posts signed hooks as GitHub does, and retries each until it is accepted.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Result;
use aws_lc_rs::hmac;
use reqwest::Client;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{SECRET, until};

const SENDERS_PER_TENANT: usize = 8;

pub(super) struct Senders {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    client: Client,
    /// The port changes with each restart.
    url: watch::Receiver<String>,
    accepted: AtomicUsize,
}

impl Senders {
    pub(super) fn new(client: Client, url: watch::Receiver<String>) -> Self {
        Self {
            shared: Arc::new(Shared {
                client,
                url,
                accepted: AtomicUsize::new(0),
            }),
            tasks: JoinSet::new(),
        }
    }

    pub(super) fn spawn(&mut self, tenant: &'static str, numbers: Range<usize>) {
        for first in 0..SENDERS_PER_TENANT {
            let shared = Arc::clone(&self.shared);
            let numbers = numbers.clone().skip(first).step_by(SENDERS_PER_TENANT);
            self.tasks.spawn(async move {
                for number in numbers {
                    shared.post(tenant, number).await;
                }
            });
        }
    }

    /// Waits until at least `count` hooks are accepted, and returns their number.
    pub(super) async fn wait_for(&self, count: usize) -> Result<usize> {
        let accepted = || self.shared.accepted.load(Ordering::Relaxed);
        until("hooks to be accepted", || async { Ok(accepted() >= count) }).await?;
        Ok(accepted())
    }
}

impl Shared {
    async fn post(&self, tenant: &str, number: usize) {
        let body = format!(r#"{{"action":"opened","owner":"{tenant}","number":{number}}}"#);
        let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
        let signature = format!("sha256={}", hex::encode(hmac::sign(&key, body.as_bytes())));

        loop {
            let url = self
                .url
                .borrow()
                .replace("{source}", &format!("{tenant}/github"));
            let request = self
                .client
                .post(url)
                .header("x-github-event", "issues")
                .header("x-github-delivery", format!("{tenant}-{number}"))
                .header("x-hub-signature-256", &signature)
                .body(body.clone());
            match request.send().await {
                Ok(response) if response.status().is_success() => break,
                _ => sleep(Duration::from_millis(50)).await,
            }
        }

        self.accepted.fetch_add(1, Ordering::Relaxed);
    }
}
