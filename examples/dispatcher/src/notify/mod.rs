//! Sends the problems of the status to the sinks of `[notify]`.
//!
//! Notifications bypass the store and the dispatcher, so they can report the store's failure.
//!
//! The outages of each shared sink, and the rejections of each source in the configuration file, are
//! separate problems. So are those of up to three sinks and three sources of single tenants. Further
//! ones share one problem per kind, as do more than three sinks that fail together, and stay in it
//! until they recover. A message lists up to 100 sinks, sources and tenants each.
//!
//! A problem is sent again when it becomes critical, and at a limited rate when it
//! affects a sink, source or tenant that has not been reported. A restart does not repeat a message.
//!
//! While a notification is being retried, later changes are not queued: the sink receives the current
//! state once it works. The failure is itself a warning, which the other notification sinks receive.
//! After a permanent rejection, that warning lasts until the next success or reload.

mod ending;
mod machine;
mod notice;
mod roles;
mod scopes;
mod spread;
#[cfg(test)]
mod tests;
mod turn;
mod watch;

use std::time::Duration;

use dispatch_api::dispatch::Stop;
use dispatch_api::plugin::{HostServices, RateLimitedLog};
use dispatch_api::routes::NamedSink;
use dispatch_api::{DeliveryContext, Envelope, ErrorClass, Outcome, SinkError, deliver_contained};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::machine::{Attempt, Machine, Round};
use self::notice::Sender;
use self::turn::Turn;
use self::watch::{Book, Context, Rules};
use crate::config::{NotifyLevel, NotifySettings};
use crate::model::Failure;
use crate::status::{Inspector, Level, Problem, ProblemKind};
use crate::store::{LastError, StoreError, reason};

const MIN_INTERVAL: Duration = Duration::from_millis(250);
const MAX_INTERVAL: Duration = Duration::from_secs(5);
const ROUND_TIMEOUT: Duration = Duration::from_secs(10);
const SEND_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a node that shuts down waits for the notifications in flight, and then for the store.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns after `stop`, once the store knows which notifications were sent.
pub(crate) async fn run(inspector: &Inspector, instance: &str, stop: &Stop) {
    let mut notifier = Notifier {
        inspector,
        sender: Sender::new(instance, &inspector.services),
        started: Instant::now(),
        machine: Machine::default(),
        turn: Turn::default(),
        in_flight: JoinSet::new(),
        has_attempted: false,
        store_log: RateLimitedLog::new(),
        sink_log: RateLimitedLog::new(),
    };
    tokio::select! {
        () = notifier.watch() => {}
        () = stop.requested() => {}
    }
    notifier.drain().await;
}

/// Sends one test notification, for `check --live`.
pub(crate) async fn send_test(
    sink: &NamedSink,
    instance: &str,
    services: &HostServices,
) -> Result<(), SinkError> {
    send(sink, &Sender::new(instance, services).test_hook(services)).await
}

async fn send(sink: &NamedSink, hook: &Envelope) -> Result<(), SinkError> {
    let context = DeliveryContext::direct();
    match timeout(SEND_TIMEOUT, deliver_contained(&**sink, hook, &context)).await {
        Ok(result) => result.map(drop),
        Err(_) => Err(SinkError::transient(
            Outcome::Unknown,
            "NoAnswer",
            "no response from the destination: timed out",
        )),
    }
}

struct Notifier<'a> {
    inspector: &'a Inspector,
    sender: Sender,
    started: Instant,
    machine: Machine,
    turn: Turn,
    in_flight: JoinSet<(Attempt, Result<(), SinkError>)>,
    has_attempted: bool,
    store_log: RateLimitedLog,
    sink_log: RateLimitedLog,
}

