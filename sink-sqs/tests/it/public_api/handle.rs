//! One `SqsQueue` that sends and receives batches on every runtime, and the model of its queue.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::try_join_all;
use sink_sqs::{Batch, HostServices, Outgoing, QueueOptions, Received, Settlement, SqsQueue};
use sink_testkit::sqs::SqsServer;

use super::count;
use super::runtimes::cancelled;
use super::steps::{BatchEnd, Call, Pull};
use crate::consuming::{SECOND, make, options};

const GROUPS: usize = 3;

pub(super) struct Handle<'a> {
    server: &'a SqsServer,
    queue: SqsQueue,
    /// The number of deliveries of each message that is not acknowledged.
    attempts: BTreeMap<usize, u32>,
    sent: usize,
}

impl<'a> Handle<'a> {
    pub(super) async fn new(server: &'a SqsServer, is_fifo: bool) -> Self {
        let name = if is_fifo { "pulled.fifo" } else { "pulled" };
        make(server, name).await;

        let options = QueueOptions {
            endpoint: Some(server.endpoint()),
            visibility_ms: Some(600_000),
            ..options(name)
        };
        Self {
            server,
            queue: SqsQueue::for_queue_with(name, options, &HostServices::new()).unwrap(),
            attempts: BTreeMap::new(),
            sent: 0,
        }
    }

    pub(super) async fn act(&mut self, pull: Pull) {
        self.send(pull.messages).await;

        // No poll is left open, because the calls ask only for messages that exist.
        let max = pull.max.min(self.attempts.len());
        let mut batches = Vec::new();
        match cancelled(pull.polls, self.receive(pull.first, max)).await {
            Some(batch) => batches.push(batch),
            None => count("checked: cancelled batch"),
        }
        let mut held = batches.iter().map(Batch::len).sum::<usize>();
        while held < if self.queue.is_fifo() { 1 } else { max } {
            let batch = self.receive(pull.later, max - held).await;
            held += batch.len();
            batches.push(batch);
        }
        assert!(held <= max);

        for batch in batches {
            self.check(&batch);
            self.end(batch, pull.end).await;
        }
        if matches!(pull.end, BatchEnd::TakeApart(_) | BatchEnd::Forget) {
            self.server.end_holds(self.queue.name()).unwrap();
        }

        let stored = self.server.messages(self.queue.name()).unwrap().into_iter();
        let stored = stored.map(|it| (it.body.parse().unwrap(), it.receive_count));
        assert_eq!(BTreeMap::from_iter(stored), self.attempts);
        assert_eq!(
            self.queue.depth().await.unwrap().visible,
            self.attempts.len() as u64
        );
    }

    async fn receive(&self, call: Call, max: usize) -> Batch {
        let (batch, limit) = match call {
            Call::Receive => (self.queue.receive(max, SECOND).await, max),
            Call::ReceiveOnce => (self.queue.receive_once(max, SECOND).await, max.min(10)),
        };

        let batch = batch.unwrap();
        assert!(batch.len() <= limit, "{call:?} returned too many messages");
        batch
    }

    async fn send(&mut self, messages: usize) {
        let numbers = self.sent..self.sent + messages;
        self.sent = numbers.end;
        self.attempts.extend(numbers.clone().map(|it| (it, 0)));

        let sends = numbers.map(|number| {
            let mut message = Outgoing::text(number.to_string());
            if self.queue.is_fifo() {
                message = message
                    .group((number % GROUPS).to_string())
                    .deduplication_id(number.to_string());
            }
            self.queue.send(message)
        });
        try_join_all(sends).await.unwrap();
    }

    fn check(&mut self, batch: &Batch) {
        let mut seen = BTreeSet::new();
        for number in batch.messages().iter().map(number_of) {
            let mut earlier = self.attempts.range(..number).map(|(it, _)| it);
            let overtakes = earlier.any(|it| it % GROUPS == number % GROUPS && !seen.contains(it));
            assert!(
                !(self.queue.is_fifo() && overtakes),
                "{number} is out of order"
            );

            assert!(seen.insert(number), "{number} is twice in its batch");
            *self.attempts.get_mut(&number).unwrap() += 1;
        }
        count("checked: batch");
    }

    async fn end(&mut self, batch: Batch, end: BatchEnd) {
        let acks = match end {
            BatchEnd::Ack => batch.len(),
            BatchEnd::Settle(acks) | BatchEnd::TakeApart(acks) => acks,
            BatchEnd::Retry | BatchEnd::Forget => 0,
        };
        for message in batch.messages().iter().take(acks) {
            self.attempts.remove(&number_of(message));
        }

        let choose = |it: &Received| match self.attempts.contains_key(&number_of(it)) {
            true => Settlement::Retry,
            false => Settlement::Ack,
        };
        match end {
            BatchEnd::Ack => batch.ack().await.unwrap(),
            BatchEnd::Retry => batch.retry_after(Duration::ZERO).await.unwrap(),
            BatchEnd::Settle(_) => batch.settle(choose).await.unwrap(),
            BatchEnd::TakeApart(_) => {
                for delivery in batch.into_iter().take(acks) {
                    delivery.ack().await.unwrap();
                }
            }
            BatchEnd::Forget => drop(batch),
        }
    }
}

fn number_of(message: &Received) -> usize {
    message.json().unwrap()
}
