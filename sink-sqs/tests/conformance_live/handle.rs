//! Cases for the calls of `SqsQueue`. They rely only on what SQS promises, and are never repeated.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::ErrorClass;
use dispatch_api::plugin::ErrorChain;
use futures_util::future::{LocalBoxFuture, try_join_all};
use serde_json::json;
use sink_sqs::{Batch, Consumer, Depth, HostServices, Outgoing, Received, SqsQueue};
use sink_testkit::conformance::{Checked, ExtraCase, Failure, FixtureError, check, check_eq};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::queues::Queues;
use crate::service::{Client, Kind};

const SECOND: Duration = Duration::from_secs(1);
/// The time in which expected messages must arrive.
const TIMEOUT: Duration = Duration::from_secs(60);
/// More than two requests hold.
const MESSAGES: usize = 25;
const GROUPS: usize = 3;

struct Case {
    id: &'static str,
    rule: &'static str,
    run: fn(&Subject) -> LocalBoxFuture<'_, Checked>,
}

const CASES: &[Case] = &[
    Case {
        id: "sent_messages_are_received_and_deleted",
        rule: "`receive` returns what `send` stored, in order within a FIFO group, and `ack` deletes it",
        run: |it| Box::pin(it.sent_messages_are_received_and_deleted()),
    },
    Case {
        id: "a_retried_batch_returns",
        rule: "a batch is redelivered after `retry_after`, long before its visibility timeout",
        run: |it| Box::pin(it.a_retried_batch_returns()),
    },
    Case {
        id: "a_consumer_handles_every_message",
        rule: "`run_until` handles every message, in order within a FIFO group",
        run: |it| Box::pin(it.a_consumer_handles_every_message()),
    },
    Case {
        id: "a_missing_queue_fails_each_call",
        rule: "every call but `create` reports a missing queue as a configuration error",
        run: |it| Box::pin(it.a_missing_queue_fails_each_call()),
    },
    Case {
        id: "a_queue_and_its_dead_letter_queue_are_managed",
        rule: "`create` applies a redrive policy, `attributes` shows it, and `purge` empties a queue",
        run: |it| Box::pin(it.a_queue_and_its_dead_letter_queue_are_managed()),
    },
];

/// Returns each case for a standard and for a FIFO queue.
pub(crate) fn cases(queues: &Arc<Queues>) -> Vec<ExtraCase> {
    let mut cases = Vec::new();
    for (mode, suffix) in [("standard-handle", ""), ("fifo-handle", ".fifo")] {
        for (number, case) in CASES.iter().enumerate() {
            let queues = Arc::clone(queues);
            let run = move || {
                let name = format!("{}handle-{number}{suffix}", queues.prefix);
                let subject = Subject::new(&queues, &name);
                async move { (case.run)(&subject?).await }
            };
            cases.push(ExtraCase::new(
                format!("{mode}::{}", case.id),
                case.rule,
                run,
            ));
        }
    }
    cases
}

/// A handle that knows only the name of its queue.
struct Subject {
    queue: SqsQueue,
    queues: Arc<Queues>,
}

impl Subject {
    fn new(queues: &Arc<Queues>, name: &str) -> Checked<Self> {
        let options = json!({ "queue": name, "wait_ms": 1_000, "visibility_ms": 600_000 });
        let options = queues.service.configure(options);
        let queue = SqsQueue::from_options(&options, &HostServices::new());
        Ok(Self {
            queue: queue.map_err(failed("build"))?,
            queues: Arc::clone(queues),
        })
    }

    async fn sent_messages_are_received_and_deleted(&self) -> Checked {
        self.create_with(MESSAGES).await?;
        self.wait_for_depth("all messages", async |depth| {
            Ok(depth.visible >= MESSAGES as u64)
        })
        .await?;

        let mut numbers = Vec::new();
        while !is_complete(&numbers) {
            let batch = self.next_batch().await?;
            for message in batch.messages() {
                check_eq("the attribute", &Some("größer"), &message.attribute("kind"))?;
                numbers.push(message.json().map_err(failed("the body"))?);
            }
            batch.ack().await.map_err(failed("ack"))?;
        }
        self.check_numbers(numbers)?;

        self.wait_for_depth("no messages", async |depth| {
            if depth.visible > 0 && !self.queue.is_fifo() {
                let duplicates = self.receive().await?;
                duplicates.ack().await.map_err(failed("ack"))?;
            }
            Ok(depth.visible + depth.in_flight + depth.delayed == 0)
        })
        .await
    }

