//! A destination that outlives the processes, and the sink through which one process reaches it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::plugin::{DrainReport, Guarantees, Ordering};
use dispatch_api::{DeliveryContext, Envelope, Outcome, Receipt, Sink, SinkError};
use tokio::time::{Instant, sleep};

pub(super) const LATENCY: Duration = Duration::from_millis(50);
/// Once it is up, it fails the first request for this hook of each tenant.
const FLAKY_HOOK: u64 = 5;

#[derive(Debug, Default)]
pub(super) struct Endpoint(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    is_up: bool,
    requests: Vec<Request>,
}

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) tenant: String,
    pub(super) number: u64,
    pub(super) at: Instant,
    is_stored: bool,
}

impl Endpoint {
    /// Forgets the earlier requests, because the limits of a sink apply to one process.
    pub(super) fn restart(&self, is_up: bool) {
        let requests = Vec::new();
        *self.0.lock().unwrap() = State { is_up, requests };
    }

    pub(super) fn starts(&self) -> Vec<Request> {
        self.0.lock().unwrap().requests.clone()
    }

    pub(super) fn arrivals(&self, tenant: &str) -> Vec<Request> {
        let mut requests = self.starts();
        requests.retain(|it| it.is_stored && it.tenant == tenant);
        requests
    }

    fn store(&self, hook: &Envelope) -> bool {
        let State { is_up, requests } = &mut *self.0.lock().unwrap();
        let tenant = hook.tenant_id().unwrap().to_owned();
        let number = hook.received_at().unsigned_abs();

        let is_repeat = |it: &Request| it.tenant == tenant && it.number == number;
        let is_stored = *is_up && (number != FLAKY_HOOK || requests.iter().any(is_repeat));
        requests.push(Request {
            tenant,
            number,
            at: Instant::now(),
            is_stored,
        });
        is_stored
    }
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) keeps_order: bool,
}

#[async_trait]
impl Sink for Connection {
    async fn deliver(&self, hook: &Envelope, _: &DeliveryContext) -> Result<Receipt, SinkError> {
        let is_stored = self.endpoint.store(hook);
        sleep(LATENCY).await;
        match is_stored {
            true => Ok(Receipt::new()),
            false => Err(SinkError::transient(Outcome::NotStored, "Down", "down")),
        }
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true).with_ordering(match self.keeps_order {
            true => Ordering::PerKeyWhenAwaited,
            false => Ordering::None,
        })
    }

    async fn drain(&self, _: Instant) -> DrainReport {
        DrainReport::default()
    }
}
