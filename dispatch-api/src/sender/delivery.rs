//! One delivery of a send, within the limits of its sink.

use std::borrow::Borrow;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Mutex;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::poll_immediate;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout_at};

use super::capacity::{Group, SinkCapacity};
use super::lock;
use super::tenant::{InWave, Turn};
use super::wave::WaveSize;
use crate::batch::{Answer, QueueFull};
use crate::contract::codes::{CodeKind, is_deferral};
use crate::contract::departure::{Departure, RoundTrip, Stage, TimeLimit, signal_of, timed_out};
use crate::contract::error::{ErrorClass, Outcome, SinkError};
use crate::contract::receipt::Receipt;
use crate::support::adaptive::Signal;

/// The minimum delay before a delivery is offered again to a sink whose queue is full. Such a sink
/// may request a delay of zero.
const MIN_DEFERRAL: Duration = Duration::from_millis(10);

/// After a delivery has not fitted into the sink's queue for this long, new ones wait behind it.
/// Small messages could otherwise take the free bytes indefinitely.
const MAX_OVERTAKING: Duration = Duration::from_secs(1);

/// How long past its deadline the sender waits for a delivery. A sink normally ends a delivery at
/// the deadline itself, and knows the outcome better than the sender does. This limit ends
/// deliveries whose sink misses the deadline, or that still wait for a replaced sink.
const MAX_OVERRUN: Duration = Duration::from_millis(100);

impl SinkCapacity {
    /// Makes one delivery. `turn` is held during any wait for the sink, which `on_wait` announces,
    /// and is dropped once the sink has accepted the delivery. Returns `None` if the delivery has
    /// missed its wave. The send then keeps its position.
    ///
    /// Large messages or other callers can still fill the sink's own queue. The sink then rejects
    /// the delivery when the delivery is first polled. The delivery keeps its turn, and starts
    /// again when another delivery has finished or the delay that the sink requested has passed.
    pub(super) async fn attempt<'a, F: Future<Output = Answer>>(
        &self,
        turn: impl Borrow<Turn<'a>>,
        group: &Group,
        on_wait: impl Fn(),
        time: &TimeLimit,
        departure: Option<&Departure>,
        deliver: impl Fn() -> F,
    ) -> Result<Option<Receipt>, SinkError> {
        let hold_turn = |turn: &Turn<'_>| {
            on_wait();
            turn.hold();
        };
        let bytes = turn.borrow().bytes;
        let mut permit = match self.admission.try_admit(bytes) {
            Some(permit) => permit,
            None => {
                hold_turn(turn.borrow());
                Box::pin(self.admission.admit(bytes, time.deadline)).await?
            }
        };

        if self.starved.available_permits() == 0 {
            hold_turn(turn.borrow());
            drop(acquire(&self.starved, time.deadline).await?);
        }

        let (mut deferred, mut deferred_at, mut starved) = (None, None, None);
        loop {
            let started = Instant::now();
            let is_late = |it: &Mutex<RoundTrip>| lock(it).is_too_late(*time, started);
            if started >= time.deadline || self.round_trip.as_ref().is_some_and(is_late) {
                return Err(timed_out());
            }

            let mut in_wave = None;
            if let Some(size) = self.wave {
                in_wave = turn.borrow().enter_wave(group, size, started);
                // A failed delivery closes the gate before it leaves, so check the gate second.
                if in_wave.is_none() || departure.is_some_and(Departure::recall_if_behind) {
                    turn.borrow().keep();
                    return Ok(None);
                }
            }

            permit.start();
            let mut delivery = pin!(deliver());
            // The first poll fixes the message's position, so Tokio's budget must not cut it short.
            let Some(result) = poll_immediate(unconstrained(delivery.as_mut())).await else {
                drop((turn, deferred, starved));
                if departure.is_some_and(|it| it.stage() != Stage::Direct) {
                    // The batcher wakes this task by the deadline, so most sends need no second timer.
                    next_wakeup().await;
                }
                let result = timeout_at(time.deadline + MAX_OVERRUN, delivery).await;
                // A success that took longer than the sink allows has waited for a blocked thread.
                if let (Some(round_trip), Ok(Ok(_))) = (&self.round_trip, &result)
                    && started.elapsed() <= self.timeout
                {
                    lock(round_trip).record(started, Instant::now());
                }
                self.finished.notify_one();
                let result = result.unwrap_or_else(|_| Err(overran()));
                permit.end(started, self.signal(&result));
                return concluded(result, departure, in_wave).map(Some);
            };
            let Some(delay) = result.as_ref().err().and_then(deferral) else {
                return concluded(result, departure, in_wave).map(Some);
            };

            hold_turn(turn.borrow());
            drop(in_wave);
            deferred = deferred.or_else(|| self.deferred.try_acquire().ok());
            if deferred.is_some() {
                let lacks_bytes = result.as_ref().is_err_and(|it| QueueFull::Bytes.caused(it));
                let waited = started - *deferred_at.get_or_insert(started);
                // If the queue has not emptied within a timeout, other senders are filling it.
                let reservation = MAX_OVERTAKING..MAX_OVERTAKING.saturating_add(self.timeout);
                starved = match lacks_bytes && reservation.contains(&waited) {
                    true => starved.or_else(|| self.starved.try_acquire().ok()),
                    false => None,
                };

                let until = started + delay.min(time.deadline - started);
                let _ = Box::pin(timeout_at(until, self.finished.notified())).await;
            } else {
                deferred = acquire(&self.deferred, time.deadline).await.ok();
            }
            if Instant::now() >= time.deadline {
                return result.map(Some);
            }
        }
    }

    fn signal(&self, result: &Answer) -> Option<Signal> {
        let signal = result
            .as_ref()
            .map_or_else(signal_of, |_| Some(Signal::Succeeded));
        // One bad key can fail a whole wave, which must not slow the other keys.
        signal.filter(|it| *it != Signal::Failed || self.wave != Some(WaveSize::Unlimited))
    }
}

/// Recalls the successors of a delivery that has failed before it reached the sink's queue, too.
fn concluded(result: Answer, departure: Option<&Departure>, in_wave: Option<InWave<'_>>) -> Answer {
    if let (Err(error), Some(departure)) = (&result, departure) {
        departure.failed(error);
    }
    if let Some(mut in_wave) = in_wave {
        let is_retried = |error: &SinkError| error.class().is_retryable() && !lasts(error);
        in_wave.has_failed = Some(result.as_ref().is_err_and(is_retried));
    }
    result
}

fn next_wakeup() -> impl Future<Output = ()> {
    let mut polled = Poll::Pending;
    poll_fn(move |_| std::mem::replace(&mut polled, Poll::Ready(())))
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
    // The waits are boxed, so that they do not enlarge the future of every send.
    let permit = unconstrained(semaphore.acquire());
    match Box::pin(timeout_at(deadline, permit)).await {
        Ok(Ok(permit)) if Instant::now() < deadline => Ok(permit),
        _ => Err(timed_out()),
    }
}

fn overran() -> SinkError {
    let text = "the sender's timeout elapsed during an attempt";
    SinkError::transient(Outcome::Unknown, "Timeout", text)
}

pub(super) fn lasts(error: &SinkError) -> bool {
    error.is_lasting() || CodeKind::of(error.code()) == CodeKind::Lasting
}
