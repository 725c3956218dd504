//! The consuming side of the service, and the model of its queue.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroUsize;
use std::sync::Arc;

use dispatch_api::consume::{Delivery, SourceExt as _, Subscription};
use dispatch_api::plugin::HostServices;
use serde_json::json;
use sink_sqs::{QueueOptions, SqsQueue};
use sink_testkit::sqs::{Operation, SqsServer};
use tokio::time::{sleep, timeout};

use super::runtimes::{TICK, cancelled};
use super::steps::{ConsumeAction, Settle};
use super::{consumer, count};
use crate::consuming::make;

pub(super) struct Consuming<'a> {
    server: &'a SqsServer,
    url: String,
    dead_letter_url: String,
    subscription: Option<Arc<dyn Subscription>>,
    held: VecDeque<Box<dyn Delivery>>,
    /// The receive count of each message in the queue, by id.
    attempts: BTreeMap<String, u32>,
    /// The number of messages that can be received.
    visible: usize,
    sent: usize,
    runs: usize,
}

impl<'a> Consuming<'a> {
    pub(super) async fn new(server: &'a SqsServer, is_fifo: bool) -> Self {
        Self {
            server,
            url: create(server, "inbox", is_fifo).await,
            dead_letter_url: create(server, "dead", is_fifo).await,
            subscription: None,
            held: VecDeque::new(),
            attempts: BTreeMap::new(),
            visible: 0,
            sent: 0,
            runs: 0,
        }
    }

    pub(super) async fn act(&mut self, action: ConsumeAction) {
        match action {
            ConsumeAction::Receive {
                cancelled: calls,
                messages,
                max,
            } => {
                let subscription = self.subscription().await;
                for polls in 1..=calls {
                    let receiving = subscription.receive(NonZeroUsize::MAX);
                    self.take(cancelled(Some(polls), receiving).await.transpose().unwrap());
                }
                for _ in 0..messages {
                    self.publish().await;
                }
                while self.visible > 0 {
                    // A message may arrive between two calls.
                    sleep(TICK).await;
                    let receiving = subscription.receive(max.try_into().unwrap());
                    let received = timeout(TICK, receiving).await.ok().transpose().unwrap();
                    assert!(received.iter().all(|it| it.len() <= max));
                    self.take(received);
                }
            }
            ConsumeAction::AbandonPoll => {
                let subscription = self.subscription().await;
                let receiving = timeout(10 * TICK, subscription.receive(NonZeroUsize::MAX));
                self.take(receiving.await.ok().transpose().unwrap());
                // The poll may hold messages, so the next step compares the attempts.
                return count("checked: abandoned poll");
            }
            ConsumeAction::Run(run) => {
                self.runs += 1;
                let name = format!("run-{}", self.runs);
                let url = create(self.server, &name, self.url.ends_with(".fifo")).await;
                consumer::run(self.server, &url, &self.dead_letter_url, run).await;
            }
            ConsumeAction::Settle(how) => self.settle(how).await,
            ConsumeAction::DropSubscription { closes } => {
                if let Some(subscription) = self.subscription.take().filter(|_| closes) {
                    subscription.close().await;
                }
            }
        }
        let stored = self.server.messages(&self.url).unwrap().into_iter();
        let stored = BTreeMap::from_iter(stored.map(|it| (it.message_id, it.receive_count)));
        assert_eq!(stored, self.attempts, "the messages and their attempts");
    }

    async fn subscription(&mut self) -> Arc<dyn Subscription> {
        if let Some(subscription) = &self.subscription {
            return Arc::clone(subscription);
        }
        let options = QueueOptions {
            access_key_id: Some("test".to_owned()),
            secret_access_key: Some("test".to_owned()),
            visibility_ms: Some(600_000),
            timeout_ms: Some(20_000),
            ..QueueOptions::new(&self.url, "us-east-1")
        };
        let queue = SqsQueue::new(options, &HostServices::new()).unwrap();
        let opened = queue
            .max_attempts(100)
            .dead_letter(&self.dead_letter_url)
            .open()
            .await;
        Arc::clone(self.subscription.insert(opened.unwrap()))
    }

    async fn publish(&mut self) {
        self.sent += 1;
        let mut request = json!({"QueueUrl": self.url, "MessageBody": "{}"});
        if self.url.ends_with(".fifo") {
            request["MessageGroupId"] = self.sent.to_string().into();
            request["MessageDeduplicationId"] = self.sent.to_string().into();
        }
        let sent = self
            .server
            .call(Operation::SendMessage, request)
            .await
            .unwrap();
        self.attempts
            .insert(sent["MessageId"].as_str().unwrap().to_owned(), 0);
        self.visible += 1;
    }

    fn take(&mut self, received: Option<Vec<Box<dyn Delivery>>>) {
        let Some(deliveries) = received else {
            return count("checked: cancelled receive");
        };
        for delivery in deliveries {
            let received = delivery.received();
            let attempts = self.attempts.get_mut(received.id()).unwrap();
            *attempts += 1;
            assert_eq!(
                received.redelivery_count(),
                Some(*attempts),
                "an attempt was lost"
            );
            self.visible -= 1;
            self.held.push_back(delivery);
        }
    }

    async fn settle(&mut self, how: Settle) {
        let Some(delivery) = self.held.pop_front() else {
            return count("skipped: a settlement without a delivery");
        };
        let id = delivery.received().id().to_owned();
        match how {
            Settle::Ack => delivery.ack().await.unwrap(),
            Settle::Drop => delivery.drop_message().await.unwrap(),
            Settle::Retry => delivery.retry().await.unwrap(),
            Settle::Forget => drop(delivery),
        }
        match how {
            Settle::Ack | Settle::Drop => drop(self.attempts.remove(&id)),
            Settle::Retry => self.visible += 1,
            Settle::Forget => {}
        }
        count("checked: settlement");
    }
}

async fn create(server: &SqsServer, name: &str, is_fifo: bool) -> String {
    make(
        server,
        &format!("{name}{}", if is_fifo { ".fifo" } else { "" }),
    )
    .await
}
