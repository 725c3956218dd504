//! Tracks the requests that are waiting at the broker, so that a shutdown can hide retried and
//! released messages until those requests have ended.
//!
//! Such a request outlives its caller, and on SQS even its connection. If it receives a message
//! that the consumer has just released, the message loses an attempt without being handled.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::Polled;
use crate::contract::source::delivery::{Delivery, Received, Settlement};
use crate::contract::source::error::{SettleError, SourceError};

/// The time that a request may take to reach the broker.
const MARGIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct LongPolls(Mutex<State>);

#[derive(Debug)]
struct State {
    wait: Duration,
    is_shutting_down: bool,
    /// For each request that has no response yet, the time by which it will have ended.
    ends: Vec<Instant>,
}

impl LongPolls {
    pub(super) fn new(wait: Duration) -> Self {
        Self(Mutex::new(State {
            wait,
            is_shutting_down: false,
            ends: Vec::new(),
        }))
    }

    pub(super) fn limit_wait(&self, limit: Duration) {
        let mut state = self.state();
        state.wait = state.wait.min(limit);
    }

    pub(super) fn begin_shutdown(&self) {
        self.state().is_shutting_down = true;
    }

    /// Calls `request` once with the wait time. If the future is dropped, the request counts as
    /// open until the wait time has elapsed.
    pub(super) async fn poll<F>(
        self: Arc<Self>,
        request: impl FnOnce(Duration) -> F,
    ) -> Result<Polled, SourceError>
    where
        F: Future<Output = Result<Polled, SourceError>>,
    {
        let now = Instant::now();
        let (wait, end) = {
            let mut state = self.state();
            // Make no request during a shutdown. This task may have started after a message was
            // released. The delay of that release did not allow for this request, so the request
            // could receive the message.
            if state.is_shutting_down {
                return Ok(Polled::Empty);
            }
            let end = now.checked_add(state.wait.saturating_add(MARGIN));
            state.ends.retain(|end| *end > now);
            state.ends.extend(end);
            (state.wait, end)
        };

        let polled = request(wait).await;
        let mut state = self.state();
        if let Some(index) = state.ends.iter().position(|it| Some(*it) == end) {
            state.ends.swap_remove(index);
        }
        drop(state);

        let Polled::Messages(deliveries) = polled? else {
            return Ok(Polled::Empty);
        };
        let guard = |delivery| -> Box<dyn Delivery> {
            let polls = Arc::clone(&self);
            Box::new(Guarded { delivery, polls })
        };
        Ok(Polled::Messages(
            deliveries.into_iter().map(guard).collect(),
        ))
    }

    /// Returns how long a retried or released message must stay hidden from the open requests, or
    /// `None` if it needs no delay.
    fn min_delay(&self) -> Option<Duration> {
        let state = self.state();
        let end = state.ends.iter().max().filter(|_| state.is_shutting_down)?;
        end.checked_duration_since(Instant::now())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A delivery that, during a shutdown, is not redelivered before the open requests have ended.
#[derive(Debug)]
struct Guarded {
    delivery: Box<dyn Delivery>,
    polls: Arc<LongPolls>,
}

#[async_trait]
impl Delivery for Guarded {
    fn received(&self) -> &Received {
        self.delivery.received()
    }

    async fn settle(self: Box<Self>, settlement: Settlement) -> Result<(), SettleError> {
        let delay = match settlement {
            Settlement::Ack | Settlement::Drop => None,
            Settlement::Retry => self.polls.min_delay(),
            Settlement::RetryAfter(chosen) => self.polls.min_delay().map(|min| min.max(chosen)),
        };
        let settlement = delay.map_or(settlement, Settlement::RetryAfter);
        self.delivery.settle(settlement).await
    }

    async fn give_back(self: Box<Self>) -> Result<(), SettleError> {
        match self.polls.min_delay() {
            Some(delay) => self.delivery.retry_after(delay).await,
            None => self.delivery.give_back().await,
        }
    }

    // Returning the inner future saves an allocation for each message.
    fn ack_deferred<'async_trait>(
        self: Box<Self>,
    ) -> BoxFuture<'async_trait, Result<(), SettleError>>
    where
        Self: 'async_trait,
    {
        self.delivery.ack_deferred()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_poll_whose_task_starts_after_the_shutdown_makes_no_request() {
        let polls = Arc::new(LongPolls::new(Duration::from_secs(20)));
        let request = async |_| Err(SourceError::transient("Requested", "a request was made"));
        let late = Arc::clone(&polls).poll(request);
        polls.begin_shutdown();
        assert!(matches!(late.await, Ok(Polled::Empty)));
    }
}
