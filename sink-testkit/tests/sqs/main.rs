//! HTTP tests of the in-process SQS server. They cover behavior that `scripts/boto3.sh` does not
//! test with a real client.

#![expect(
    clippy::unwrap_used,
    reason = "a test stops at the first thing it did not expect"
)]

mod batches;
mod development;
mod faults;
mod fifo;
mod fifo_order;
mod framing;
mod messages;
mod queues;
mod realistic;
mod redrive;
mod support;
mod tags;
