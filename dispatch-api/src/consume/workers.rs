//! Runs the handlers and the settlements that [`Deliveries`] asks for.
//!
//! A *worker* is a task that handles one ready delivery after another, and ends when none is left. It
//! applies its own results under a lock, and wakes the consumer's loop only if that has work to do. A
//! settlement that does not complete at once joins the [`Settlements`]. Instant handlers therefore need
//! neither a task nor a change of thread for each message.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::{FutureExt as _, poll_immediate};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};
use tracing::Instrument as _;

use super::deliveries::{Deliveries, Handled, Started};
use super::handler::{Handler, Observer};
use super::overruns::Overruns;
use super::settings::ConsumerSettings;
use super::settlement_task::Settlements;
use super::settling::{Done, Settling};
use super::shared::Shared;
use crate::contract::panics::catch_recorder_panic;
use crate::contract::source::delivery::{Received, Settlement};
use crate::support::runtime::requeue;
use crate::support::stop::Stop;

/// A worker whose handlers never wait lets other tasks run after this time.
const MAX_TURN: Duration = Duration::from_millis(1);

/// The state that a consumer's loop shares with its workers and settlements.
pub(super) struct Workers<H> {
    handler: H,
    settings: ConsumerSettings,
    observer: Arc<dyn Observer>,
    pub(super) stop: Stop,
    pub(super) overruns: Overruns,
    /// The consumer's loop owns the deliveries, so that they are dropped with it.
    deliveries: Weak<Mutex<Deliveries>>,
    /// Their task owns them, so that they are dropped with its runtime.
    settlements: Weak<Settlements>,
    /// Wakes the consumer's loop.
    pub(super) changed: Notify,
    is_single_threaded: bool,
    is_closed: AtomicBool,
    is_abandoned: AtomicBool,
    /// Wakes the tasks at an interruption and at the shutdown deadline. This is not a `watch` channel,
    /// which would wake the tasks in a random order, so that a seeded run could not be reproduced.
    interrupted: Notify,
}

/// A settlement that has been started.
enum Settled {
    AtOnce(Done),
    /// It has joined the settlements in progress, of which `others` have completed.
    Later {
        others: Vec<Done>,
    },
}

pub(super) fn lock(deliveries: &Mutex<Deliveries>) -> MutexGuard<'_, Deliveries> {
    deliveries.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<H> Workers<H> {
    /// Lets each running handler find out whether it is cancelled.
    pub(super) fn interrupt(&self) {
        self.interrupted.notify_waiters();
    }

    /// Cancels the handlers, and starts the timeout of the settlements.
    pub(super) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::SeqCst);
        self.interrupt();
    }

    /// Cancels the handlers of a consumer that has been dropped, and starts no others.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.abandon();
    }

    fn deliveries(&self) -> Option<Arc<Mutex<Deliveries>>> {
        let is_closed = self.is_closed.load(Ordering::SeqCst);
        self.deliveries.upgrade().filter(|_| !is_closed)
    }

    async fn interrupted(&self) {
        let interrupted = self.interrupted.notified();
        if !self.is_abandoned.load(Ordering::SeqCst) {
            interrupted.await;
        }
    }

    /// Completes at the shutdown deadline, or when an interruption has selected this handler.
    async fn cancelled(&self, received: &Received) {
        let is_selected = |it: Arc<Mutex<Deliveries>>| lock(&it).take_cancellation(received);
        self.interrupted().await;
        while !self.is_abandoned.load(Ordering::SeqCst)
            && !self.deliveries().is_some_and(is_selected)
        {
            self.interrupted().await;
        }
    }

    async fn abandoned(&self) {
        while !self.is_abandoned.load(Ordering::SeqCst) {
            self.interrupted().await;
        }
    }
}

/// Ends the task of the settlements. Each of them keeps this value alive.
impl<H> Drop for Workers<H> {
    fn drop(&mut self) {
        if let Some(settlements) = self.settlements.upgrade() {
            settlements.signal.set();
        }
    }
}

