//! The reference sink: correct and as simple as possible.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::batch::{
    Answer, BatchEntry, BatchReply, BatchSender, Batcher, Flush, FlushReason,
};
use dispatch_api::message::{Format, Message};
use dispatch_api::plugin::{
    Capacity, Description, DrainReport, Fingerprint, Guarantees, HostServices, InFlight, Ordering,
    catch_recorder_panic,
};
use dispatch_api::retry::throttle_after;
use dispatch_api::{DeliveryContext, Envelope, Outcome, Receipt, Sink, SinkError};
use metrics::counter;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use tracing::Instrument as _;

use super::broker::{DEDUP_WINDOW, MAX_ATTRIBUTES, is_key, proof};
use super::config::ReferenceConfig;
use super::mode::Mode;
use super::wire::{
    Entry, Refusal, Reply, Request, StoredEntry, Wire, attributes_digest, body_digest, size_of,
};
use crate::conformance::{Operation, StoredMessage};

/// Delivers to the reference broker.
#[derive(Debug)]
pub(super) struct ReferenceSink {
    sender: Sender,
    batcher: Option<Batcher<Sender>>,
    in_flight: InFlight,
}

impl ReferenceSink {
    /// Creates a sink that sends its requests over `wire`.
    pub(super) fn new(
        config: ReferenceConfig,
        wire: Arc<dyn Wire>,
        services: &HostServices,
    ) -> Self {
        let turns = match config.mode {
            Mode::TextOnly => 1,
            _ => Semaphore::MAX_PERMITS,
        };
        let batching = config.batching;
        let sender = Sender {
            turns: Arc::new(Semaphore::new(turns)),
            config,
            wire,
            services: services.clone(),
        };
        Self {
            batcher: batching.map(|settings| Batcher::new(sender.clone(), settings)),
            sender,
            in_flight: InFlight::new(),
        }
    }

    fn is(&self, mode: Mode) -> bool {
        self.sender.config.mode == mode
    }

