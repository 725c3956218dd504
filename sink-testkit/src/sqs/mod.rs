//! An SQS server for tests.

mod answer;
mod clock;
mod compat;
mod connection;
mod fault;
mod limits;
mod message;
mod message_attributes;
mod mode;
mod operations;
mod query_protocol;
mod queue;
mod queue_attributes;
mod queue_url;
mod record;
mod server;
mod service;
mod shared;
mod signature;
mod state;
mod tags;

pub use answer::{Answer, ErrorCode, ServiceError};
pub use clock::Clock;
#[doc(hidden)]
pub use compat::FaultRule;
pub use fault::{EntryFault, Fault, Gate, Hold, wrong_attributes_digest, wrong_body_digest};
pub use message::{PeekedMessage, Visibility};
pub use message_attributes::AttributeValue;
pub use record::{Operation, RecordLimit, RecordedRequest};
pub use server::{SqsServer, SqsServerBuilder};
pub use shared::DateHeader;
pub use signature::Credentials;
