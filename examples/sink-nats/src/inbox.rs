//! Matches replies to requests through one subscription per connection.
//!
//! `async_nats::Client::request` does not report when it has queued a message, which ordered
//! pipelining depends on. It also retains an entry for every request that never gets a reply.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_nats::{Client, Message, SubscribeError, Subscriber};
use futures_util::StreamExt as _;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The reply subscription of one connection.
pub(crate) struct Inbox {
    prefix: String,
    requests: Arc<Mutex<Requests>>,
    router: JoinHandle<()>,
}

#[derive(Default)]
struct Requests {
    by_reply_subject: HashMap<String, oneshot::Sender<Message>>,
    last_id: u64,
    is_closed: bool,
}

impl Requests {
    fn close(&mut self) {
        self.is_closed = true;
        self.by_reply_subject.clear();
    }
}

/// A reply that has not arrived yet. Dropping it unregisters the request.
pub(crate) struct Reply {
    pub(crate) subject: String,
    message: oneshot::Receiver<Message>,
    requests: Arc<Mutex<Requests>>,
}

impl Inbox {
    pub(crate) async fn open(client: &Client) -> Result<Self, SubscribeError> {
        let prefix = client.new_inbox();
        let replies = client.subscribe(format!("{prefix}.*")).await?;
        let requests = Arc::default();
        let router = tokio::spawn(route(replies, Arc::clone(&requests)));
        Ok(Self {
            prefix,
            requests,
            router,
        })
    }

    /// Ends the requests in flight, and accepts no more.
    pub(crate) fn close(&self) {
        lock(&self.requests).close();
    }

    /// Registers a request. Returns `None` if the connection has ended.
    pub(crate) fn register(&self) -> Option<Reply> {
        let mut requests = lock(&self.requests);
        if requests.is_closed {
            return None;
        }
        requests.last_id += 1;
        let subject = format!("{}.{}", self.prefix, requests.last_id);
        let (sender, message) = oneshot::channel();
        requests.by_reply_subject.insert(subject.clone(), sender);
        Some(Reply {
            subject,
            message,
            requests: Arc::clone(&self.requests),
        })
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        // Stop the router task, because its subscription would keep the connection open.
        self.router.abort();
    }
}

impl Reply {
    /// Waits for the reply. Returns `None` if the connection ends first.
    pub(crate) async fn receive(mut self) -> Option<Message> {
        (&mut self.message).await.ok()
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        lock(&self.requests).by_reply_subject.remove(&self.subject);
    }
}

async fn route(mut replies: Subscriber, requests: Arc<Mutex<Requests>>) {
    while let Some(reply) = replies.next().await {
        let sender = lock(&requests)
            .by_reply_subject
            .remove(reply.subject.as_str());
        if let Some(sender) = sender {
            // The request may have just been cancelled.
            let _ = sender.send(reply);
        }
    }
    lock(&requests).close();
}

fn lock(requests: &Mutex<Requests>) -> MutexGuard<'_, Requests> {
    requests.lock().unwrap_or_else(PoisonError::into_inner)
}
