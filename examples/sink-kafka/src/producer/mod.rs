//! Stores records through the librdkafka producers that sinks share.
//!
//! | Module | Role |
//! |---|---|
//! | `set` | The few producers of one set of settings, and the choice of one for each topic |
//! | `shared` | One of them: its lock, and the task that opens it and looks its topics up |
//! | `state` | Decides when a topic is looked up, and when its records enter the producer |
//! | `window` | Limits the work that has entered, so that it ends within the timeout |
//! | `client` | What the state needs from a client, and which records a topic has in it |
//! | `native` | The librdkafka client, which is replaced when `wear` says so |
//! | `backlog` | Applies the queue's limits to each sink |
//!
//! A record first *waits* in the state, and then *enters* the client, which *reports* its result.
//!
//! # Invariants
//!
//! The test module `simulation` checks these in seeded runs.
//!
//! 1. **Each record has one result.** It is `Ok` only if a broker has confirmed the record, which
//!    `tests/it/unconfirmed.rs` checks with librdkafka itself.
//! 2. **A record that fails as `NotStored` never entered a client**, or a broker has rejected it. A
//!    record whose caller leaves while it waits never enters.
//! 3. **A topic keeps its order across clients.** The records of a partition are stored in the order
//!    of their submission to a producer, even if its client is replaced. No other sink overtakes the
//!    expired records of a sink that drains, or the records that a drain or a drop leaves.
//! 4. **No topic starves.** Under overload, each topic still has records confirmed. A topic that is
//!    deleted and created again recovers.
//! 5. **One sink's failures stop no other sink.** Without overload, a send to a healthy partition
//!    succeeds. The exceptions are the wait that invariant 3 requires, and a fatal error of the client.

mod backlog;
mod client;
mod fan_out;
mod headers;
mod native;
mod record;
mod set;
mod settings;
mod shared;
#[cfg(test)]
mod simulation;
mod state;
mod topic_key;
mod wear;
mod window;

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use dispatch_api::{ErrorClass, SinkError};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::future_producer::Delivery;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use self::backlog::Backlog;
use self::client::Report;
pub(crate) use self::record::Record;
use self::set::Membership;
pub(crate) use self::set::ProducerSet;
pub(crate) use self::settings::Settings;
use crate::errors;

/// The interval at which a flush asks the producer to stop waiting for full batches.
const HURRY_INTERVAL: Duration = Duration::from_millis(100);

/// Limits the checks that ask leaders at once, because each blocks a thread. It is half of
/// Tokio's default limit on such threads.
static LEADER_CHECKS: Semaphore = Semaphore::const_new(256);

/// One sink's use of a producer for its topic.
pub(crate) struct TopicProducer {
    topic: String,
    set: Arc<ProducerSet>,
    /// A topic joins a producer on its first use, so that unused sinks do not unbalance the set.
    membership: OnceLock<Arc<Membership>>,
    backlog: Arc<Backlog>,
}

impl TopicProducer {
    pub(crate) fn new(topic: &str, set: Arc<ProducerSet>) -> Self {
        Self {
            topic: topic.to_owned(),
            backlog: Backlog::new(set.limits),
            set,
            membership: OnceLock::new(),
        }
    }

    fn membership(&self) -> &Membership {
        self.membership.get_or_init(|| self.set.join(&self.topic))
    }

    /// Checks that the topic exists, and that its leaders respond at their advertised addresses.
    pub(crate) async fn check(&self, deadline: Instant) -> Result<(), SinkError> {
        self.look_up(deadline).await?;

        let client = self.membership().producer.state().client();
        let topic = self.topic.clone();
        let asking = async move {
            // A client that was replaced since the lookup leaves nothing to ask with.
            let Some(client) = client else { return true };
            let permit = LEADER_CHECKS.acquire().await;
            let asked = spawn_blocking(move || {
                let _permit = permit;
                client.reaches_leaders(&topic, deadline.into_std())
            });
            asked.await.unwrap_or(false)
        };
        match timeout_at(deadline, asking).await {
            Ok(true) => Ok(()),
            _ => Err(errors::leader_unreachable(&self.topic)),
        }
    }