    /// Builds the message, or fails if the broker would reject it.
    fn message(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<StoredMessage, SinkError> {
        let config = &self.sender.config;
        let sent = match config.format {
            Format::Raw => Message::for_raw_delivery(envelope, ctx),
            _ => Message::for_delivery(envelope, ctx, config.inline_max_bytes),
        };
        let mut message = StoredMessage::new(sent.payload());
        if !config.mode.alphabet().takes_body(&message.body) {
            let text = "the destination accepts only text that is not empty";
            return Err(SinkError::permanent("InvalidBody", text));
        }

        let own = sent.own_attributes().iter();
        let own = own.map(|(name, value)| (&**name, value.into()));
        let standard: Vec<(&str, _)> = sent.attributes();
        for (name, value) in standard.into_iter().chain(own) {
            if !config.mode.alphabet().takes(value.as_bytes()) {
                let text = format!("the attribute {name} holds a character that is not taken");
                return Err(SinkError::permanent("InvalidAttribute", text));
            }
            let value = Bytes::from(value.into_owned());
            message.attributes.push((name.to_owned(), value));
        }

        let tenant = envelope.tenant_id().unwrap_or_default();
        if config.is_ordered() {
            let default = || format!("{tenant}/{}", envelope.source_id());
            let key = ctx.group().map_or_else(default, str::to_owned);
            if !is_key(&key) {
                let text = "tenant and source make no key of 1 to 128 printable ASCII characters";
                return Err(SinkError::permanent("InvalidKey", text));
            }
            message.key = Some(key);
            message.dedup_id = Some(ctx.deduplication_id(envelope.id()));
        } else if self.is(Mode::FairBatched) && !tenant.is_empty() {
            message.key = Some(tenant.to_owned());
        }
        message.delay = ctx.delay();

        let (bytes, limit) = (size_of(&message), config.max_message_bytes);
        if bytes > limit {
            let text = format!("the message has {bytes} bytes, and max_message_bytes is {limit}");
            return Err(SinkError::permanent("MessageTooLarge", text));
        }
        Ok(message)
    }
}

#[async_trait]
impl Sink for ReferenceSink {
    async fn deliver(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<Receipt, SinkError> {
        let running = self.in_flight.enter()?;
        let deadline = ctx.deadline_within(self.sender.config.timeout)?;
        self.guarantees().check_additions(ctx)?;
        let message = self.message(envelope, ctx)?;

        if self.is(Mode::NotDurable) {
            let sender = self.sender.clone();
            tokio::spawn(async move {
                let _running = running;
                // This mode does not wait for a confirmation, so it cannot report a failure.
                let _ = sender.send_by(vec![message], deadline).await;
            });
            return Ok(Receipt::new());
        }

        let may_wait = !ctx.is_direct() || self.sender.config.is_ordered();
        let Some(batcher) = self.batcher.as_ref().filter(|_| may_wait) else {
            let answer = self.sender.send_by(vec![message], deadline).await.remove(0);
            return answer.map(|receipt| match self.is(Mode::Bare) {
                true => Receipt::new(),
                false => receipt,
            });
        };

        let tenant = envelope.tenant_id().unwrap_or_default();
        let key = message.key.clone();
        let mut place = BatchEntry::new(tenant, size_of(&message), message);
        // If the key does not imply an order, messages that share it need not wait for each other.
        if let Some(key) = key.filter(|_| self.sender.config.is_ordered()) {
            place = place.with_ordering_key(key);
        }
        if ctx.is_direct() {
            place = place.direct(self.sender.config.timeout);
        }

        let attempt = ctx.attempt_number();
        let draw = self.sender.services.draw();
        let answer = batcher.submit(place, |full| full.into_error(throttle_after(attempt, draw)));
        match ctx.deadline() {
            None => answer.await,
            Some(deadline) => timeout_at(deadline, answer)
                .await
                .unwrap_or_else(|_| Err(self.sender.error(Refusal::new("Timeout")))),
        }
    }

    fn guarantees(&self) -> Guarantees {
        let config = &self.sender.config;
        let mut guarantees = Guarantees::new(!self.is(Mode::NotDurable))
            .with_max_message_bytes(self.sender.config.max_message_bytes)
            .with_max_attributes(MAX_ATTRIBUTES)
            .with_attribute_support(!self.is(Mode::Bare));
        guarantees.inline_max_bytes =
            (config.format == Format::Message).then_some(config.inline_max_bytes);
        if self.batcher.is_some() {
            guarantees.capacity = Capacity::Own;
        }
        if !config.is_ordered() {
            return guarantees.with_delay_support(!self.is(Mode::Bare));
        }

        let ordering = match self.batcher {
            Some(_) => Ordering::PerKey,
            None => Ordering::PerKeyWhenAwaited,
        };
        let scope = ["reference", &*config.host, &*config.destination];
        guarantees
            .with_ordering(ordering)
            .with_group_support(true)
            .with_deduplication_id_support(true)
            .with_dedup_window(DEDUP_WINDOW)
            .with_dedup_scope(Fingerprint::of(scope.map(str::as_bytes)))
    }

    fn describe(&self) -> Option<Description> {
        let config = &self.sender.config;
        let (host, name) = (config.host.clone(), config.destination.clone());
        (!self.is(Mode::Bare)).then(|| Description::new("reference", host, name))
    }

    async fn check(&self, deadline: Instant) -> Option<Result<(), SinkError>> {
        if self.is(Mode::Bare) {
            return None;
        }
        // The broker validates the credentials and the destination of an empty request.
        Some(self.sender.call(&[], "check", deadline).await.map(drop))
    }

    fn flush(&self) {
        if let Some(batcher) = &self.batcher {
            batcher.flush();
        }
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        if let Some(batcher) = &self.batcher {
            let (report, _) = tokio::join!(self.in_flight.drain(deadline), batcher.drain(deadline));
            return report;
        }
        self.in_flight.drain(deadline).await
    }
}

#[derive(Clone)]
struct Sender {
    config: ReferenceConfig,
    wire: Arc<dyn Wire>,
    services: HostServices,
    /// Limits the number of concurrent requests.
    turns: Arc<Semaphore>,
}

impl fmt::Debug for Sender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.config.fmt(f)
    }
}

impl BatchSender for Sender {
    type Entry = StoredMessage;

    async fn send(&self, messages: Vec<StoredMessage>, flush: Flush) -> Vec<Answer> {
        let timeout = match flush.reason {
            FlushReason::Direct => self.config.timeout.saturating_sub(flush.waited),
            _ => self.config.timeout,
        };
        if timeout.is_zero() {
            let text = "the timeout elapsed before the message was sent";
            return vec![Err(SinkError::transient(
                Outcome::NotStored,
                "Timeout",
                text,
            ))];
        }
        self.send_by(messages, Instant::now() + timeout).await
    }
}