impl Notifier<'_> {
    /// Never returns.
    async fn watch(&mut self) {
        loop {
            let interval = match self.inspector.live.notify_settings() {
                Some(settings) => {
                    self.run_round(&settings).await;
                    (settings.after / 10).clamp(MIN_INTERVAL, MAX_INTERVAL)
                }
                None => {
                    let store = self.inspector.store.backend();
                    store.own_notes().failing_sinks.clear();
                    Duration::from_secs(1)
                }
            };
            tokio::select! {
                () = sleep(interval) => {}
                Some(Ok((attempt, result))) = self.in_flight.join_next() => {
                    self.finish(&attempt, result);
                }
            }
        }
    }

    async fn run_round(&mut self, settings: &NotifySettings) {
        let rules = Rules {
            sinks: Vec::from_iter(settings.sinks.iter().map(|sink| sink.name().to_owned())),
            level: match settings.level {
                NotifyLevel::Warning => Level::Warning,
                NotifyLevel::Critical => Level::Critical,
            },
            after: settings.after,
        };

        let round = match timeout(ROUND_TIMEOUT, self.consult_store(settings, &rules)).await {
            Ok(Ok(round)) => round,
            Ok(Err(error)) => {
                if let Some(count) = self.store_log.due() {
                    tracing::warn!(%error, count, "cannot read or write the state of notifications");
                }
                Round::StoreFailed(Box::new(unresponsive_store()))
            }
            Err(_) => Round::StoreFailed(Box::new(unresponsive_store())),
        };
        if matches!(round, Round::StoreFailed(_)) {
            // Nobody can write during an outage, so that says nothing about the leader.
            self.turn = Turn::default();
        }

        let attempts = self.decide(settings, &rules, |machine, context| {
            machine.conclude(context, round)
        });
        // Another node may have sent the notice. A rejection stands until a success or a reload.
        self.inspector
            .store
            .backend()
            .own_notes()
            .failing_sinks
            .retain(|sink, error| {
                rules.sinks.contains(sink)
                    && (error.class == ErrorClass::Permanent.as_str()
                        || self.machine.is_retrying(sink))
            });

        for attempt in attempts {
            let mut sinks = settings.sinks.iter();
            let sink = sinks.find(|sink| sink.name() == attempt.sink);
            let sink = sink.expect("the rules name only these sinks").clone();
            let hook = self.sender.hook(&attempt.notice);
            self.in_flight
                .spawn(async move { (attempt, send(&sink, &hook).await) });
        }
    }

    fn decide<T>(
        &mut self,
        settings: &NotifySettings,
        rules: &Rules,
        decide: impl FnOnce(&mut Machine, &Context<'_>) -> T,
    ) -> T {
        let services = &self.inspector.services;
        let context = Context {
            rules,
            now: self.started.elapsed(),
            unix_ms: services.unix_ms() as i64,
            new_id: &|| services.new_envelope_id(),
            role_of: &|name| roles::role_of(name, self.inspector, settings),
        };
        decide(&mut self.machine, &context)
    }

    async fn consult_store(
        &mut self,
        settings: &NotifySettings,
        rules: &Rules,
    ) -> Result<Round, StoreError> {
        let store = self.inspector.store.backend();
        let is_leader = store.cluster().is_none_or(|cluster| cluster.is_leader());
        if !is_leader && store.fault().is_none() {
            let stored = self.load().await?;
            self.turn.observe(self.started.elapsed(), stored.revision);
            if !self.turn.is_available(self.started.elapsed()) {
                return self.follow(stored).await;
            }
        }

        let problems = self.inspector.scoped_problems().await?;
        let mut kinds = problems.iter();
        if let Some(failure) = kinds.find(|it| it.kind == ProblemKind::StoreUnavailable) {
            return Ok(Round::StoreFailed(Box::new(failure.clone())));
        }

        let stored = self.load().await?;
        let now = self.started.elapsed();
        self.turn.observe(now, stored.revision);
        if !is_leader && !self.turn.is_available(now) {
            return self.follow(stored).await;
        }

        let book = self.decide(settings, rules, |machine, context| {
            machine.plan(context, problems, &stored.book)
        });
        if book != stored.book || (store.cluster().is_some() && self.turn.needs_write(now)) {
            if !self.save(&stored, &book).await? {
                return Ok(Round::Overtaken);
            }
            if !is_leader && !self.turn.is_own() {
                tracing::warn!(
                    "the leader sends no notifications, so this node does; check that every node \
                     has [notify]"
                );
            }
            self.turn.record_write(now, stored.revision + 1);
        }
        Ok(Round::Led(book))
    }

    /// Records the notices that this node has sent in the leader's place.
    async fn follow(&self, stored: StoredBook) -> Result<Round, StoreError> {
        let book = self.machine.with_sent(&stored.book);
        if book != stored.book {
            self.save(&stored, &book).await?;
        }
        let mut older_nodes = 0;
        if book.notices().any(|notice| !notice.is_sent) {
            // This node is listed first.
            let nodes = self.inspector.store.router().rollout().await?.nodes;
            let older = nodes
                .iter()
                .filter(|it| !it.has_lapsed && it.id < nodes[0].id);
            older_nodes = older.count() as u32;
        }
        Ok(Round::Followed {
            book: stored.book,
            older_nodes,
        })
    }

    async fn load(&self) -> Result<StoredBook, StoreError> {
        let state = self.inspector.store.backend().notification_state().await?;
        let book = state.json.as_deref().map(serde_json::from_str);
        let book = book.transpose().unwrap_or_else(|error| {
            if self.store_log.due().is_some() {
                tracing::warn!(%error, "the state of notifications is corrupt; starting over");
            }
            None
        });
        Ok(StoredBook {
            revision: state.revision,
            book: book.unwrap_or_default(),
        })
    }

    /// Returns false if another node has changed the book.
    async fn save(&self, stored: &StoredBook, book: &Book) -> Result<bool, StoreError> {
        let json = serde_json::to_string(book).expect("the book has only string keys");
        let store = self.inspector.store.backend();
        store
            .replace_notification_state(stored.revision, &json)
            .await
    }

    fn finish(&mut self, attempt: &Attempt, result: Result<(), SinkError>) {
        let (sink, notice) = (&*attempt.sink, &attempt.notice);
        match &result {
            Ok(()) => {
                let (event, kind) = (notice.event, notice.subject.kind);
                tracing::info!(sink, ?event, ?kind, "sent a notification");
            }
            Err(error) if error.class() == ErrorClass::Permanent => {
                let (code, reason) = (error.code(), reason(error));
                tracing::error!(sink, code, reason, "a sink rejected a notification");
            }
            Err(error) => {
                if let Some(count) = self.sink_log.due() {
                    let (code, reason) = (error.code(), reason(error));
                    tracing::warn!(
                        sink,
                        code,
                        reason,
                        count,
                        "cannot send a notification; retrying"
                    );
                }
            }
        }

        self.note(attempt, result.as_ref().err());
        self.has_attempted = true;
        let result = result.map_err(|error| error.class());
        self.machine.finish(self.started.elapsed(), attempt, result);
    }

    /// Shows the sink's failure in the status, or ends it.
    fn note(&self, attempt: &Attempt, error: Option<&SinkError>) {
        let now = self.inspector.services.unix_ms() as i64;
        let mut notes = self.inspector.store.backend().own_notes();
        let before = notes.failing_sinks.remove(&attempt.sink);
        // Two failing sinks would otherwise keep reporting each other.
        let is_echo =
            before.is_none() && attempt.notice.subject.kind == ProblemKind::NotificationFailing;
        if let Some(error) = error.filter(|_| !is_echo) {
            let since = before.map_or(now, |before| before.since);
            let error = LastError::new(Failure::new(attempt.notice.id, error), since, now);
            notes.failing_sinks.insert(attempt.sink.clone(), error);
        }
    }

    /// Keeps the next leader from sending the last notifications again.
    async fn drain(&mut self) {
        let finishing = async {
            while let Some(Ok((attempt, result))) = self.in_flight.join_next().await {
                self.finish(&attempt, result);
            }
        };
        let _ = timeout(DRAIN_TIMEOUT, finishing).await;
        if !self.has_attempted || self.inspector.store.backend().fault().is_some() {
            return;
        }

        let recording = async {
            loop {
                let stored = self.load().await?;
                let book = self.machine.with_sent(&stored.book);
                if book == stored.book || self.save(&stored, &book).await? {
                    return Ok::<_, StoreError>(());
                }
            }
        };
        if !matches!(timeout(DRAIN_TIMEOUT, recording).await, Ok(Ok(()))) {
            tracing::warn!("cannot record the last notifications; they may be sent again");
        }
    }
}

struct StoredBook {
    revision: i64,
    book: Book,
}

fn unresponsive_store() -> Problem {
    Problem::new(
        ProblemKind::StoreUnavailable,
        Level::Critical,
        "The store does not respond.",
        "Check the database. This server's log has the cause.",
    )
}
