//! The usual consumer loops with `aws-sdk-sqs`. They verify no digest and extend no lease.

use aws_sdk_sqs::Client;
use aws_sdk_sqs::types::{DeleteMessageBatchRequestEntry, Message, MessageSystemAttributeName};
use futures_util::future::{join_all, try_join_all};

use super::case::{BULK_SIZE, Workload};
use crate::Failure;
use crate::client::sdk::{MAX_BATCH, config};
use crate::client::workers;

pub(super) async fn consume(endpoint: &str, workload: Workload) -> Result<(), Failure> {
    let client = Client::from_conf(config(endpoint));
    let batch = i32::try_from(workload.handlers.min(MAX_BATCH))?;
    // A group's messages are handled in turn, so a FIFO batch occupies only one handler.
    let tasks = match workload.is_fifo() {
        true => workload.handlers,
        false => workload.handlers.div_ceil(MAX_BATCH),
    };

    workers(tasks, || {
        let (client, queue_url) = (client.clone(), workload.queue_url(endpoint));
        async move {
            loop {
                let messages = receive(&client, &queue_url, batch).await?;
                if workload.is_fifo() {
                    for _ in &messages {
                        workload.handle().await;
                    }
                } else {
                    join_all(messages.iter().map(|_| workload.handle())).await;
                }
                delete(&client, &queue_url, messages).await?;
            }
        }
    })
    .await
}

/// Fills a batch with one poll at a time, handles it, and deletes it with concurrent requests.
pub(super) async fn consume_bulk(endpoint: &str, workload: Workload) -> Result<(), Failure> {
    let client = Client::from_conf(config(endpoint));
    let queue_url = workload.queue_url(endpoint);

    loop {
        let mut responses = Vec::new();
        for _ in 0..BULK_SIZE / MAX_BATCH {
            responses.push(receive(&client, &queue_url, i32::try_from(MAX_BATCH)?).await?);
        }

        tokio::time::sleep(workload.mean_handler_time).await;

        let delete = |messages| delete(&client, &queue_url, messages);
        try_join_all(responses.into_iter().map(delete)).await?;
    }
}

/// Receives what `sink-sqs` receives: the bodies and all attributes.
async fn receive(client: &Client, queue_url: &str, max: i32) -> Result<Vec<Message>, Failure> {
    let response = client
        .receive_message()
        .queue_url(queue_url)
        .max_number_of_messages(max)
        .wait_time_seconds(20)
        .message_attribute_names("All")
        .message_system_attribute_names(MessageSystemAttributeName::All)
        .send()
        .await?;
    Ok(response.messages.unwrap_or_default())
}

async fn delete(client: &Client, queue_url: &str, messages: Vec<Message>) -> Result<(), Failure> {
    let count = messages.len();
    let mut request = client.delete_message_batch().queue_url(queue_url);
    for (index, message) in messages.into_iter().enumerate() {
        let entry = DeleteMessageBatchRequestEntry::builder()
            .id(index.to_string())
            .set_receipt_handle(message.receipt_handle)
            .build()?;
        request = request.entries(entry);
    }
    match request.send().await?.successful().len() == count {
        true => Ok(()),
        false => Err("a message was not deleted".into()),
    }
}