    /// Asks the brokers whether the topic exists, even if it was found before.
    async fn look_up(&self, deadline: Instant) -> Result<(), SinkError> {
        let Membership { producer, topic } = self.membership();
        let (caller, answer) = oneshot::channel();
        let asked = producer.change(|state| state.request_lookup(*topic, caller));

        match timeout_at(deadline, answer).await {
            Ok(Ok(found)) => found,
            _ => Err(producer.state().still_waiting(*topic, asked)),
        }
    }

    /// Stores a record, and returns when the brokers have acknowledged it. Concurrent records are
    /// stored in the order of their first poll.
    ///
    /// # Errors
    ///
    /// Returns an error with the class and outcome that [`errors::failed`] assigns, or a timeout,
    /// connection or configuration error.
    pub(crate) async fn store(
        &self,
        record: &Record,
        deadline: Instant,
    ) -> Result<Delivery, SinkError> {
        let error = match self.submit(record, deadline).await {
            Err(error) if error.code() == "Timeout" => error,
            stored => return stored,
        };

        // librdkafka reports a missing topic as a timeout. Boxed, to keep the future of every send
        // small.
        match Box::pin(self.look_up(deadline)).await {
            Err(cause)
                if cause.class() == ErrorClass::Config
                    && cause.code() != "AuthenticationFailed" =>
            {
                Err(cause)
            }
            _ => Err(error),
        }
    }

    async fn submit(&self, record: &Record, deadline: Instant) -> Report {
        let Some(slot) = self.backlog.try_add(record.payload_len()) else {
            return Err(errors::failed(Code::QueueFull, &self.topic, false));
        };
        let membership = self.membership();
        let Membership { producer, topic } = membership;

        let (caller, mut report) = oneshot::channel();
        let number = producer
            .change(|state| state.submit(*topic, record, slot, caller, deadline, Instant::now()));
        let mut waiting = WithdrawOnDrop { membership, number };

        let report = match timeout_at(deadline, &mut report).await {
            Ok(report) => report.ok(),
            Err(_) => {
                producer.change(|state| state.expire(*topic, number, Instant::now()));
                report.try_recv().ok()
            }
        };
        waiting.number = None;
        report.unwrap_or_else(|| Err(errors::timeout()))
    }

    /// Tells the producer that the sink is being replaced. The caller repeats this until the drain ends.
    pub(crate) fn announce_drain(&self) {
        if let Some(membership) = self.membership.get()
            && self.backlog.records() > 0
        {
            let Membership { producer, topic } = &**membership;
            producer.state().announce_drain(*topic, Instant::now());
        }
    }

    /// Sends the sink's records and waits for them until the deadline. Each record that remains
    /// unsent reports its own error through its delivery.
    pub(crate) async fn flush(&self, deadline: Instant) {
        let Some(membership) = self.membership.get() else {
            return;
        };
        let _draining = EndDrainOnDrop {
            membership,
            backlog: &self.backlog,
        };

        while self.backlog.records() > 0 && Instant::now() < deadline {
            self.announce_drain();
            membership.producer.state().hurry();
            let until = deadline.min(Instant::now() + HURRY_INTERVAL);
            let _ = timeout_at(until, self.backlog.emptied()).await;
        }
    }
}

impl Drop for TopicProducer {
    fn drop(&mut self) {
        if let Some(membership) = self.membership.get() {
            let Membership { producer, topic } = &**membership;
            producer.change(|state| state.abandon(*topic, &self.backlog));
        }
    }
}

impl fmt::Debug for TopicProducer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TopicProducer")
            .field("topic", &self.topic)
            .finish_non_exhaustive()
    }
}

/// Keeps the record of a cancelled delivery from entering the producer.
struct WithdrawOnDrop<'a> {
    membership: &'a Membership,
    /// The record's number, if it had to wait.
    number: Option<u64>,
}

impl Drop for WithdrawOnDrop<'_> {
    fn drop(&mut self) {
        let Membership { producer, topic } = self.membership;
        if let Some(number) = self.number {
            producer.state().withdraw(*topic, number);
        }
    }
}

/// Makes the sink's successors wait for the records that a flush leaves, even if it is cancelled.
struct EndDrainOnDrop<'a> {
    membership: &'a Membership,
    backlog: &'a Backlog,
}

impl Drop for EndDrainOnDrop<'_> {
    fn drop(&mut self) {
        let Membership { producer, topic } = self.membership;
        producer.state().end_drain(*topic, self.backlog);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
