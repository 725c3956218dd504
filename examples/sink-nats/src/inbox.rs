//! Matches replies to requests through one subscription per connection.
//!
//! `async_nats::Client::request` does not report when it has queued a message, which ordered
//! pipelining depends on. It also retains an entry for every request that never gets a reply.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_nats::{Client, StatusCode, Subject, SubscribeError, Subscriber};
use bytes::Bytes;
use futures_util::StreamExt as _;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The length of the largest request id.
const MAX_DIGITS: usize = 20;

/// The reply subscription of one connection.
pub(crate) struct Inbox {
    prefix: String,
    requests: Arc<Mutex<Requests>>,
    router: JoinHandle<()>,
}

#[derive(Default)]
struct Requests {
    by_id: BTreeMap<u64, oneshot::Sender<Response>>,
    last_id: u64,
    is_closed: bool,
}

impl Requests {
    fn close(&mut self) {
        self.is_closed = true;
        self.by_id.clear();
    }
}

pub(crate) enum Response {
    Payload(Bytes),
    /// The request's subject has no subscriber.
    NoResponders,
}

/// A reply that has not arrived yet. Dropping it unregisters the request.
pub(crate) struct Reply<'a> {
    id: u64,
    response: oneshot::Receiver<Response>,
    requests: &'a Mutex<Requests>,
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
    pub(crate) fn register(&self) -> Option<Reply<'_>> {
        let mut requests = lock(&self.requests);
        if requests.is_closed {
            return None;
        }
        requests.last_id += 1;
        let id = requests.last_id;
        let (sender, response) = oneshot::channel();
        requests.by_id.insert(id, sender);
        Some(Reply {
            id,
            response,
            requests: &self.requests,
        })
    }

    pub(crate) fn subject_of(&self, reply: &Reply<'_>) -> Subject {
        let mut subject = String::with_capacity(self.prefix.len() + ".".len() + MAX_DIGITS);
        let _ = write!(subject, "{}.{}", self.prefix, reply.id);
        subject.into()
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        // Stop the router task, because its subscription would keep the connection open.
        self.router.abort();
    }
}

impl Reply<'_> {
    /// Waits for the reply. Returns `None` if the connection ends first.
    pub(crate) async fn receive(mut self) -> Option<Response> {
        (&mut self.response).await.ok()
    }
}

impl Drop for Reply<'_> {
    fn drop(&mut self) {
        lock(self.requests).by_id.remove(&self.id);
    }
}

async fn route(mut replies: Subscriber, requests: Arc<Mutex<Requests>>) {
    while let Some(reply) = replies.next().await {
        let id = reply
            .subject
            .rsplit('.')
            .next()
            .and_then(|id| id.parse().ok());
        let sender = id.and_then(|id: u64| lock(&requests).by_id.remove(&id));
        if let Some(sender) = sender {
            // The request may have just been cancelled.
            let _ = sender.send(match reply.status {
                Some(StatusCode::NO_RESPONDERS) => Response::NoResponders,
                _ => Response::Payload(reply.payload),
            });
        }
    }
    lock(&requests).close();
}

fn lock(requests: &Mutex<Requests>) -> MutexGuard<'_, Requests> {
    requests.lock().unwrap_or_else(PoisonError::into_inner)
}
