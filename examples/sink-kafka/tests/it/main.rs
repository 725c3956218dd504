//! What librdkafka does on its own account, on its mock cluster: brokers in this process, which
//! fail as told.

#![expect(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod compat;
mod consuming;
mod keeping;
mod pipelining;
mod registration;
mod sending;
mod support;
