//! The scenario of every row: send, fail some messages, restart, and read as a second group.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::{Delivery, SettleError, SourceExt as _, Subscription};
use dispatch_api::plugin::{CheckStatus, HostServices};
use dispatch_api::{ErrorClass, Sink as _};
use serde_json::json;
use sink_nats::{NatsSource, SourceOptions};
use tokio::time::{Instant, sleep};

use super::broker::Broker;
use super::row::{By, Event, Filters, Row};
use super::warnings;
use crate::support::{ctx, envelope_of, sink};
use crate::wait::HANG_TIMEOUT;

const BODIES: [&str; 6] = ["bad-1", "good-1", "bad-2", "good-2", "bad-3", "good-3"];

/// With this number, one message has a dead letter, and another has failed once.
const DELIVERIES_BEFORE_RESTART: usize = 4;

const POLL: Duration = Duration::from_millis(100);

pub(super) async fn run(row: Row) {
    let (row, broker) = (&row, &Broker::start().await);
    let mut first = Group::new(row, broker, "first", "hooks.a");
    let mut second = match row.filters {
        Filters::Disjoint => Group::new(row, broker, "second", "hooks.b"),
        Filters::None | Filters::Same => Group::new(row, broker, "second", "hooks.a"),
    };

    create_streams(row, broker).await;
    // A consumer replays only the messages that precede it.
    let sends_first = matches!(
        row.event,
        Event::SendsPrecedeConsumers | Event::SendsAreSpread
    );
    if !sends_first {
        create_consumers(&first, &second).await;
    }
    let sink_warnings = diagnose(broker).await;

    second.confirmed = send(row, broker, second.subject).await;
    first.confirmed = match row.filters {
        Filters::Disjoint => send(row, broker, first.subject).await,
        Filters::None | Filters::Same => second.confirmed.clone(),
    };
    if sends_first {
        create_consumers(&first, &second).await;
    }

    first
        .consume(first.open().await, DELIVERIES_BEFORE_RESTART)
        .await;
    first.consume(first.restart().await, usize::MAX).await;
    second.consume(second.open().await, usize::MAX).await;

    assert_eq!(
        first.is_stalled,
        row.stall.is_some(),
        "whether the group stalls"
    );
    if !row.may_discard {
        first.assert_nothing_lost().await;
    }
    // The settings of one consumer do not excuse the loss of another.
    if !row.may_discard || row.consumer.is_some() || row.event == Event::MaxDeliverIsSet {
        second.assert_nothing_lost().await;
    }
    assert_warnings(row, By::Sink, &sink_warnings);
    assert_warnings(row, By::Source, &warnings::about(&first.durable));
}

async fn create_streams(row: &Row, broker: &Broker) {
    match &row.dead {
        Some(dead) => {
            broker
                .create_stream("HOOKS", &["hooks.>"], &row.stream)
                .await;
            broker.create_stream("DEAD", &["dead.>"], dead).await;
        }
        None => {
            broker
                .create_stream("HOOKS", &["hooks.>", "dead.>"], &row.stream)
                .await;
        }
    }
    if let Some(copy) = &row.copy {
        broker.create_stream("COPY", &[], copy).await;
    }
}

async fn create_consumers(first: &Group<'_>, second: &Group<'_>) {
    if let Some(settings) = &first.row.consumer {
        first
            .broker
            .put_consumer(first.stream, &first.durable, settings)
            .await;
    }
    first.open().await.close().await;
    second.open().await.close().await;
}

async fn diagnose(broker: &Broker) -> Vec<String> {
    let sink = sink(
        &broker.server.address(),
        &json!({"subject": "hooks.{tenant_id}"}),
    );
    let diagnosis = sink.diagnose(Instant::now() + HANG_TIMEOUT).await;
    assert!(matches!(diagnosis.status, CheckStatus::Ok), "{diagnosis:?}");
    diagnosis.warnings
}

/// Returns the confirmed bodies, once the groups can read them.
async fn send(row: &Row, broker: &Broker, subject: &str) -> Vec<&'static str> {
    let timeout_ms = if row.send_error == Some("Timeout") {
        1_500
    } else {
        60_000
    };
    let options = json!({"subject": subject, "format": "raw", "timeout_ms": timeout_ms});
    let sink = sink(&broker.server.address(), &options);

    let mut confirmed = Vec::new();
    let mut last_error = None;
    for body in BODIES {
        match sink.deliver(&envelope_of(body), &ctx()).await {
            Ok(_) => confirmed.push(body),
            Err(error) => {
                assert!(
                    !error.text().contains("discard old"),
                    "harmful advice: {error}"
                );
                last_error = Some(error.code().to_owned());
            }
        }
        if row.event == Event::SendsAreSpread {
            sleep(10 * POLL).await;
        }
    }
    assert_eq!(last_error.as_deref(), row.send_error);

    while row.copy.is_some() && broker.bodies("COPY", subject).await.len() < confirmed.len() {
        sleep(POLL).await;
    }
    confirmed
}