    async fn a_retried_batch_returns(&self) -> Checked {
        self.create_with(1).await?;
        let first = self.next_batch().await?;
        let message = first.messages()[0].clone();
        self.wait_for_depth("a message in flight", async |depth| Ok(depth.in_flight > 0))
            .await?;

        first
            .retry_after(SECOND)
            .await
            .map_err(failed("retry_after"))?;
        let second = self.next_batch().await?;
        check_eq("the message", &message.id(), &second.messages()[0].id())?;
        second.ack().await.map_err(failed("ack"))
    }

    async fn a_consumer_handles_every_message(&self) -> Checked {
        self.create_with(MESSAGES).await?;

        let (record, mut handled) = watch::channel(Vec::new());
        let handler = async move |message: Received| {
            let number: usize = message.json()?;
            record.send_modify(|numbers| numbers.push(number));
            Ok(())
        };
        let done = timeout(TIMEOUT, handled.wait_for(|numbers| is_complete(numbers)));
        let queue = self.queue.clone().fifo_batches(true);

        let consumer = Consumer::default().concurrency(8);
        let running = consumer.run_until(queue, handler, done);
        let report = running.await.map_err(failed("run_until"))?;

        check_eq("settlements without a result", &0, &report.unsettled)?;
        self.check_numbers(handled.borrow().clone())
    }

    async fn a_missing_queue_fails_each_call(&self) -> Checked {
        let config = Some(ErrorClass::Config);
        let sent = self.queue.send(self.message(0)).await;
        check_eq("send", &config, &sent.err().map(|it| it.class()))?;

        let received = self.queue.receive(1, SECOND).await;
        check_eq("receive", &config, &received.err().map(|it| it.class()))?;

        for (call, error) in [
            (
                "receive_once",
                self.queue.receive_once(1, SECOND).await.err(),
            ),
            ("attributes", self.queue.attributes().await.err()),
            ("purge", self.queue.purge().await.err()),
        ] {
            check_eq(call, &config, &error.map(|it| it.class()))?;
        }

        let depth = self.queue.depth().await;
        check_eq("depth", &config, &depth.err().map(|it| it.class()))
    }

    async fn a_queue_and_its_dead_letter_queue_are_managed(&self) -> Checked {
        let name = self.queue.name().replace("handle-", "handle-dead-");
        let dead = Self {
            queue: self.queue.sibling(name).map_err(failed("sibling"))?,
            queues: Arc::clone(&self.queues),
        };
        dead.create(&[]).await?;
        dead.create(&[]).await?;

        let arn = dead.attribute("QueueArn").await?;
        let policy = json!({ "deadLetterTargetArn": arn, "maxReceiveCount": 1 }).to_string();
        self.create(&[("RedrivePolicy", &policy)]).await?;
        let shown = self.attribute("RedrivePolicy").await?;
        check(shown.contains(&arn), "the policy", policy, shown)?;

        let letters = self.fail_a_message_into(&dead).await?;
        let letter = &letters.messages()[0];
        let first_receive = letter.system_attribute("ApproximateFirstReceiveTimestamp");
        check_eq("a system attribute", &true, &first_receive.is_some())?;
        // Not every emulator records the source.
        if !matches!(self.queues.service.kind, Kind::Emulator(_)) {
            let source = letter.system_attribute("DeadLetterQueueSourceArn");
            let expected = self.attribute("QueueArn").await?;
            check_eq("the source", &Some(&*expected), &source)?;
        }
        letters.ack().await.map_err(failed("ack"))?;

        tokio::try_join!(self.fill_and_purge(), dead.fill_and_purge()).map(drop)
    }

    async fn create(&self, attributes: &[(&str, &str)]) -> Checked {
        let creating = self.queue.create(attributes.iter().copied());
        let tracked = self.queues.track(self.queue.name(), creating).await;
        let created = tracked.map_err(|error| Failure::of_kit("create", error.to_string()))?;
        created.map(drop).map_err(failed("create"))
    }