impl<H: Handler> Workers<H> {
    pub(super) fn new(
        consumer: &Shared,
        deliveries: &Arc<Mutex<Deliveries>>,
        handler: H,
        stop: Stop,
    ) -> Arc<Self> {
        let settlements = Arc::new(Settlements::default());
        let workers = Arc::new(Self {
            settlements: Arc::downgrade(&settlements),
            handler,
            settings: consumer.settings.clone(),
            observer: Arc::clone(&consumer.observer),
            stop,
            overruns: Overruns::new(consumer.settings.handler_timeout),
            deliveries: Arc::downgrade(deliveries),
            changed: Notify::new(),
            is_single_threaded: Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread,
            is_closed: AtomicBool::new(false),
            is_abandoned: AtomicBool::new(false),
            interrupted: Notify::new(),
        });

        let finishing = Self::finish_settlements(Arc::downgrade(&workers), settlements);
        tokio::spawn(finishing.in_current_span());
        workers
    }

    /// Applies the results of the settlements, until nothing can start another.
    async fn finish_settlements(workers: Weak<Self>, settlements: Arc<Settlements>) {
        loop {
            settlements.signal.wait().await;
            let Some(workers) = workers.upgrade() else {
                return;
            };

            let (completed, now) = (settlements.poll(None), Instant::now());
            if let Some(deliveries) = workers.deliveries().filter(|_| !completed.is_empty()) {
                let mut state = lock(&deliveries);
                completed
                    .into_iter()
                    .for_each(|done| state.finish(done, now));
                workers.carry_out(&deliveries, state, now);
            }
        }
    }

