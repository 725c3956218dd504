//! A sink that fails during a configured time, and records the hooks that it accepts at other times.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::plugin::{DrainReport, Guarantees, HostServices, InFlight, Problems, SinkPlugin};
use dispatch_api::{DeliveryContext, Envelope, Outcome, Receipt, Sink, SinkError};
use schemars::{JsonSchema, schema_for};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};

/// The wall time at which a test starts.
pub(super) const START_MS: u64 = 1_800_000_000_000;

thread_local! {
    /// A paused runtime has one thread, so tests do not share these.
    pub(super) static DELIVERED: RefCell<Vec<Envelope>> = const { RefCell::new(Vec::new()) };
    /// The tenants whose hooks fail now, at any sink and regardless of its options.
    pub(super) static FAULTS: RefCell<BTreeMap<String, Fault>> = const { RefCell::new(BTreeMap::new()) };
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize, JsonSchema)]
pub(super) enum Fault {
    InternalError,
    Unavailable,
    Throttle,
    MissingQueue,
    DeniedKey,
    Rejection,
    MessageTooLarge,
    /// It accepts a hook every 30 seconds, which is less than a tenant sends.
    ThrottleButDeliver,
    /// Each delivery succeeds after a second.
    Slow,
}

pub(super) static PLUGIN: SinkPlugin = SinkPlugin::new(
    "faulty",
    "fails during the outage",
    || schema_for!(Options).to_value(),
    |options: &Value, services: &HostServices| -> Result<Arc<dyn Sink>, Problems> {
        Ok(Arc::new(FaultySink {
            options: Options::deserialize(options).unwrap(),
            services: services.clone(),
            accepts_at: AtomicU64::new(0),
        }))
    },
);

#[derive(Debug, Deserialize, JsonSchema)]
struct Options {
    #[schemars(extend("x-destination" = "address", "x-template" = "tenant"))]
    queue: String,
    fault: Fault,
    /// The outage, in seconds since the start of the test.
    from: u64,
    until: u64,
    /// Otherwise only `acme` is affected.
    is_total: bool,
}

#[derive(Debug)]
struct FaultySink {
    options: Options,
    services: HostServices,
    accepts_at: AtomicU64,
}

#[async_trait]
impl Sink for FaultySink {
    async fn deliver(&self, hook: &Envelope, _: &DeliveryContext) -> Result<Receipt, SinkError> {
        let Options {
            queue,
            fault,
            from,
            until,
            is_total,
        } = &self.options;
        let second = (self.services.unix_ms() - START_MS) / 1_000;
        let is_due =
            (*from..*until).contains(&second) && (*is_total || hook.tenant_id() == Some("acme"));
        let injected = FAULTS.with_borrow(|all| all.get(hook.tenant_id()?).copied());
        let Some(fault) = injected.or(is_due.then_some(*fault)) else {
            DELIVERED.with_borrow_mut(|all| all.push(hook.clone()));
            return Ok(Receipt::new());
        };

        let (code, text, outcome) = (format!("{fault:?}"), queue.clone(), Outcome::NotStored);
        Err(match fault {
            Fault::Slow => {
                sleep(Duration::from_secs(1)).await;
                return Ok(Receipt::new());
            }
            Fault::ThrottleButDeliver if second >= self.accepts_at.load(Ordering::Relaxed) => {
                self.accepts_at.store(second + 30, Ordering::Relaxed);
                return Ok(Receipt::new());
            }
            Fault::Throttle | Fault::ThrottleButDeliver => {
                SinkError::retry_after(Duration::from_secs(5), outcome, code, text)
            }
            Fault::InternalError => SinkError::transient(outcome, code, text).with_status(500),
            Fault::Unavailable => SinkError::transient(outcome, code, text).with_status(503),
            Fault::MissingQueue => SinkError::config(code, text),
            Fault::DeniedKey => SinkError::config(code, text).with_grace_period(),
            Fault::Rejection | Fault::MessageTooLarge => SinkError::permanent(code, text),
        })
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true)
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        InFlight::new().drain(deadline).await
    }
}
