//! sink-sqs, offered deliveries as a dispatcher offers them.

use std::sync::Arc;

use dispatch_api::Sink;
use dispatch_api::plugin::HostServices;
use sink_sqs::{SinkOptions, SqsSink};

use super::{IN_FLIGHT, Job, KEY_ID, REGION, SECRET, workers};
use crate::Failure;
use crate::workload::{INLINE_MAX_BYTES, MAX_REQUEST_BYTES, context};

/// How many deliveries are outstanding at once when the sink batches.
const OUTSTANDING: usize = 960;

/// How many bytes of bodies are outstanding at once.
const OUTSTANDING_BYTES: usize = 32 << 20;

/// The number of concurrent deliveries of this size that a batching client gets.
pub(super) fn outstanding(size: usize) -> usize {
    OUTSTANDING.min(OUTSTANDING_BYTES / size.max(1))
}

/// A sink of this queue, with 8 requests in flight.
pub(crate) fn sink(queue_url: &str, batch: bool) -> Result<SqsSink, Failure> {
    let options = SinkOptions {
        access_key_id: Some(KEY_ID.to_owned()),
        secret_access_key: Some(SECRET.to_owned()),
        batch: Some(batch),
        batch_max_bytes: Some(MAX_REQUEST_BYTES as u64),
        batch_max_inflight: Some(IN_FLIGHT as u64),
        inline_max_bytes: Some(INLINE_MAX_BYTES.get() as u64),
        timeout_ms: Some(30_000),
        ..SinkOptions::new(queue_url, REGION)
    };
    Ok(SqsSink::new(options, &HostServices::new())?)
}

pub(super) async fn run(job: Job, batch: bool) -> Result<(), Failure> {
    let sink: Arc<dyn Sink> = Arc::new(sink(&job.queue_url(), batch)?);
    let outstanding = match batch {
        true => outstanding(job.size),
        false => IN_FLIGHT,
    };
    workers(outstanding, || {
        let (job, sink) = (job.clone(), Arc::clone(&sink));
        async move {
            let ctx = context();
            while let Some(hook) = job.workload.take() {
                sink.deliver(hook, &ctx).await?;
                job.meter.answered(1);
            }
            Ok(())
        }
    })
    .await
}
