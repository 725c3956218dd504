//! Gives each conformance case its own JetStream streams.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::Source;
use dispatch_api::plugin::HostServices;
use serde_json::{Value, json};
use sink_nats::{NatsSource, SourceOptions as NatsOptions};
use sink_testkit::conformance::{
    Destination, FaultProxy, FaultScript, Fixture, FixtureError, Nowhere, Profile, SourceOptions,
    StoredMessage, Unreachable,
};
use tokio::sync::Mutex;

use crate::adapter::{DUPLICATE_WINDOW, MAX_MESSAGE_BYTES, TEMPLATE, WORK_QUEUE};
use crate::consuming::Consuming;
use crate::live::client::{Client, Raw};
use crate::live::servers::{Borrowed, Servers};
use crate::publishing::Publishing;
use crate::tuned::Tuned;

const SECRET: &str = "harbor-s3cret-41c09be77d2f4a";
const OTHER_SECRET: &str = "depot-s3cret-9d07ac15e3b862";

pub(crate) struct StreamFixture {
    server: Borrowed,
    proxy: FaultProxy,
    profile: Profile,
    has_template: bool,
    /// The constant subject of the newest destination, which is a part of `Nats-Msg-Id`.
    last_subject: std::sync::Mutex<String>,
    /// The messages that were already read, by stream.
    read: Mutex<BTreeMap<String, Vec<StoredMessage>>>,
    nowhere: Nowhere,
}

impl StreamFixture {
    pub(crate) async fn start(
        servers: Arc<Servers>,
        profile: &Profile,
    ) -> Result<Self, FixtureError> {
        let server = servers.borrow().await?;
        let proxy = match profile.plugin {
            Some(_) => FaultProxy::start(&*server.address, Publishing::default())?,
            None => FaultProxy::start(&*server.address, Consuming::default())?,
        };
        Ok(Self {
            proxy,
            server,
            has_template: profile.mode == TEMPLATE,
            last_subject: std::sync::Mutex::default(),
            profile: profile.clone(),
            read: Mutex::default(),
            nowhere: Nowhere::open()?,
        })
    }

    fn options_of(&self, destination: &Destination, user: &str, password: &str) -> Value {
        let name = destination.name();
        let (subject, window) = match self.has_template {
            true => (format!("{name}.{{tenant_id}}.{{source_id}}"), 0),
            false => (name.to_owned(), DUPLICATE_WINDOW.as_millis() as u64),
        };
        json!({
            "servers": [self.proxy.address()],
            "subject": subject,
            "user": user,
            "password": password,
            "max_message_bytes": MAX_MESSAGE_BYTES,
            "duplicate_window_ms": window,
        })
    }

    async fn create_with(&self, name: &str, mut more: Value) -> Result<Destination, FixtureError> {
        more["duplicate_window"] = json!(DUPLICATE_WINDOW.as_nanos() as u64);
        let stream = self.server.destination(name);
        *self.last_subject.lock().unwrap() = stream.name().to_owned();
        if self.has_template {
            more["subjects"] = json!([format!("{}.>", stream.name())]);
        } else if self.profile.plugin.is_some() {
            more["subjects"] = json!([stream.name(), format!("{}.sibling", stream.name())]);
        }
        if self.profile.mode == WORK_QUEUE {
            more["retention"] = "workqueue".into();
        }
        self.server.create(name, more).await
    }

    /// Returns the name of a group's durable consumer. All groups of a work queue share one.
    fn durable<'g>(&self, group: &'g str) -> &'g str {
        match self.profile.mode == WORK_QUEUE {
            true => "workers",
            false => group,
        }
    }

    /// Returns the counter `key` from the server's description of a group's consumer, or `None` if
    /// the consumer does not exist.
    async fn counted(
        &self,
        destination: &Destination,
        group: &str,
        key: &str,
    ) -> Result<Option<usize>, FixtureError> {
        let mut client = Client::connect(&self.server.address).await?;
        let (stream, durable) = (destination.name(), self.durable(group));
        let Some(info) = client.consumer(stream, durable).await? else {
            return Ok(None);
        };
        let number = info[key].as_u64();
        let number = number.ok_or_else(|| FixtureError::new(format!("no {key} in {info}")))?;
        Ok(Some(usize::try_from(number)?))
    }

    fn as_stored(&self, stream: &str, raw: Raw) -> StoredMessage {
        let mut stored = StoredMessage::new(raw.payload);
        for (name, value) in raw.headers {
            match &*name {
                "Nats-Msg-Id" => stored.dedup_id = Some(without_subject(&value)),
                _ => stored.attributes.push((name, value)),
            }
        }
        stored.key = key_of(&raw.subject);
        stored.provider_id = Some(format!("{stream}/{}", raw.sequence));
        stored.sequence = Some(raw.sequence.to_string());
        stored.sent_by = self.proxy.sender(&stored.envelope_id());
        stored
    }
}

fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).into_owned()
}

/// Returns the deduplication id in the value of `Nats-Msg-Id`. That of a dead letter has no subject.
pub(crate) fn without_subject(value: &[u8]) -> String {
    let text = text(value);
    text.rsplit_once(' ').map_or(&*text, |it| it.0).to_owned()
}

/// Returns the key `tenant/source` for a templated subject, or `None` for a constant subject.
pub(crate) fn key_of(subject: &str) -> Option<String> {
    let mut tokens = subject.split('.').skip(1).map(|token| match token {
        "%" => String::new(),
        _ => unescaped(token),
    });
    Some(format!("{}/{}", tokens.next()?, tokens.next()?))
}

/// Decodes the percent escapes in a subject token.
fn unescaped(token: &str) -> String {
    let mut parts = token.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at(part.len().min(2));
        bytes.push(u8::from_str_radix(digits, 16).unwrap_or(b'?'));
        bytes.extend_from_slice(rest.as_bytes());
    }
    text(&bytes)
}

#[async_trait]
impl Fixture for StreamFixture {
    async fn create(&self, name: &str) -> Result<Destination, FixtureError> {
        self.create_with(name, json!({})).await
    }

    async fn create_limited(&self, name: &str, bytes: usize) -> Result<Destination, FixtureError> {
        self.create_with(name, json!({ "max_msg_size": bytes }))
            .await
    }

    async fn delete(&self, destination: &Destination) -> Result<(), FixtureError> {
        let mut client = Client::connect(&self.server.address).await?;
        self.read.lock().await.remove(destination.name());
        client.delete(destination.name()).await
    }

    async fn set_writable(
        &self,
        destination: &Destination,
        is_writable: bool,
    ) -> Result<bool, FixtureError> {
        let mut client = Client::connect(&self.server.address).await?;
        client.set_full(destination.name(), !is_writable).await?;
        Ok(true)
    }

    async fn other_server(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        Ok(Box::new(
            Self::start(Arc::clone(&self.server.servers), profile).await?,
        ))
    }

    fn missing(&self) -> Destination {
        self.server.destination("nobody-made-this")
    }

    fn options(&self, destination: &Destination) -> Value {
        self.options_of(destination, "harbor", SECRET)
    }

    fn sibling(&self, destination: &Destination) -> Option<Value> {
        let mut options = self.options(destination);
        options["subject"] = format!("{}.sibling", destination.name()).into();
        Some(options)
    }

    fn forbidden(&self, destination: &Destination) -> Option<Value> {
        Some(self.options_of(destination, "stranger", "stranger-s3cret-5be0c7"))
    }

    fn other_credentials(&self, destination: &Destination) -> Option<(Value, String)> {
        let options = self.options_of(destination, "depot", OTHER_SECRET);
        Some((options, "depot".to_owned()))
    }

    fn with_userinfo(
        &self,
        destination: &Destination,
        user: &str,
        password: &str,
    ) -> Option<Value> {
        let mut options = self.options(destination);
        let server = format!("nats://{user}:{password}@{}", self.proxy.address());
        options["servers"] = json!([server]);
        Some(options)
    }

    fn secrets(&self) -> Vec<String> {
        vec![SECRET.to_owned()]
    }

    /// Returns the values that authenticate the client on the wire. NATS sends the password
    /// unchanged and derives no signature from it, so the only such value is the password itself.
    fn proofs(&self) -> Vec<String> {
        vec![SECRET.to_owned()]
    }

