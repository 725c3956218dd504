//! aws-sdk-sqs with its defaults. It is given the same messages, and checks no digest.

use aws_sdk_sqs::config::{BehaviorVersion, Credentials, Region};
use aws_sdk_sqs::types::builders::SendMessageBatchRequestEntryBuilder as Entry;
use aws_sdk_sqs::types::{MessageAttributeValue, SendMessageBatchRequestEntry};
use aws_sdk_sqs::{Client, Config};
use dispatch_api::message::Message;
use dispatch_api::{DeliveryContext, Envelope};

use super::{IN_FLIGHT, Job, KEY_ID, REGION, SECRET, workers};
use crate::Failure;
use crate::workload::{context, message, per_request};

pub(crate) const MAX_BATCH: usize = 10;

pub(crate) fn config(endpoint: &str) -> Config {
    Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .region(Region::new(REGION))
        .endpoint_url(endpoint)
        .credentials_provider(Credentials::new(KEY_ID, SECRET, None, None, "benchmark"))
        .build()
}

fn attributes(
    message: &Message<'_>,
) -> impl Iterator<Item = Result<(&'static str, MessageAttributeValue), Failure>> {
    message
        .attributes()
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| {
            let value = MessageAttributeValue::builder()
                .data_type("String")
                .string_value(value)
                .build()?;
            Ok((name, value))
        })
}

/// The hook in the message format, with its attributes.
pub(super) fn as_message(hook: &Envelope, ctx: &DeliveryContext) -> Result<Entry, Failure> {
    let message = message(hook, ctx);
    let mut entry = SendMessageBatchRequestEntry::builder().message_body(message.encode());
    for attribute in attributes(&message) {
        let (name, value) = attribute?;
        entry = entry.message_attributes(name, value);
    }
    Ok(entry)
}

/// The hook's body, with only the application's attribute.
pub(crate) fn as_payload(hook: &Envelope, _: &DeliveryContext) -> Result<Entry, Failure> {
    Ok(SendMessageBatchRequestEntry::builder()
        .message_body(str::from_utf8(hook.body())?)
        .message_attributes("kind", kind()?))
}

fn kind() -> Result<MessageAttributeValue, Failure> {
    let value = MessageAttributeValue::builder().data_type("String");
    Ok(value.string_value("order").build()?)
}

/// Sends the hook's body in a request of its own.
pub(crate) async fn send_payload(
    client: &Client,
    queue_url: &str,
    hook: &Envelope,
) -> Result<(), Failure> {
    let request = client.send_message().queue_url(queue_url);
    let request = request.message_body(str::from_utf8(hook.body())?);
    request.message_attributes("kind", kind()?).send().await?;
    Ok(())
}

/// Sends the hooks in one request.
pub(crate) async fn send_batch(
    client: &Client,
    queue_url: &str,
    hooks: &[Envelope],
    mut as_entry: impl FnMut(&Envelope, &DeliveryContext) -> Result<Entry, Failure>,
) -> Result<(), Failure> {
    let ctx = context();
    let mut request = client.send_message_batch().queue_url(queue_url);
    for (index, hook) in hooks.iter().enumerate() {
        let entry = as_entry(hook, &ctx)?.id(index.to_string());
        request = request.entries(entry.build()?);
    }

    match request.send().await?.successful().len() == hooks.len() {
        true => Ok(()),
        false => Err("not every entry is stored".into()),
    }
}

pub(super) async fn batched(
    job: Job,
    as_entry: fn(&Envelope, &DeliveryContext) -> Result<Entry, Failure>,
) -> Result<(), Failure> {
    let client = Client::from_conf(config(&job.endpoint()));
    let per_request = per_request(job.size);
    workers(IN_FLIGHT, || {
        let (job, client) = (job.clone(), client.clone());
        async move {
            let queue_url = job.queue_url();
            loop {
                let hooks = job.workload.take_some(per_request);
                if hooks.is_empty() {
                    return Ok(());
                }
                send_batch(&client, &queue_url, hooks, as_entry).await?;
                job.meter.answered(hooks.len());
            }
        }
    })
    .await
}

pub(super) async fn single(job: Job) -> Result<(), Failure> {
    let client = Client::from_conf(config(&job.endpoint()));
    workers(IN_FLIGHT, || {
        let (job, client) = (job.clone(), client.clone());
        async move {
            let ctx = context();
            let queue_url = job.queue_url();
            while let Some(hook) = job.workload.take() {
                let message = message(hook, &ctx);
                let mut request = client
                    .send_message()
                    .queue_url(&queue_url)
                    .message_body(message.encode());
                for attribute in attributes(&message) {
                    let (name, value) = attribute?;
                    request = request.message_attributes(name, value);
                }
                request.send().await?;
                job.meter.answered(1);
            }
            Ok(())
        }
    })
    .await
}
