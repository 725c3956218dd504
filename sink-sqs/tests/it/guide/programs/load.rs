use sink_sqs::{Received, Settlement, SqsQueue};
use std::{collections::HashSet, pin::pin, slice, time::Duration};
use tokio::signal::ctrl_c;
use tokio::signal::unix::{SignalKind, signal};

async fn load(queue: SqsQueue, insert: impl AsyncFn(&[Received]) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let mut sigterm = signal(SignalKind::terminate())?;
    let mut stop = pin!(async { tokio::select! { _ = sigterm.recv() => {}, _ = ctrl_c() => {} } });

    let mut backoff = Duration::ZERO;
    while tokio::time::timeout(backoff, &mut stop).await.is_err() {
        backoff = Duration::ZERO;
        if let Err(error) = load_batch(&queue, &insert).await {
            eprintln!("cannot load a batch: {error:#}");
            backoff = Duration::from_secs(1);
        }
    }
    Ok(())
}

async fn load_batch(queue: &SqsQueue, insert: impl AsyncFn(&[Received]) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let batch = queue.receive(500, Duration::from_secs(5)).await?;
    if batch.is_empty() {
        return Ok(());
    }

    let (mut stored, mut failed_groups) = (HashSet::new(), HashSet::new());
    let inserted = tokio::time::timeout(Duration::from_secs(20), async {
        let all = insert(batch.messages()).await;
        // After a failure, insert singly, so that a bad message delays only its group.
        for message in batch.messages() {
            let is_next = message.group().is_none_or(|it| !failed_groups.contains(it));
            if all.is_ok() || (is_next && insert(slice::from_ref(message)).await.is_ok()) {
                stored.insert(message.id().to_owned());
            } else {
                failed_groups.extend(message.group());
            }
        }
        all
    }).await;

    let retry = Settlement::RetryAfter(Duration::from_secs(30));
    batch.settle(|it| if stored.contains(it.id()) { Settlement::Ack } else { retry }).await?;
    inserted?
}
