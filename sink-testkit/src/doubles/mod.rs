//! Test doubles for applications: a queue, a sink and a claim check that need no network.
//!
//! [`MemoryQueue`] tests code that sends and consumes. [`RecordingSink`] tests routing and errors:
//!
//! ```
//! use dispatch_api::plugin::HostServices;
//! use dispatch_api::routes::{RouteTable, TenantRoutes};
//! use dispatch_api::{Outcome, SinkError};
//! use sink_testkit::doubles::RecordingSink;
//!
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let sink = RecordingSink::new();
//! let table = RouteTable::new().with_source("shop", [sink.named("main")], Default::default());
//! let routes = TenantRoutes::new(table);
//! let hook = HostServices::new().new_envelope("shop", "{}");
//!
//! sink.fail_next(SinkError::transient(Outcome::NotStored, "Down", "a simulated outage"));
//! assert!(routes.deliver(&hook).await.is_err());
//! routes.deliver(&hook).await?;
//! assert_eq!(sink.wait_for(1).await[0].id(), hook.id());
//! assert_eq!(sink.hooks().len(), 1);
//! assert_eq!(sink.contexts()[0].group(), None);
//! # Ok(()) }
//! ```

mod claim_check;
mod sink;

pub use self::claim_check::MemoryClaimCheck;
pub use self::sink::RecordingSink;
pub use crate::reference::memory_queue::MemoryQueue;