    /// Starts the settlements and the workers that a change of `state` requires, and wakes the
    /// consumer's loop if it has work to do.
    ///
    /// Returns whether it has started or woken a task. Tokio runs that task next on this thread, so a
    /// handler that blocks would hold it up.
    pub(super) fn carry_out<'a>(
        self: &Arc<Self>,
        deliveries: &'a Mutex<Deliveries>,
        mut state: MutexGuard<'a, Deliveries>,
        now: Instant,
    ) -> bool {
        // A source and an observer are never called under the lock.
        let mut has_woken = false;
        while let Some(settling) = state.next_settlement(&self.stop) {
            drop(state);
            match self.settle(settling) {
                Settled::AtOnce(done) => {
                    state = lock(deliveries);
                    state.finish(done, now);
                }
                Settled::Later { others } => {
                    has_woken |= self.are_settlements_woken();
                    state = lock(deliveries);
                    others.into_iter().for_each(|done| state.finish(done, now));
                }
            }
        }

        let new_workers = state.add_workers(|| self.may_start(now), now);
        let needs_loop = state.needs_loop(now);
        drop(state);

        for _ in 0..new_workers {
            self.spawn_worker();
        }
        if needs_loop {
            self.changed.notify_one();
        }
        has_woken || new_workers > 0 || needs_loop
    }

    /// Reads the deadline itself, because handlers may keep the consumer's loop from running.
    fn may_start(&self, now: Instant) -> bool {
        self.stop.deadline().is_none_or(|deadline| now < deadline)
    }

    fn are_settlements_woken(&self) -> bool {
        self.settlements
            .upgrade()
            .is_some_and(|it| it.signal.is_set())
    }

    fn settle(self: &Arc<Self>, settling: Settling) -> Settled {
        let workers = Arc::clone(self);
        let running = async move { settling.run(&*workers.observer, workers.abandoned()).await };
        let mut running = Box::pin(running);
        let polled = running
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()));
        if let Poll::Ready(done) = polled {
            return Settled::AtOnce(done);
        }

        let settlements = self.settlements.upgrade();
        let others = settlements.map_or_else(Vec::new, |it| it.poll(Some(running)));
        Settled::Later { others }
    }

    fn spawn_worker(self: &Arc<Self>) {
        let workers = Arc::clone(self);
        let working = async move {
            loop {
                match workers.is_single_threaded {
                    // The caller's task can then act on a handler's result before the next one starts.
                    true => yield_now().await,
                    // This also wakes an idle thread, which takes over the runtime's timers and
                    // sockets. A handler that blocks at once could otherwise stop them.
                    false => requeue().await,
                }
                if workers.take_turn().await.is_none() {
                    return;
                }
            }
        };
        tokio::spawn(working.in_current_span());
    }

    /// Handles deliveries until other tasks should run. Returns `None` if the worker has ended.
    async fn take_turn(self: &Arc<Self>) -> Option<()> {
        let began = Instant::now();
        let mut now = began;
        loop {
            let (started, has_woken) = self.start_next(now)?;
            if has_woken && !self.is_single_threaded {
                requeue().await;
                now = Instant::now();
            }

            let is_cancelled = has_woken && (self.deliveries().is_none() || !self.may_start(now));
            let (settlement, has_waited) = if is_cancelled {
                (None, false)
            } else {
                let mut handling = pin!(self.handle(&started.received));
                match poll_immediate(&mut handling).await {
                    Some(settlement) => (settlement, false),
                    None => (handling.await, true),
                }
            };
            let started_at = std::mem::replace(&mut now, Instant::now());
            let handled = Handled {
                started,
                settlement,
                ran: now - started_at,
            };

            let has_woken = self.end_handler(handled, now)?;
            if self.is_single_threaded || has_waited || has_woken || now - began >= MAX_TURN {
                return Some(());
            }
            now = Instant::now();
        }
    }

    /// Applies a handler's result. Returns whether that has woken a task, or `None` if the worker
    /// has ended.
    fn end_handler(self: &Arc<Self>, handled: Handled, now: Instant) -> Option<bool> {
        let Some(deliveries) = self.deliveries() else {
            // The consumer was dropped, but an acknowledgement still prevents a duplicate.
            self.settle(handled.into_final_settlement()?);
            return None;
        };

        let mut state = lock(&deliveries);
        state.handler_ended(handled, now);
        let continues = state.keep_worker();
        let has_woken = self.carry_out(&deliveries, state, now);
        continues.then_some(has_woken)
    }

    /// Takes the next ready delivery, and tells whether that has woken a task. Returns `None` if the
    /// worker has ended.
    fn start_next(self: &Arc<Self>, now: Instant) -> Option<(Started, bool)> {
        let (deliveries, may_start) = (self.deliveries()?, self.may_start(now));
        let mut state = lock(&deliveries);
        let started = state.start_next(may_start, now);
        let has_woken = self.carry_out(&deliveries, state, now);
        Some((started?, has_woken))
    }

    /// Returns the handler's result, or `None` if a shutdown has cancelled it.
    async fn handle(&self, received: &Received) -> Option<Settlement> {
        let handling = async {
            tokio::select! {
                biased;
                settlement = self.run_handler(received) => Some(settlement),
                () = self.cancelled(received) => None,
            }
        };
        // Dropping a handler's future can panic too.
        let settlement = AssertUnwindSafe(handling).catch_unwind().await;
        settlement.unwrap_or_else(|_| Some(self.settings.retry_later(received)))
    }

    /// Runs the handler until its timeout. After a panic or a timeout, the message is retried later.
    async fn run_handler(&self, received: &Received) -> Settlement {
        let _watched = self.overruns.start(received);
        let span = tracing::error_span!("handler", message_id = received.id());
        // Call the handler inside the async block, because `handle` may also panic before it
        // returns a future.
        let handling = AssertUnwindSafe(async { self.handler.handle(received.clone()).await });
        let handling = handling.catch_unwind().instrument(span);
        match timeout(self.settings.handler_timeout, handling).await {
            Ok(Ok(settlement)) => return settlement,
            Ok(Err(_)) => catch_recorder_panic(|| self.observer.handler_panicked(received)),
            Err(_) => catch_recorder_panic(|| self.observer.handler_timed_out(received)),
        }
        self.settings.retry_later(received)
    }
}
