//! Development tools, which run the SQS server of `sink-testkit`.

pub(super) mod demo;
pub(super) mod sqs;
