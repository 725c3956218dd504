//! Helpers: an SQS server, a queue, a sink for it, and the requests between them.

use std::num::NonZeroU32;
use std::process::Command;
use std::sync::Arc;

use dispatch_api::message::{Content, EnvelopeId, Message};
use dispatch_api::plugin::HostServices;
use dispatch_api::{DeliveryContext, Envelope, ErrorClass, Outcome, Receipt, Sink as _, SinkError};
use serde_json::Value;
use sink_sqs::{SinkOptions, SqsSink};
use sink_testkit::sqs::{Fault, Operation, PeekedMessage, RecordedRequest, SqsServer};
use tokio::task::JoinHandle;

const ID: &str = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901";
pub(crate) const QUEUE: &str = "hooks";
pub(crate) const FIFO_QUEUE: &str = "hooks.fifo";
/// Longer than any of these tests takes to start its deliveries.
pub(crate) const LINGER_MS: u64 = 500;

/// Longer than a request takes on a busy machine.
pub(crate) const TIMEOUT_MS: u64 = 50_000;

pub(crate) type Delivered = Result<Receipt, SinkError>;

pub(crate) struct Bench {
    pub(crate) server: SqsServer,
    pub(crate) sink: Arc<SqsSink>,
    queue: &'static str,
}

impl Bench {
    pub(crate) async fn standard() -> Self {
        Self::with(QUEUE, |_| ()).await
    }

    pub(crate) async fn fifo() -> Self {
        Self::with(FIFO_QUEUE, |_| ()).await
    }

    /// Creates a bench, applying `change` to the sink's options.
    pub(crate) async fn with(queue: &'static str, change: impl FnOnce(&mut SinkOptions)) -> Self {
        Self::at(SqsServer::start().await.unwrap(), queue, change).await
    }

    pub(crate) async fn at(
        server: SqsServer,
        queue: &'static str,
        change: impl FnOnce(&mut SinkOptions),
    ) -> Self {
        let fifo = queue.ends_with(".fifo").then_some(("FifoQueue", "true"));
        let queue_url = server.create_queue(queue, fifo).await.unwrap();
        let mut options = config(&queue_url);
        options.batch_linger_ms = Some(LINGER_MS);
        change(&mut options);
        Self {
            server,
            sink: Arc::new(sink(options)),
            queue,
        }
    }

    /// Creates a bench that injects `fault` into the next `SendMessage`.
    pub(crate) async fn faulty(fault: Fault) -> Self {
        let bench = Self::standard().await;
        bench.server.fault(Operation::SendMessage, fault);
        bench
    }

    /// Injects `fault` into the next `SendMessageBatch`.
    pub(crate) fn fault(&self, fault: Fault) {
        self.server.fault(Operation::SendMessageBatch, fault);
    }

    /// Delivers one message without batching.
    pub(crate) async fn deliver(&self) -> Delivered {
        self.sink.deliver(&envelope(), &ctx()).await
    }

    /// Starts a batched delivery.
    pub(crate) fn start(&self, envelope: Envelope) -> JoinHandle<Delivered> {
        let sink = Arc::clone(&self.sink);
        tokio::spawn(async move { sink.deliver(&envelope, &attempt(1)).await })
    }

    /// Starts batched deliveries in order, and returns their results.
    pub(crate) async fn deliver_all(&self, envelopes: Vec<Envelope>) -> Vec<Delivered> {
        // One poll starts them all, so that no timer can split their batches.
        let ctx = attempt(1);
        let all = envelopes.iter().map(|it| self.sink.deliver(it, &ctx));
        futures_util::future::join_all(all).await
    }

    pub(crate) fn stored(&self) -> Vec<PeekedMessage> {
        self.server.messages(self.queue).unwrap()
    }

    /// Returns the bodies of the hooks in the queue.
    pub(crate) fn hooks(&self) -> Vec<String> {
        hooks(&self.stored())
    }

    pub(crate) fn sends(&self) -> Vec<RecordedRequest> {
        self.server.requests_of(Operation::SendMessage)
    }

    /// Returns the entries of each batch request.
    pub(crate) fn batches(&self) -> Vec<Vec<Value>> {
        let requests = self.server.requests_of(Operation::SendMessageBatch);
        let entries = requests
            .iter()
            .map(|request| request.json()["Entries"].clone());
        entries
            .map(|entries| entries.as_array().unwrap().clone())
            .collect()
    }

    pub(crate) fn sizes(&self) -> Vec<usize> {
        self.batches().iter().map(Vec::len).collect()
    }
}

/// Returns the minimal options for the test server.
pub(crate) fn config(queue_url: &str) -> SinkOptions {
    SinkOptions {
        access_key_id: Some("test".to_owned()),
        secret_access_key: Some("test".to_owned()),
        timeout_ms: Some(TIMEOUT_MS),
        ..SinkOptions::new(queue_url, "us-east-1")
    }
}

pub(crate) fn sink(options: SinkOptions) -> SqsSink {
    sink_of(options, &HostServices::new())
}

pub(crate) fn sink_of(options: SinkOptions, services: &HostServices) -> SqsSink {
    SqsSink::new(options, services).unwrap()
}

pub(crate) fn envelope() -> Envelope {
    envelope_of(r#"{"parcel":"K-204","state":"loaded 🌊"}"#)
}

pub(crate) fn envelope_of(body: impl Into<Vec<u8>>) -> Envelope {
    Envelope::new(
        ID.parse().unwrap(),
        "harbor",
        1_767_225_600_123,
        body.into(),
    )
    .with_tenant("quay-7")
    .with_dedupe_key("mv-88 🌊")
}

pub(crate) fn ctx() -> DeliveryContext {
    DeliveryContext::direct()
}

pub(crate) fn attempt(number: u32) -> DeliveryContext {
    DeliveryContext::attempt(NonZeroU32::new(number).unwrap())
}

/// Returns a hook whose body is `number`.
pub(crate) fn numbered(number: usize) -> Envelope {
    let id = EnvelopeId::v7(number as u64, &[0; 10]);
    Envelope::new(id, "harbor", 5, number.to_string()).with_tenant("quay-7")
}

pub(crate) fn ten() -> Vec<Envelope> {
    (0..10).map(numbered).collect()
}

/// Decodes each message to its hook's body or claim-check reference.
pub(crate) fn hooks(messages: &[PeekedMessage]) -> Vec<String> {
    let hooks = messages.iter().map(|message| {
        match Message::decode(message.body.as_bytes()).unwrap().content {
            Content::Inline(body) => String::from_utf8(body.to_vec()).unwrap(),
            Content::Claim(claim) => claim.to_string(),
        }
    });
    hooks.collect()
}

pub(crate) fn names(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

/// Maps each result to `ok` or its error code.
pub(crate) fn codes(answers: &[Delivered]) -> Vec<&str> {
    let codes = answers.iter();
    codes
        .map(|answer| answer.as_ref().map_or_else(SinkError::code, |_| "ok"))
        .collect()
}

/// Returns an error's class (without any retry delay), outcome and code.
pub(crate) fn parts(error: &SinkError) -> (&'static str, Outcome, &str) {
    (error.class().as_str(), error.outcome(), error.code())
}

pub(crate) fn is_pause(error: &SinkError) -> bool {
    matches!(error.class(), ErrorClass::RetryAfter(_))
}

/// Runs one test in a child process, with only `environment` and the parent's `PATH`.
pub(crate) fn run_again(test: &str, environment: &[(&str, &str)]) {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test])
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
        .envs(environment.iter().copied())
        .output()
        .unwrap();
    let shown = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{shown}");
    assert!(shown.contains("1 passed"), "{shown}");
}
