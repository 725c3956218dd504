use sink_sqs::{Outgoing, SqsQueue};

async fn send_all(queue: &SqsQueue, messages: Vec<Outgoing>) -> anyhow::Result<()> {
    let mut sends = tokio::task::JoinSet::new();
    for message in messages {
        sends.spawn(queue.send(message));
    }
    for result in sends.join_all().await {
        result?;
    }
    Ok(())
}
