//! The requests that send messages: `SendMessage` and `SendMessageBatch`.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use dispatch_api::batch::{Answer, BatchSender, Flush};
use dispatch_api::plugin::HostServices;
use dispatch_api::{Outcome, Receipt, SinkError};
use tokio::time::Instant;
use tracing::{Instrument as _, Span};

use super::message::EncodedMessage;
use super::reply::{read_batch_reply, read_reply};
use crate::errors::{ReplyContext, is_too_long};
use crate::options::queue_url::QueueUrl;
use crate::telemetry::SinkTelemetry;
use crate::wire::{SEND_MESSAGE, SEND_MESSAGE_BATCH, send_message, send_message_batch};

/// Sends the requests of one queue.
#[derive(Debug)]
pub(super) struct QueueSender {
    queue_url: String,
    is_fifo: bool,
    services: HostServices,
    telemetry: SinkTelemetry,
}

impl QueueSender {
    pub(super) fn new(queue: &QueueUrl, services: &HostServices) -> Self {
        Self {
            queue_url: queue.as_str().to_owned(),
            is_fifo: queue.is_fifo(),
            services: services.clone(),
            telemetry: SinkTelemetry::new(queue.name(), services),
        }
    }

    /// Sends one message with `SendMessage`.
    pub(super) async fn send_single(
        &self,
        message: &EncodedMessage,
        deadline: Instant,
    ) -> Result<Receipt, SinkError> {
        let request = send_message(&self.queue_url, &message.members);
        let began = Instant::now();
        let span = self.telemetry.span(SEND_MESSAGE, 1);
        let call = message
            .sink
            .client
            .call(SEND_MESSAGE.target, request, deadline);
        let exchange = call.instrument(span.clone()).await;

        let answer = exchange.and_then(|exchange| {
            let context = ReplyContext {
                exchange: &exchange,
                queue_url: &self.queue_url,
                operation: SEND_MESSAGE,
                services: &self.services,
                message: None,
            };
            let (sink, mut answers) = (&message.sink, [read_reply(&context, message)]);
            sink.access
                .retry_if_revoked(&exchange, sink.client.principal(), &mut answers);
            let [answer] = answers;
            answer
        });

        let answers = std::slice::from_ref(&answer);
        self.telemetry
            .request_ended(SEND_MESSAGE, began.elapsed(), answers, &span);
        answer
    }

    /// Sends a direct delivery that has waited for its message group.
    async fn send_in_turn(&self, message: &EncodedMessage, flush: Flush) -> Answer {
        let remaining = message.sink.timeout.saturating_sub(flush.waited);
        if remaining.is_zero() {
            let text = "timeout_ms elapsed while no earlier message of the group was stored";
            return Err(SinkError::transient(Outcome::NotStored, "Timeout", text));
        }
        self.send_single(message, Instant::now() + remaining).await
    }

    /// Sends `messages` in one request. Returns `None` if the destination rejects the request as
    /// too large and it can be split.
    async fn send_once(&self, messages: &[EncodedMessage]) -> Option<Vec<Answer>> {
        let Some(EncodedMessage { sink, .. }) = messages.first() else {
            return Some(Vec::new());
        };
        if self.services.is_lease_over() {
            let text = "this node's lease expired, so another node may have claimed the delivery";
            let error = SinkError::transient(Outcome::NotStored, "DeadlinePassed", text);
            return Some(vec![Err(error); messages.len()]);
        }

        let members = messages.iter().map(|message| message.members.as_str());
        let request = send_message_batch(&self.queue_url, members);
        let began = Instant::now();
        let span = self.telemetry.span(SEND_MESSAGE_BATCH, messages.len());
        let exchange = sink
            .client
            .call(SEND_MESSAGE_BATCH.target, request, began + sink.timeout)
            .instrument(span.clone())
            .await;

        let answers = match exchange {
            Ok(exchange) if messages.len() > 1 && is_too_long(&exchange.reply) => {
                self.telemetry
                    .request_cut(SEND_MESSAGE_BATCH, began.elapsed(), &span);
                return None;
            }
            Ok(exchange) => {
                let context = ReplyContext {
                    exchange: &exchange,
                    queue_url: &self.queue_url,
                    operation: SEND_MESSAGE_BATCH,
                    services: &self.services,
                    message: None,
                };
                let (mut answers, unknown) = read_batch_reply(&context, messages);
                sink.access
                    .retry_if_revoked(&exchange, sink.client.principal(), &mut answers);
                if unknown > 0 {
                    let request_id = exchange.reply.request_id();
                    self.telemetry.unknown_entries(unknown, request_id);
                }
                answers
            }
            // A failure of the whole request applies to every message.
            Err(error) => messages.iter().map(|_| Err(error.clone())).collect(),
        };

        self.telemetry
            .request_ended(SEND_MESSAGE_BATCH, began.elapsed(), &answers, &span);
        Some(answers)
    }
}

impl BatchSender for QueueSender {
    type Entry = EncodedMessage;

    async fn send(&self, messages: Vec<EncodedMessage>, flush: Flush) -> Vec<Answer> {
        if let [message] = &*messages
            && let Some(caller) = &message.direct_caller
        {
            // Boxed, to keep the future of a batch small.
            let sending = Box::pin(self.send_in_turn(message, flush));
            return vec![sending.instrument(Span::clone(caller)).await];
        }

        self.telemetry.batch_left(messages.len(), flush);
        let mut answers = Vec::<Answer>::with_capacity(messages.len());
        // A batch needs several requests if its sinks differ in endpoint or timeout, or if only
        // some messages have a deduplication id. Send them sequentially, because a message group
        // may span requests.
        let mut waiting: VecDeque<_> = messages
            .chunk_by(EncodedMessage::can_share_request)
            .collect();

        let is_retryable = |it: &Answer| it.as_ref().is_err_and(|it| it.class().is_retryable());
        // The index of the first message of each FIFO request that has failed as a whole.
        let mut failed = Vec::<usize>::new();
        while let Some(part) = waiting.pop_front() {
            // The later messages of its sink would overtake its retry, so they fail with it.
            let is_same_sink =
                |index: &&usize| messages[**index].sink.can_share_request(&part[0].sink);
            if let Some(&index) = failed.iter().find(is_same_sink) {
                answers.extend(vec![answers[index].clone(); part.len()]);
                continue;
            }

            match self.send_once(part).await {
                Some(answered) => {
                    if self.is_fifo && answered.iter().all(is_retryable) {
                        failed.push(answers.len());
                    }
                    answers.extend(answered);
                }
                None => {
                    // Send both halves before the remaining parts, to preserve the order.
                    let (first, second) = part.split_at(part.len() / 2);
                    waiting.push_front(second);
                    waiting.push_front(first);
                }
            }
        }
        answers
    }

    fn is_withdrawn(&self, message: &EncodedMessage) -> bool {
        message.sink.is_withdrawn.load(Ordering::Relaxed)
    }

    fn load_changed(&self, entries: usize, requests: usize) {
        self.telemetry.load_changed(entries, requests);
    }
}
