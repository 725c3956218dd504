//! Loops of the core `async-nats` client.

use std::sync::Arc;

use async_nats::{Client, Message};
use futures_util::StreamExt as _;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;

use super::case::Workload;
use super::job::{Job, Producer};
use crate::Failure;
use crate::headers::Headers;

/// The default limit of a `Sender` over the plugin.
const MAX_SENDS: usize = 128;
/// The default batch of the JetStream client, which requests more when half of it is left.
const PREFETCH: usize = 200;

struct Publisher {
    client: Client,
    subject: async_nats::Subject,
    headers: Headers,
    slots: Semaphore,
    workload: Workload,
}

#[derive(Deserialize)]
struct Response {
    error: Option<ApiError>,
}

#[derive(Deserialize)]
struct ApiError {
    description: String,
}

/// Fails if JetStream responded with an error.
pub(crate) fn check(response: &Message) -> Result<(), Failure> {
    let Response { error } = serde_json::from_slice(&response.payload)?;
    error.map_or(Ok(()), |error| Err(error.description.into()))
}

/// Calls the JetStream API.
pub(super) async fn api<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    request: String,
) -> Result<T, Failure> {
    let response = client
        .request(format!("$JS.API.{path}"), request.into())
        .await?;
    check(&response)?;
    Ok(serde_json::from_slice(&response.payload)?)
}

impl Producer for Publisher {
    async fn produce(&self, number: usize) -> Result<(), Failure> {
        let _slot = self.slots.acquire().await?;
        let request = self.client.request_with_headers(
            self.subject.clone(),
            self.headers.for_nats(""),
            self.workload.body(number),
        );
        check(&request.await?)
    }
}

pub(super) async fn send(job: &Arc<Job>) -> Result<(), Failure> {
    let publisher = Publisher {
        client: async_nats::connect(&job.addr).await?,
        subject: job.name.clone().into(),
        headers: Headers::without_tenant(),
        slots: Semaphore::new(MAX_SENDS),
        workload: job.workload,
    };
    job.send_all(publisher).await
}

pub(super) async fn consume(job: &Arc<Job>, prefetches: bool) -> Result<(), Failure> {
    let (name, workload) = (&job.name, job.workload);
    let client = async_nats::connect(&job.addr).await?;
    let config = json!({"durable_name": name, "ack_policy": "explicit", "max_ack_pending": 1_000});
    let request = json!({"stream_name": name, "config": config}).to_string();
    let path = format!("CONSUMER.DURABLE.CREATE.{name}.{name}");
    api::<Response>(&client, &path, request).await?;

    let pull = format!("$JS.API.CONSUMER.MSG.NEXT.{name}.{name}");
    let inbox = client.new_inbox();
    let mut messages = client.subscribe(inbox.clone()).await?;
    // As in a `Consumer`, a handler is free again while its acknowledgement is in flight.
    let slots = Arc::new(Semaphore::new(workload.tasks));
    let freed = Arc::new(Notify::new());
    let mut handlers = JoinSet::<Result<(), Failure>>::new();
    let (mut requested, mut remaining) = (0, workload.messages);
    while remaining > 0 {
        while let Some(handled) = handlers.try_join_next() {
            handled??;
        }
        let batch = match prefetches {
            false => slots.available_permits() - requested,
            true if requested <= PREFETCH / 2 => PREFETCH - requested,
            true => 0,
        };
        if batch > 0 {
            client
                .publish_with_reply(pull.clone(), inbox.clone(), batch.to_string().into())
                .await?;
            requested += batch;
        }
        tokio::select! {
            message = messages.next(), if slots.available_permits() > 0 => {
                let message = message.ok_or("the subscription ended")?;
                let (slot, freed) = (Arc::clone(&slots).try_acquire_owned()?, Arc::clone(&freed));
                let release = move || {
                    drop(slot);
                    freed.notify_one();
                };
                handlers.spawn(handle(Arc::clone(job), client.clone(), message, release));
                requested -= 1;
                remaining -= 1;
            }
            () = freed.notified() => {}
            Some(handled) = handlers.join_next() => handled??,
        }
    }
    handlers.join_all().await.into_iter().collect()
}

async fn handle(
    job: Arc<Job>,
    client: Client,
    message: Message,
    release: impl FnOnce(),
) -> Result<(), Failure> {
    let reply = message.reply.ok_or("the server rejected a pull")?;
    job.handle(&message.payload).await;
    release();
    client.request(reply, "+ACK".into()).await?;
    Ok(())
}
