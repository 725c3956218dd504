use sink_sqs::{Received, SqsQueue};
use std::{pin::pin, time::Duration};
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

    let inserted = insert(batch.messages()).await;
    match inserted {
        Ok(()) => batch.ack().await?,
        Err(_) => batch.retry_after(Duration::from_secs(30)).await?,
    }
    inserted
}