fn assert_warnings(row: &Row, by: By, found: &[String]) {
    let Some(expected) = row.warning.filter(|it| it.by == by || it.by == By::Both) else {
        return assert!(found.is_empty(), "{by:?} warns: {found:?}");
    };

    let setting = expected.setting;
    let is_named = !found.is_empty() && found.iter().all(|it| it.contains(setting));
    assert!(is_named, "{by:?} must warn of {setting}: {found:?}");
    let is_documented = include_str!("../../../README.md").contains(&format!("{setting}`"));
    assert!(is_documented, "the README must name {setting}");
}

/// An application with its own consumer and dead-letter subject, whose handler fails bad messages.
struct Group<'a> {
    row: &'a Row,
    broker: &'a Broker,
    stream: &'static str,
    durable: String,
    subject: &'static str,
    dead_letter: String,
    confirmed: Vec<&'static str>,
    handled: BTreeSet<String>,
    dropped: BTreeSet<String>,
    is_stalled: bool,
}

impl<'a> Group<'a> {
    fn new(row: &'a Row, broker: &'a Broker, name: &str, subject: &'static str) -> Self {
        Self {
            row,
            broker,
            stream: if row.copy.is_some() { "COPY" } else { "HOOKS" },
            durable: format!("{}-{name}", row.name),
            subject,
            dead_letter: format!("dead.{name}"),
            confirmed: Vec::new(),
            handled: BTreeSet::new(),
            dropped: BTreeSet::new(),
            is_stalled: false,
        }
    }

    /// Subscribes as a new process with `until_empty` does.
    async fn open(&self) -> Arc<dyn Subscription> {
        let servers = [self.broker.server.address()];
        let mut options = SourceOptions::new(servers, self.stream, &self.durable);
        options.timeout_ms = Some(60_000);
        options.filter_subject = match self.row.filters {
            Filters::None => None,
            Filters::Same | Filters::Disjoint => Some(self.subject.to_owned()),
        };

        let source = NatsSource::new(&options, &HostServices::new()).unwrap();
        let source = source.max_attempts(2).dead_letter(&self.dead_letter);
        let subscription = source.open().await.unwrap();
        subscription.limit_wait(POLL);
        subscription
    }

    async fn restart(&self) -> Arc<dyn Subscription> {
        while self.row.event == Event::ConsumerExpires && self.count("num_pending").await.is_some()
        {
            sleep(POLL).await;
        }

        let subscription = self.open().await;
        if self.row.event == Event::MaxDeliverIsSet {
            let settings = json!({"max_deliver": 1});
            self.broker
                .put_consumer(self.stream, &self.durable, &settings)
                .await;
        }
        subscription
    }

    /// Handles up to `left` deliveries, until the source is empty or reports the row's error.
    async fn consume(&mut self, subscription: Arc<dyn Subscription>, mut left: usize) {
        while left > 0 && !self.is_stalled {
            match subscription
                .receive(NonZeroUsize::MIN)
                .await
                .map(|mut it| it.pop())
            {
                Ok(Some(delivery)) => {
                    left -= 1;
                    if let Err(error) = self.handle(delivery).await {
                        self.is_stalled = self.row.stall == Some(error.code());
                        assert!(self.is_stalled, "{error:?}");
                    }
                }
                // A retry can take longer than a poll.
                Ok(None) if self.count("num_ack_pending").await > Some(0) => {}
                Ok(None) => break,
                Err(error) => {
                    let text = format!("{}: {}", error.code(), error.text());
                    self.is_stalled = self.row.stall.is_some_and(|it| text.contains(it));
                    let can_pass =
                        self.row.stall.is_none() && error.class() == ErrorClass::Transient;
                    assert!(
                        self.is_stalled || can_pass || error.code() == "MessagesWithheld",
                        "{text}"
                    );
                }
            }
        }
        subscription.close().await;
    }

    async fn handle(&mut self, delivery: Box<dyn Delivery>) -> Result<(), SettleError> {
        let body = String::from_utf8_lossy(delivery.received().body()).into_owned();
        if body.starts_with("good") {
            self.handled.insert(body);
            delivery.ack().await
        } else if self.dropped.contains(&body) {
            // A dead letter that returns through a mirror would otherwise circulate forever.
            delivery.ack().await
        } else if delivery.received().is_last_attempt() {
            self.dropped.insert(body);
            delivery.drop_message().await
        } else {
            delivery.retry_after(Duration::ZERO).await
        }
    }

    /// Returns one of the consumer's counts, or `None` if the consumer does not exist.
    async fn count(&self, name: &str) -> Option<u64> {
        self.broker.consumer(self.stream, &self.durable).await[name].as_u64()
    }

    async fn assert_nothing_lost(&self) {
        let stream = if self.row.dead.is_some() {
            "DEAD"
        } else {
            "HOOKS"
        };
        let mut done = self.handled.clone();
        done.extend(self.broker.bodies(stream, &self.dead_letter).await);
        let missing: Vec<_> = self
            .confirmed
            .iter()
            .filter(|it| !done.contains(**it))
            .collect();

        let mut pending = 0;
        if self.is_stalled {
            pending += self.count("num_pending").await.unwrap();
            pending += self.count("num_ack_pending").await.unwrap();
        }
        assert!(
            missing.len() as u64 == pending,
            "{} misses {missing:?}, with {pending} pending",
            self.durable
        );
    }
}
