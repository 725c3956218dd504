//! Gives conformance cases their queues on an emulator or on AWS.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::consume::Source;
use dispatch_api::plugin::HostServices;
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use sink_sqs::SqsQueue;
use sink_testkit::conformance::{
    Destination, Fixture, FixtureError, Nowhere, Profile, SourceOptions, StoredMessage, Unreachable,
};
use tokio::sync::Mutex;

use crate::queue::{accounted, queue_options, send};
use crate::queues::Queues;
use crate::service::Client;

pub(crate) struct LiveFixture {
    queues: Arc<Queues>,
    client: Client,
    base_url: String,
    /// The name prefix of this case's queues.
    prefix: String,
    is_fifo: bool,
    is_batched: bool,
    timeout: Duration,
    /// The messages read from each queue so far. Reading deletes them from the queue.
    read: Mutex<BTreeMap<String, Vec<StoredMessage>>>,
    nowhere: Nowhere,
}

impl LiveFixture {
    pub(crate) async fn new(queues: Arc<Queues>, profile: &Profile) -> Result<Self, FixtureError> {
        let is_fifo = profile.mode.starts_with("fifo");
        let client = Client::new(&queues.service)?;
        Ok(Self {
            base_url: queues.base_url(&client).await?,
            client,
            prefix: format!("{}{:08x}-", queues.prefix, fastrand::u32(..)),
            queues,
            is_fifo,
            is_batched: profile.mode.ends_with("batched"),
            timeout: profile.timeout,
            read: Mutex::default(),
            nowhere: Nowhere::open()?,
        })
    }

    fn destination(&self, name: &str) -> Destination {
        let suffix = if self.is_fifo { ".fifo" } else { "" };
        Destination::new(format!("{}{name}{suffix}", self.prefix))
    }

    fn queue_url(&self, destination: &Destination) -> String {
        format!("{}{}", self.base_url, destination.name())
    }

    /// Receives and deletes all visible messages.
    async fn take_all(&self, url: &str) -> Result<Vec<StoredMessage>, FixtureError> {
        // On a standard queue, one empty response does not prove that nothing is left.
        let readers = match self.is_fifo || self.queues.service.is_exact() {
            true => 1,
            false => 2,
        };
        let taken = try_join_all((0..readers).map(|_| self.take(url))).await?;
        Ok(taken.concat())
    }

    /// Receives and deletes messages until a response is empty.
    async fn take(&self, url: &str) -> Result<Vec<StoredMessage>, FixtureError> {
        let mut taken = Vec::new();
        loop {
            let request = json!({
                "QueueUrl": url,
                "MaxNumberOfMessages": 10,
                // On AWS, a short poll can miss messages.
                "WaitTimeSeconds": u8::from(!self.queues.service.is_exact()),
                "AttributeNames": ["All"],
                "MessageAttributeNames": ["All"],
            });
            let received = self.client.call("ReceiveMessage", request).await?;
            let messages = received["Messages"].as_array().cloned();
            let messages = messages.unwrap_or_default();
            if messages.is_empty() {
                return Ok(taken);
            }
            let numbered = messages.iter().enumerate();
            let entries: Vec<Value> = numbered
                .map(|(id, message)| {
                    json!({ "Id": id.to_string(), "ReceiptHandle": message["ReceiptHandle"] })
                })
                .collect();
            let request = json!({ "QueueUrl": url, "Entries": entries });
            self.client.call("DeleteMessageBatch", request).await?;
            taken.extend(messages.iter().map(as_stored));
        }
    }

    /// Returns the sum of the named queue attributes.
    async fn count(
        &self,
        destination: &Destination,
        names: &[&str],
    ) -> Result<usize, FixtureError> {
        let url = self.queue_url(destination);
        let request = json!({ "QueueUrl": url, "AttributeNames": names });
        let answer = self.client.call("GetQueueAttributes", request).await?;
        let mut sum = 0;
        for name in names {
            let count = answer["Attributes"][name].as_str();
            let count = count.ok_or_else(|| FixtureError::new(format!("no {name}")))?;
            sum += count.parse::<usize>()?;
        }
        Ok(sum)
    }
}

#[async_trait]
impl Fixture for LiveFixture {
    async fn create(&self, name: &str) -> Result<Destination, FixtureError> {
        let destination = self.destination(name);
        self.queues.create(&self.client, destination.name()).await?;
        let mut read = self.read.lock().await;
        read.insert(destination.name().to_owned(), Vec::new());
        Ok(destination)
    }

