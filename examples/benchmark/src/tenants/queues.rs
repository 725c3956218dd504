//! A mock queue for each tenant's consumer. A send to it ends when the consumer deletes a message.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use hyper::{Request, Response};
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::sync::{Semaphore, oneshot};

use super::load::Producer;
use super::plan::{Plan, delay, tenant_of};
use crate::Failure;
use crate::consume::stored::Stored;
use crate::listener::Handler;
use crate::server::{QUEUE_ATTRIBUTES, batch_changed, operation, response};

const EMPTY: Bytes = Bytes::from_static(b"{}");

pub(super) struct Queues {
    /// By tenant.
    queues: Vec<Queue>,
    stored: Stored,
    round_trip: Duration,
}

struct Queue {
    /// A permit for each message that has not been received.
    visible: Semaphore,
    /// The sends whose messages have not been deleted, oldest first.
    sends: Mutex<VecDeque<oneshot::Sender<()>>>,
}

/// The fields of all operations that the mock reads.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Input {
    queue_url: String,
    max_number_of_messages: Option<usize>,
    #[serde(default)]
    wait_time_seconds: u64,
    #[serde(default)]
    entries: Vec<IgnoredAny>,
}

impl Queues {
    pub(super) fn new(plan: Plan) -> Arc<Self> {
        let queue = |_| Queue {
            visible: Semaphore::new(0),
            sends: Mutex::default(),
        };
        Arc::new(Self {
            queues: (0..plan.tenants).map(queue).collect(),
            stored: Stored::new(false),
            round_trip: plan.round_trip(),
        })
    }

    async fn respond(&self, request: &Request<Bytes>) -> Option<Bytes> {
        let input: Input = serde_json::from_slice(request.body()).ok()?;
        let queue = self.queues.get(tenant_of(&input.queue_url)?)?;

        match operation(request) {
            "ReceiveMessage" => match queue.receive(&input).await {
                0 => Some(EMPTY),
                count => self.stored.response(count),
            },
            "DeleteMessage" => {
                queue.delete(1);
                Some(EMPTY)
            }
            "DeleteMessageBatch" => {
                queue.delete(input.entries.len());
                batch_changed(request.body())
            }
            "ChangeMessageVisibility" => Some(EMPTY),
            "ChangeMessageVisibilityBatch" => batch_changed(request.body()),
            "GetQueueAttributes" => Some(Bytes::from_static(QUEUE_ATTRIBUTES)),
            _ => None,
        }
    }
}

impl Queue {
    /// Polls for messages, and returns their number.
    async fn receive(&self, input: &Input) -> usize {
        let wait = Duration::from_secs(input.wait_time_seconds);
        let Ok(Ok(first)) = tokio::time::timeout(wait, self.visible.acquire()).await else {
            return 0;
        };

        first.forget();
        let more = input.max_number_of_messages.unwrap_or(1).saturating_sub(1);
        1 + self.visible.forget_permits(more)
    }

    fn delete(&self, count: usize) {
        let mut sends = self.sends();
        let count = count.min(sends.len());
        for send in sends.drain(..count) {
            // Its caller may have timed out.
            let _ = send.send(());
        }
    }

    fn sends(&self) -> MutexGuard<'_, VecDeque<oneshot::Sender<()>>> {
        self.sends.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Handler for Arc<Queues> {
    async fn handle(&self, request: Request<Bytes>) -> Response<Bytes> {
        delay(self.round_trip).await;
        response(self.respond(&request).await)
    }
}

impl Producer for Arc<Queues> {
    async fn send(&self, tenant: usize) -> Result<(), Failure> {
        let queue = &self.queues[tenant];
        let (send, deleted) = oneshot::channel();
        queue.sends().push_back(send);
        queue.visible.add_permits(1);
        Ok(deleted.await?)
    }
}
