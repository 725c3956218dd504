//! One shared producer: the lock of its state, and the task that does its waiting.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use dispatch_api::SinkError;
use dispatch_api::plugin::RuntimeThread;
use tokio::sync::Notify;
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep_until};

use super::client::{NativeResult, Ticket};
use super::lock;
use super::native::{NativeProducer, NativeTicket};
use super::settings::Settings;
use super::state::{Lookup, Next, State};
use crate::client::HandshakeErrors;
use crate::errors;

pub(super) struct SharedProducer {
    settings: Arc<Settings>,
    /// This producer's share of the lookups that its set runs at once.
    max_lookups: usize,
    state: Mutex<State<NativeProducer>>,
    /// Shared by successive clients, because they all use the same credentials.
    handshake_errors: HandshakeErrors,
    /// Runs the task, so that a caller on an idle runtime holds up no other.
    thread: Arc<RuntimeThread>,
    task: Mutex<Option<JoinHandle<()>>>,
    wake: Arc<Notify>,
}

impl SharedProducer {
    pub(super) fn new(
        settings: Arc<Settings>,
        max_lookups: usize,
        thread: Arc<RuntimeThread>,
    ) -> Arc<Self> {
        let handshake_errors = HandshakeErrors::default();
        let state = State::new(
            settings.timeout,
            settings.linger(),
            handshake_errors.clone(),
            Instant::now(),
        );
        Arc::new(Self {
            state: Mutex::new(state),
            settings,
            max_lookups,
            handshake_errors,
            thread,
            task: Mutex::default(),
            wake: Arc::default(),
        })
    }

    /// Locks the state, for a step that cannot give the task any work.
    pub(super) fn state(&self) -> MutexGuard<'_, State<NativeProducer>> {
        lock(&self.state)
    }

    /// Changes the state, and wakes the task if that has given it work.
    pub(super) fn change<T>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut State<NativeProducer>) -> T,
    ) -> T {
        let mut state = self.state();
        let output = change(&mut state);
        let needs_task = state.take_needs_task();
        drop(state);

        if needs_task {
            self.wake_task();
        }
        output
    }

    fn wake_task(self: &Arc<Self>) {
        let mut task = lock(&self.task);
        // Tokio panics if it cannot start any thread for blocking work, which ends the task and its
        // lookups.
        if task.take_if(|task| task.is_finished()).is_some() {
            self.state().replace_client();
        }

        if task.is_none() {
            let running = run(Arc::downgrade(self), Arc::clone(&self.wake));
            match self.thread.handle() {
                Ok(runtime) => *task = Some(runtime.spawn(running)),
                Err(error) => self.state().fail_all(&error),
            }
        }
        self.wake.notify_one();
    }

    /// Returns the work of creating a client, which does not keep this producer alive.
    fn open(self: &Arc<Self>) -> JoinHandle<Result<NativeProducer, SinkError>> {
        let (settings, owner) = (Arc::clone(&self.settings), Arc::downgrade(self));
        let handshake_errors = self.handshake_errors.clone();
        let on_report = move |ticket, result| {
            // Without an owner, no sink remains, and therefore no caller.
            if let Some(owner) = owner.upgrade() {
                owner.report(ticket, result);
            }
        };
        spawn_blocking(move || NativeProducer::open(&settings.config, handshake_errors, on_report))
    }

    fn report(self: &Arc<Self>, ticket: NativeTicket, result: NativeResult) {
        let Ticket {
            topic,
            slot,
            caller,
            unreported,
            admission,
        } = ticket;
        let report = self.change(|state| {
            drop(slot);
            state.conclude(topic, &unreported.client, admission, result, Instant::now())
        });
        let _ = caller.send(report);
    }
}

impl Drop for SharedProducer {
    fn drop(&mut self) {
        self.state().purge();
        if let Some(task) = lock(&self.task).take() {
            task.abort();
        }
    }
}

/// Serves the topics that wait. A lookup that has begun continues after its callers have left,
/// because their retries need its result.
async fn run(owner: Weak<SharedProducer>, wake: Arc<Notify>) {
    let mut queued = VecDeque::<Lookup<NativeProducer>>::new();
    let mut running = JoinSet::new();

    while let Some(producer) = owner.upgrade() {
        let next = producer.state().advance(Instant::now(), &mut queued);
        while running.len() < producer.max_lookups
            && let Some(lookup) = queued.pop_front()
        {
            let (owner, timeout) = (Weak::clone(&owner), producer.settings.timeout);
            running.spawn_blocking(move || {
                let began = Instant::now();
                let found = lookup.client.look_up(&lookup.name, timeout);
                if let Some(producer) = owner.upgrade() {
                    producer
                        .state()
                        .finish_lookup(lookup, found, began.elapsed(), Instant::now());
                }
            });
        }

        match next {
            Next::Open => {
                let opening = producer.open();
                drop(producer);
                let opened = opening.await;
                let opened = opened.unwrap_or_else(|_| Err(errors::not_connected(None)));
                if let Some(producer) = owner.upgrade() {
                    producer.state().finish_opening(opened);
                }
            }
            Next::Wait { until } => {
                drop(producer);
                tokio::select! {
                    () = wake.notified() => {}
                    Some(_) = running.join_next() => {}
                    () = wait_until(until) => {}
                }
            }
        }
    }
}

async fn wait_until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}