    fn missing(&self) -> Destination {
        self.destination("nobody-made-this")
    }

    fn options(&self, destination: &Destination) -> Value {
        self.queues.service.configure(json!({
            "queue_url": self.queue_url(destination),
            "max_message_bytes": 262_144,
            "batch": self.is_batched,
            "timeout_ms": self.timeout.as_millis() as u64,
        }))
    }

    fn secrets(&self) -> Vec<String> {
        vec![
            self.queues
                .service
                .credentials
                .secret_access_key()
                .to_owned(),
        ]
    }

    async fn stored(&self, destination: &Destination) -> Result<Vec<StoredMessage>, FixtureError> {
        let mut read = self.read.lock().await;
        let Some(read) = read.get_mut(destination.name()) else {
            return Ok(Vec::new());
        };
        let url = self.queue_url(destination);
        for message in self.take_all(&url).await? {
            // A standard queue can return one stored message twice.
            if !read
                .iter()
                .any(|known| known.provider_id == message.provider_id)
            {
                read.push(message);
            }
        }
        Ok(read.clone())
    }

    async fn destinations(&self) -> Result<Vec<String>, FixtureError> {
        // ListQueues lags on AWS, so this looks up each name that the plugin was given.
        let mut names: Vec<String> = self.read.lock().await.keys().cloned().collect();
        names.push(self.missing().name().to_owned());
        let mut existing = Vec::new();
        for name in names {
            let request = json!({ "QueueName": name });
            let found = self.client.call_if_exists("GetQueueUrl", request).await?;
            existing.extend(found.map(|_| name));
        }
        Ok(existing)
    }

    fn unreachable(&self, destination: &Destination) -> Result<Vec<Unreachable>, FixtureError> {
        let at = |address: &str| {
            let mut options = self.options(destination);
            options["endpoint"] = format!("http://{address}").into();
            options
        };
        let mut all = self.nowhere.without_a_connection(at)?;
        all.push(self.nowhere.silent(at)?.after_a_request());
        Ok(all)
    }

    fn accounted(&self, message: &StoredMessage) -> usize {
        accounted(message)
    }

    fn source(
        &self,
        destination: &Destination,
        options: &SourceOptions,
    ) -> Result<Arc<dyn Source>, String> {
        let url = self.queue_url(destination);
        let options = queue_options(&url, options, self.is_batched)?;
        let options = self.queues.service.configure(options);
        let queue = SqsQueue::from_options(&options, &HostServices::new());
        Ok(Arc::new(queue.map_err(|problems| problems.to_string())?))
    }

    async fn put(
        &self,
        destination: &Destination,
        messages: &[StoredMessage],
    ) -> Result<(), FixtureError> {
        let url = self.queue_url(destination);
        for message in messages {
            let request = send(&url, message, self.is_fifo)?;
            self.client.call("SendMessage", request).await?;
        }
        Ok(())
    }

    async fn unsettled(
        &self,
        destination: &Destination,
        _group: &str,
    ) -> Result<usize, FixtureError> {
        const ALL: [&str; 3] = [
            "ApproximateNumberOfMessages",
            "ApproximateNumberOfMessagesNotVisible",
            "ApproximateNumberOfMessagesDelayed",
        ];
        self.count(destination, &ALL).await
    }

    async fn in_flight(
        &self,
        destination: &Destination,
        _group: &str,
    ) -> Result<usize, FixtureError> {
        self.count(destination, &["ApproximateNumberOfMessagesNotVisible"])
            .await
    }
}

fn as_stored(message: &Value) -> StoredMessage {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let mut stored = StoredMessage::new(text(&message["Body"]).unwrap_or_default());
    let attributes = message["MessageAttributes"].as_object();
    stored.attributes = attributes
        .into_iter()
        .flatten()
        .map(|(name, value)| {
            let value = text(&value["StringValue"]).unwrap_or_default();
            (name.clone(), Bytes::from(value))
        })
        .collect();
    let system = &message["Attributes"];
    stored.key = text(&system["MessageGroupId"]);
    stored.dedup_id = text(&system["MessageDeduplicationId"]);
    stored.provider_id = text(&message["MessageId"]);
    stored.sequence = text(&system["SequenceNumber"]);
    stored
}
