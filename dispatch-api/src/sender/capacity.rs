//! Limits the sends in progress, for each tenant and for each sink.

use std::num::NonZeroUsize;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::poll_immediate;
use tokio::sync::{Mutex, MutexGuard, Notify, Semaphore, SemaphorePermit};
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout_at};

use crate::batch::BatchSettings;
use crate::error::{ErrorClass, Outcome, SinkError, is_deferral};
use crate::plugin::services::DEFAULT_SINK_CONCURRENCY;
use crate::sink::{ConcurrencyLimit, Receipt, Sink};

/// The minimum delay before a delivery is offered again to a sink whose queue is full. Such a sink
/// may request a delay of zero.
const MIN_DEFERRAL: Duration = Duration::from_millis(10);

/// How long past its deadline the sender waits for a delivery. A sink normally ends a delivery at
/// the deadline itself, and knows the outcome better than the sender does. This limit ends
/// deliveries whose sink misses the deadline, or that still wait for a replaced sink.
const MAX_OVERRUN: Duration = Duration::from_millis(100);

/// Limits the number of one tenant's sends in progress, and admits the sends in the order in which
/// their futures were first polled.
pub(super) struct TenantCapacity {
    /// Keeps the tenant's sends in order. A semaphore alone would grant its permits in order, but
    /// the tasks that receive the permits could then run in any order.
    turn: Mutex<()>,
    sends: Semaphore,
}

pub(super) struct Admission<'a> {
    /// Holds back the tenant's later sends until the position of this send is fixed at each of its
    /// sinks.
    pub(super) turn: MutexGuard<'a, ()>,
    /// The send holds this permit during its backoffs too, so that an outage does not multiply the
    /// number of requests.
    pub(super) permit: SemaphorePermit<'a>,
}

impl TenantCapacity {
    pub(super) fn new() -> Self {
        Self {
            turn: Mutex::new(()),
            sends: Semaphore::new(BatchSettings::default().queue_max_tenant_entries),
        }
    }

    pub(super) async fn admit(&self, deadline: Instant) -> Result<Admission<'_>, SinkError> {
        // Without `unconstrained`, a task that has used up its Tokio budget would yield before it
        // joins the lock's queue, and a later send could overtake it.
        let turn = timeout_at(deadline, unconstrained(self.turn.lock())).await;
        Ok(Admission {
            turn: turn.map_err(|_| timed_out())?,
            permit: acquire(&self.sends, deadline).await?,
        })
    }
}

/// Keeps all tenants within the limits of one sink.
pub(super) struct SinkCapacity {
    deliveries: Semaphore,
    finished: Notify,
}

impl SinkCapacity {
    /// Creates the limit for `sink`. The argument `concurrency` is the value of the sink's
    /// `concurrency` option.
    pub(super) fn new(sink: &dyn Sink, concurrency: Option<NonZeroUsize>) -> Self {
        let guarantees = sink.guarantees();
        let concurrency = concurrency.filter(|_| !guarantees.batches);
        let limit = match (
            concurrency.or(guarantees.default_concurrency),
            sink.concurrency_limit(),
        ) {
            (Some(limit), _) => limit.get(),
            (None, ConcurrencyLimit::HostLimited) => DEFAULT_SINK_CONCURRENCY.get(),
            (None, ConcurrencyLimit::SelfLimited) => guarantees.max_queued.map_or(
                BatchSettings::default().queue_max_entries,
                NonZeroUsize::get,
            ),
        };
        Self {
            deliveries: Semaphore::new(limit.min(Semaphore::MAX_PERMITS)),
            finished: Notify::new(),
        }
    }

    /// Makes one attempt, and drops `turn` once the sink has accepted the delivery.
    ///
    /// Large messages or other callers can still fill the sink's own queue. The sink then rejects
    /// the delivery when the delivery is first polled. The delivery keeps its turn, and starts
    /// again when another delivery has finished or the delay that the sink requested has passed.
    pub(super) async fn attempt<F: Future<Output = Result<Receipt, SinkError>>>(
        &self,
        turn: impl Sized,
        deadline: Instant,
        deliver: impl Fn() -> F,
    ) -> Result<Receipt, SinkError> {
        let _permit = acquire(&self.deliveries, deadline).await?;
        loop {
            let mut delivery = pin!(deliver());
            let Some(result) = poll_immediate(delivery.as_mut()).await else {
                drop(turn);
                let result = timeout_at(deadline + MAX_OVERRUN, delivery).await;
                let result = result.unwrap_or_else(|_| Err(overran()));
                self.finished.notify_one();
                return result;
            };
            let Some(delay) = result.as_ref().err().and_then(deferral) else {
                return result;
            };
            let remaining = deadline.saturating_duration_since(Instant::now());
            let until = Instant::now() + delay.min(remaining);
            let _ = timeout_at(until, self.finished.notified()).await;
            if Instant::now() >= deadline {
                return result;
            }
        }
    }
}

fn deferral(error: &SinkError) -> Option<Duration> {
    match error.class() {
        ErrorClass::RetryAfter(delay) if is_deferral(error.code()) => Some(delay.max(MIN_DEFERRAL)),
        _ => None,
    }
}

async fn acquire(
    semaphore: &Semaphore,
    deadline: Instant,
) -> Result<SemaphorePermit<'_>, SinkError> {
    match timeout_at(deadline, unconstrained(semaphore.acquire())).await {
        Ok(Ok(permit)) if Instant::now() < deadline => Ok(permit),
        _ => Err(timed_out()),
    }
}

fn timed_out() -> SinkError {
    let text = "the sender's timeout elapsed before an attempt could start";
    SinkError::transient(Outcome::NotStored, "Timeout", text)
}

fn overran() -> SinkError {
    let text = "the sender's timeout elapsed during an attempt";
    SinkError::transient(Outcome::Unknown, "Timeout", text)
}