    async fn attribute(&self, name: &'static str) -> Checked<String> {
        let attributes = self.queue.attributes().await;
        let value = attributes.map_err(failed("attributes"))?.remove(name);
        value.ok_or_else(|| Failure::new(name, "a value", "none"))
    }

    async fn fail_a_message_into(&self, dead: &Self) -> Checked<Batch> {
        let sent = self.queue.send(self.message(0)).await;
        sent.map_err(failed("send"))?;

        let deadline = Instant::now() + TIMEOUT;
        loop {
            // SQS moves the message during a later receive.
            let batch = self.queue.receive_once(1, SECOND).await;
            let retry = batch.map_err(failed("receive_once"))?.retry_after(SECOND);
            retry.await.map_err(failed("retry_after"))?;

            let letters = dead.receive().await?;
            if !letters.is_empty() {
                return Ok(letters);
            }
            check(Instant::now() < deadline, "redrive", "a message", "none")?;
        }
    }

    async fn fill_and_purge(&self) -> Checked {
        let sent = self.queue.send(self.message(1)).await;
        sent.map_err(failed("send"))?;
        self.wait_for_depth("a message", async |depth| Ok(depth.visible > 0))
            .await?;

        self.queue.purge().await.map_err(failed("purge"))?;
        if self.queues.service.kind == Kind::Aws {
            // A purge can take this long, in addition to the lag of the counts.
            sleep(60 * SECOND).await;
        }
        self.wait_for_depth("no messages", async |depth| Ok(depth.visible == 0))
            .await
    }

    fn message(&self, number: usize) -> Outgoing {
        let message = Outgoing::text(number.to_string()).attribute("kind", "größer");
        match self.queue.is_fifo() {
            true => message
                .group((number % GROUPS).to_string())
                .deduplication_id(number.to_string()),
            false => message,
        }
    }

    /// Creates the queue, and sends the numbers below `count` concurrently.
    async fn create_with(&self, count: usize) -> Checked {
        let of_kit = |error: FixtureError| Failure::of_kit("create the queue", error.to_string());
        let client = Client::new(&self.queues.service).map_err(of_kit)?;
        let created = self.queues.create(&client, self.queue.name());
        created.await.map_err(of_kit)?;

        let sends = (0..count).map(|number| self.queue.send(self.message(number)));
        try_join_all(sends).await.map(drop).map_err(failed("send"))
    }

    async fn receive(&self) -> Checked<Batch> {
        let received = self.queue.receive(MESSAGES, SECOND).await;
        received.map_err(failed("receive"))
    }

    async fn next_batch(&self) -> Checked<Batch> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let batch = self.receive().await?;
            if !batch.is_empty() {
                return Ok(batch);
            }
            check(Instant::now() < deadline, "receive", "a message", "none")?;
        }
    }

    async fn wait_for_depth(
        &self,
        expected: &str,
        holds: impl AsyncFn(&Depth) -> Checked<bool>,
    ) -> Checked {
        let deadline = Instant::now() + self.queues.service.count_lag() + 20 * SECOND;
        loop {
            let depth = self.queue.depth().await.map_err(failed("depth"))?;
            if holds(&depth).await? {
                return Ok(());
            }
            check(
                Instant::now() < deadline,
                "depth",
                expected,
                format!("{depth:?}"),
            )?;
            sleep(SECOND / 2).await;
        }
    }

    /// Only a FIFO queue promises order and single delivery.
    fn check_numbers(&self, mut numbers: Vec<usize>) -> Checked {
        let mut expected = Vec::from_iter(0..MESSAGES);
        if self.queue.is_fifo() {
            expected.sort_by_key(|number| number % GROUPS);
            numbers.sort_by_key(|number| number % GROUPS);
        } else {
            numbers.sort_unstable();
            numbers.dedup();
        }
        check_eq("the messages", &expected, &numbers)
    }
}

fn is_complete(numbers: &[usize]) -> bool {
    BTreeSet::from_iter(numbers).len() >= MESSAGES
}

fn failed<E: Error + 'static>(step: &'static str) -> impl FnOnce(E) -> Failure {
    move |error| Failure::new(step, "Ok", ErrorChain(&error).to_string())
}
