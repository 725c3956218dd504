//! Sending: an outbox that keeps deliveries until they are due, and a dispatcher that makes them.

mod attempts;
mod breaker;
mod capacity;
mod dispatcher;
mod log;
mod memory;
mod outbox;
mod settings;
mod telemetry;

pub use self::capacity::OpenBreaker;
pub use self::dispatcher::Dispatcher;
pub use self::memory::MemoryOutbox;
pub use self::outbox::{Claim, DueDelivery, End, Ended, Outbox, OutboxError, Tries, UNROUTED};
pub use self::settings::DispatchSettings;
pub use crate::routes::OrderingKey;
pub use crate::stop::Stop;