impl Sender {
    fn error(&self, refusal: Refusal) -> SinkError {
        refusal.into_error(&self.config.destination, &self.services)
    }

    /// Sends the messages in one request, and returns a result for each of them.
    async fn send_by(&self, messages: Vec<StoredMessage>, deadline: Instant) -> Vec<Answer> {
        let entries = messages.into_iter().enumerate();
        let entries: Vec<Entry> = entries
            .map(|(index, message)| Entry {
                id: index.to_string(),
                message,
            })
            .collect();
        let operation = if entries.len() == 1 {
            "send"
        } else {
            "send_batch"
        };

        let answers = match self.call(&entries, operation, deadline).await {
            Ok(reply) => self.answers(reply, &entries),
            Err(error) => vec![Err(error); entries.len()],
        };
        if self.config.mode != Mode::Bare {
            catch_recorder_panic(|| self.count(operation, &answers));
        }
        answers
    }

    async fn call(
        &self,
        entries: &[Entry],
        operation: &str,
        deadline: Instant,
    ) -> Result<Reply, SinkError> {
        let found = self.config.vault.as_ref().map(|vault| vault.vault());
        let (key_id, secret) = match found {
            None => (&*self.config.key_id, &*self.config.secret),
            Some(Some(found)) => found,
            Some(None) => {
                let text = "the vault has no key: put one there, then replay";
                return Err(SinkError::config("NoCredentials", text));
            }
        };

        let request = Request {
            host: self.config.host.clone(),
            destination: self.config.destination.clone(),
            key_id: key_id.to_owned(),
            proof: proof((key_id, secret)),
            operation: Operation::Send,
            entries: entries.to_vec(),
            ..Request::default()
        };
        let span = match self.config.mode == Mode::Bare {
            true => tracing::Span::none(),
            false => tracing::debug_span!(
                "send",
                messaging.system = "reference",
                messaging.operation.name = operation,
                messaging.destination.name = &*self.config.destination,
                messaging.batch.message_count = entries.len(),
            ),
        };

        let call = async {
            let _turn = self.turns.acquire().await;
            self.wire.call(request).await
        };
        let replied = timeout_at(deadline, call.instrument(span)).await;
        let replied = replied.unwrap_or_else(|_| Err(Refusal::new("Timeout")));
        replied.map_err(|refusal| self.error(refusal))
    }

    fn count(&self, operation: &'static str, answers: &[Answer]) {
        for answer in answers {
            let code = answer.as_ref().map_or_else(SinkError::code, |_| "");
            counter!(
                "messaging_client_sent_messages_total",
                "messaging_system" => "reference",
                "messaging_operation_name" => operation,
                "messaging_destination_name" => self.config.destination.clone(),
                "error_type" => code.to_owned(),
            )
            .increment(1);
        }
    }

    fn answers(&self, reply: Reply, entries: &[Entry]) -> Vec<Answer> {
        let Reply::Results(results) = reply else {
            let text = "a success that is not to be understood";
            let error = SinkError::transient(Outcome::Unknown, "UnexpectedReply", text);
            return vec![Err(error); entries.len()];
        };

        let index = |id: &str| entries.iter().position(|entry| entry.id == id);
        let mut answers = BatchReply::new(entries.len());
        for stored in &results.stored {
            let index = index(&stored.id);
            let sent = index.map(|index| &entries[index].message);
            answers.note(
                index,
                sent.map_or(Ok(Receipt::new()), |it| confirmed(it, stored)),
            );
        }
        for failed in results.failed {
            let error = self.error(Refusal::new(failed.code));
            answers.note(index(&failed.id), Err(error));
        }
        answers.finish()
    }
}

fn confirmed(sent: &StoredMessage, stored: &StoredEntry) -> Answer {
    let is_same = stored.body_digest == Some(body_digest(sent))
        && stored.attributes_digest == attributes_digest(sent);
    if !is_same {
        let text = "the broker did not confirm the bytes that were sent";
        return Err(SinkError::transient(
            Outcome::Unknown,
            "DigestMismatch",
            text,
        ));
    }
    Ok(Receipt::new()
        .with_provider_id(stored.message_id.clone())
        .with_sequence(stored.sequence.clone()))
}