    fn conflicts(&self) -> Vec<(Value, [&'static str; 2])> {
        let wide = json!({ "inline_max_bytes": 5_000, "max_message_bytes": 4_000 });
        vec![
            (wide, ["inline_max_bytes", "max_message_bytes"]),
            (json!({ "token": "another-s3cret-0c5e" }), ["token", "user"]),
        ]
    }

    async fn stored(&self, destination: &Destination) -> Result<Vec<StoredMessage>, FixtureError> {
        let stream = destination.name();
        let mut read = self.read.lock().await;
        let known = read.entry(stream.to_owned()).or_default();
        let mut client = Client::connect(&self.server.address).await?;
        let last = client.last(stream).await?.unwrap_or_default();
        for sequence in known.len() as u64 + 1..=last {
            let raw = client.message(stream, sequence).await?;
            known.push(self.as_stored(stream, raw));
        }
        Ok(known.clone())
    }

    async fn destinations(&self) -> Result<Vec<String>, FixtureError> {
        self.server.streams().await
    }

    fn faults(&self) -> Option<&dyn FaultScript> {
        Some(self.proxy.script())
    }

    async fn restart(&self) -> Result<(), FixtureError> {
        // Source cases stop the server gracefully, so that it notifies the source of the shutdown.
        self.server.restart(self.profile.plugin.is_none());
        Ok(())
    }

    /// There is only one server, so this restarts it while deliveries are in flight.
    async fn fail_over(&self, _: &Destination) -> Result<bool, FixtureError> {
        self.restart().await.map(|()| true)
    }

    fn proxy(&self) -> Option<&FaultProxy> {
        Some(&self.proxy)
    }

    /// The client waits for the server's greeting, so it sends no message to a silent server.
    fn unreachable(&self, destination: &Destination) -> Result<Vec<Unreachable>, FixtureError> {
        let at = |address: &str| {
            let mut options = self.options(destination);
            options["servers"] = json!([address]);
            options
        };
        let mut all = self.nowhere.without_a_connection(at)?;
        all.push(self.nowhere.silent(at)?);
        Ok(all)
    }

    /// Counts the headers in their wire format, and the payload.
    fn accounted(&self, message: &StoredMessage) -> usize {
        let line = |name: &str, value: &[u8]| name.len() + ": \r\n".len() + value.len();
        let mut bytes = "NATS/1.0\r\n\r\n".len() + message.body.len();
        for (name, value) in &message.attributes {
            bytes += line(name, value);
        }
        if !self.has_template {
            let mut id = message.envelope_id();
            if let Some(replay) = message.attribute("ankusa_replay_id") {
                id = format!("{id}:replay:{replay}");
            }
            let subject = self.last_subject.lock().unwrap();
            bytes += line("Nats-Msg-Id", format!("{id} {subject}").as_bytes());
        }
        bytes
    }

    fn source(
        &self,
        destination: &Destination,
        options: &SourceOptions,
    ) -> Result<Arc<dyn Source>, String> {
        let millis = |duration: Duration| Some(duration.as_millis() as u64);
        let (user, password) = match options.is_forbidden {
            true => ("stranger", "stranger-s3cret-5be0c7"),
            false => ("harbor", SECRET),
        };
        let durable = self.durable(&options.group);
        let own = NatsOptions {
            ack_wait_ms: millis(options.lease),
            wait_ms: millis(options.wait),
            timeout_ms: millis(self.profile.timeout),
            user: Some(user.to_owned()),
            password: Some(password.to_owned()),
            ..NatsOptions::new([self.proxy.address()], destination.name(), durable)
        };
        // Each source gets its own connection, because it represents a separate process in the
        // case.
        let source = NatsSource::new(&own, &HostServices::new());
        Ok(Arc::new(Tuned {
            source: source.map_err(|problems| problems.to_string())?,
            address: self.server.address.clone(),
            lease: options.lease,
            starts_at_end: options.starts_at_end,
        }))
    }

    async fn put(
        &self,
        destination: &Destination,
        messages: &[StoredMessage],
    ) -> Result<(), FixtureError> {
        let mut client = Client::connect(&self.server.address).await?;
        for StoredMessage {
            attributes, body, ..
        } in messages
        {
            client.publish(destination.name(), attributes, body).await?;
        }
        Ok(())
    }

    async fn unsettled(
        &self,
        destination: &Destination,
        group: &str,
    ) -> Result<usize, FixtureError> {
        let pending = self.counted(destination, group, "num_pending").await?;
        if let Some(pending) = pending {
            return Ok(pending + self.in_flight(destination, group).await?);
        }
        // The consumer does not exist yet, and will receive every message once it is created.
        let mut client = Client::connect(&self.server.address).await?;
        client.count(destination.name()).await
    }

    async fn in_flight(
        &self,
        destination: &Destination,
        group: &str,
    ) -> Result<usize, FixtureError> {
        let count = self.counted(destination, group, "num_ack_pending").await?;
        Ok(count.unwrap_or_default())
    }
}
