//! Gives each conformance case its own in-process SQS server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::Source;
use dispatch_api::plugin::HostServices;
use serde_json::{Value, json};
use sink_sqs::SqsQueue;
use sink_testkit::conformance::{
    self, Capability, Destination, Fault, FaultProxy, FaultScript, Fixture, FixtureError, Nowhere,
    Profile, Rule, SourceOptions, StoredMessage, Unreachable,
};
use sink_testkit::sqs::{Credentials, Operation, SqsServer, Visibility};

use crate::adapter::MAX_MESSAGE_BYTES;
use crate::queue::{accounted, queue_options, send};
use crate::script::{Script, seen};
use crate::service::{as_stored, queue_names};

const SECRET: &str = "harbor-s3cret-41c09be77d2f4a";
const OTHER_SECRET: &str = "depot-s3cret-9d07ac15e3b862";

/// Credentials that are set in the options.
const OWN: [(&str, &str); 2] = [("AKIDHARBOR", SECRET), ("AKIDDEPOT", OTHER_SECRET)];
/// Credentials that the host's environment provides, in order of rotation.
const ROTATED: [(&str, &str); 3] = [
    ("AKIDQUAY1", "quay-s3cret-58a1f0b3c7d924"),
    ("AKIDQUAY2", "quay-s3cret-e90d4c12ab7f36"),
    ("AKIDQUAY3", "quay-s3cret-07b6d83f5e2a91"),
];

pub(crate) struct QueueFixture {
    server: Arc<SqsServer>,
    script: Script,
    proxy: Option<FaultProxy>,
    profile: Profile,
    /// Provides credentials to sinks whose options have none.
    environment: Arc<Environment>,
    nowhere: Nowhere,
}

/// Selects the current entry of [`ROTATED`].
#[derive(Default)]
struct Environment {
    rotations: AtomicUsize,
    is_secret_missing: AtomicBool,
}

/// Returns the credentials that the server initially accepts.
fn known() -> impl Iterator<Item = Credentials> {
    let all = OWN.into_iter().chain(ROTATED);
    all.map(|(key, secret)| Credentials::new(key, secret))
}

impl QueueFixture {
    pub(crate) async fn start(profile: &Profile) -> Result<Self, FixtureError> {
        let server = SqsServer::builder().credentials(known()).start().await?;
        let server = Arc::new(server);
        let has_proxy = profile.has(Capability::Proxy) || profile.has(Capability::SourceProxy);
        let proxy = || FaultProxy::tcp(server.address().to_string());
        Ok(Self {
            proxy: has_proxy.then(proxy).transpose()?,
            script: Script {
                server: Arc::clone(&server),
                elsewhere: SqsServer::start().await?,
                is_batched: profile.mode.ends_with("batched"),
                extensions: Arc::default(),
            },
            server,
            profile: profile.clone(),
            environment: Arc::default(),
            nowhere: Nowhere::open()?,
        })
    }

    fn is_fifo(&self) -> bool {
        self.profile.mode.starts_with("fifo")
    }

    fn destination(&self, name: &str) -> Destination {
        let suffix = if self.is_fifo() { ".fifo" } else { "" };
        Destination::new(format!("{name}{suffix}"))
    }

    fn options_of(&self, destination: &Destination, key: &str, secret: &str) -> Value {
        let mut options = self.options_without_keys(destination);
        options["access_key_id"] = key.into();
        options["secret_access_key"] = secret.into();
        options
    }

    fn options_without_keys(&self, destination: &Destination) -> Value {
        let mut options = json!({
            "queue_url": self.server.queue_url(destination.name()),
            "region": "us-east-1",
            "batch": self.script.is_batched,
        });
        self.route_through_proxy(&mut options);
        if self.profile.mode.starts_with("fair") {
            options["message_group_id"] = "{tenant_id}".into();
        }
        options
    }

    fn route_through_proxy(&self, options: &mut Value) {
        if let Some(proxy) = &self.proxy {
            options["endpoint"] = format!("http://{}", proxy.address()).into();
        }
    }

    /// Rejects sends as SQS does while the queue's encryption key is disabled.
    fn allow_sends(&self, queue: &Destination, is_allowed: bool) {
        if is_allowed {
            self.script.clear();
        } else {
            let fault = Fault::Row("KmsDisabled".to_owned());
            let rule = Rule::new(conformance::Operation::Send, fault);
            self.script.add(queue, rule.always());
        }
    }

    /// SQS moves a dead letter without a request, so no fault can reject it. The move fails while
    /// the dead-letter queue is missing.
    async fn allow_dead_letters(
        &self,
        queue: &Destination,
        is_allowed: bool,
    ) -> Result<(), FixtureError> {
        if is_allowed {
            let name = queue.name().trim_end_matches(".fifo");
            return self.create(name).await.map(drop);
        }

        if !self.server.messages(queue.name())?.is_empty() {
            return Err(FixtureError::new(
                "only an empty queue can reject dead letters",
            ));
        }
        self.delete(queue).await
    }

    /// Maps each envelope to the access key that signed its last request. Earlier requests may have
    /// been rejected.
    fn senders(&self) -> BTreeMap<String, String> {
        let mut senders = BTreeMap::new();
        for request in self.server.requests().iter().map(seen) {
            if let Some(signer) = request.signed_by {
                for envelope in request.envelopes {
                    senders.insert(envelope, signer.clone());
                }
            }
        }
        senders
    }
}

#[async_trait]
impl Fixture for QueueFixture {
    fn services(&self) -> HostServices {
        let environment = Arc::clone(&self.environment);
        HostServices::new().with_environment(move |name| {
            let (key, secret) = ROTATED[environment.rotations.load(Ordering::SeqCst)];
            let has_secret = !environment.is_secret_missing.load(Ordering::SeqCst);
            match name {
                "AWS_ACCESS_KEY_ID" => Some(key.to_owned()),
                "AWS_SECRET_ACCESS_KEY" => has_secret.then(|| secret.to_owned()),
                _ => None,
            }
        })
    }

    async fn create(&self, name: &str) -> Result<Destination, FixtureError> {
        self.create_limited(name, MAX_MESSAGE_BYTES).await
    }

    async fn create_limited(&self, name: &str, bytes: usize) -> Result<Destination, FixtureError> {
        let destination = self.destination(name);
        let bytes = bytes.to_string();
        let mut attributes = vec![("MaximumMessageSize", &*bytes)];
        if self.is_fifo() {
            attributes.push(("FifoQueue", "true"));
        }
        self.server
            .create_queue(destination.name(), attributes)
            .await?;
        Ok(destination)
    }

    fn missing(&self) -> Destination {
        self.destination("nobody-made-this")
    }

    fn options(&self, destination: &Destination) -> Value {
        self.options_of(destination, "AKIDHARBOR", SECRET)
    }

    async fn other_server(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        Ok(Box::new(Self::start(profile).await?))
    }

    fn forbidden(&self, destination: &Destination) -> Option<Value> {
        Some(self.options_of(destination, "AKIDSTRANGER", SECRET))
    }

    fn other_credentials(&self, destination: &Destination) -> Option<(Value, String)> {
        let options = self.options_of(destination, "AKIDDEPOT", OTHER_SECRET);
        Some((options, "AKIDDEPOT".to_owned()))
    }

    fn with_userinfo(
        &self,
        destination: &Destination,
        user: &str,
        password: &str,
    ) -> Option<Value> {
        let mut options = self.options(destination);
        let url = options["queue_url"].as_str()?;
        let url = url.replacen("://", &format!("://{user}:{password}@"), 1);
        options["queue_url"] = url.into();
        Some(options)
    }

    fn sourced(&self, destination: &Destination) -> Option<Value> {
        Some(self.options_without_keys(destination))
    }

    async fn take_credentials(&self) -> Result<(), FixtureError> {
        // Remove only the secret. Without both variables, the credential chain could find the
        // developer's own credentials.
        let is_missing = &self.environment.is_secret_missing;
        is_missing.store(true, Ordering::SeqCst);
        Ok(())
    }

    async fn replace_credentials(&self) -> Result<String, FixtureError> {
        let environment = &self.environment;
        let last = environment.rotations.fetch_add(1, Ordering::SeqCst);
        environment.is_secret_missing.store(false, Ordering::SeqCst);
        let now = self.server.clock().now();
        self.server
            .set_credentials(known().enumerate().map(|(place, known)| {
                // The credentials in the options remain valid.
                match place.checked_sub(OWN.len()) {
                    Some(place) if place <= last => known.expiring_at(now),
                    _ => known,
                }
            }));
        Ok(ROTATED[last + 1].0.to_owned())
    }

    fn conflicts(&self) -> Vec<(Value, [&'static str; 2])> {
        let wide = json!({ "inline_max_bytes": 5_000, "max_message_bytes": 4_000 });
        vec![
            (wide, ["inline_max_bytes", "max_message_bytes"]),
            (json!({ "profile": "depot" }), ["profile", "access_key_id"]),
        ]
    }

    fn secrets(&self) -> Vec<String> {
        vec![SECRET.to_owned()]
    }

    fn proofs(&self) -> Vec<String> {
        let requests = self.server.requests();
        let signatures = requests.iter().filter_map(|request| {
            let (_, signature) = request.header("authorization")?.split_once("Signature=")?;
            Some(signature.to_owned())
        });
        signatures.collect()
    }

    async fn stored(&self, destination: &Destination) -> Result<Vec<StoredMessage>, FixtureError> {
        let Ok(peeked) = self.server.messages(destination.name()) else {
            return Ok(Vec::new());
        };
        let senders = self.senders();
        let stored = peeked.into_iter().map(|message| {
            let mut message = as_stored(message);
            message.sent_by = senders.get(&message.envelope_id()).cloned();
            message
        });
        Ok(stored.collect())
    }

    async fn destinations(&self) -> Result<Vec<String>, FixtureError> {
        queue_names(&self.server).await
    }

    fn proxy(&self) -> Option<&FaultProxy> {
        self.proxy.as_ref()
    }

    fn faults(&self) -> Option<&dyn FaultScript> {
        Some(&self.script)
    }

    /// Simulates a restart by closing every connection, including those with requests in flight.
    /// The server itself lives as long as the fixture.
    async fn restart(&self) -> Result<(), FixtureError> {
        self.server.cut_connections();
        Ok(())
    }

    /// There is only one server, so this restarts it while deliveries are in flight.
    async fn fail_over(&self, _: &Destination) -> Result<bool, FixtureError> {
        self.restart().await.map(|()| true)
    }

    async fn set_writable(
        &self,
        destination: &Destination,
        is_writable: bool,
    ) -> Result<bool, FixtureError> {
        match self.profile.plugin {
            Some(_) => self.allow_sends(destination, is_writable),
            None => self.allow_dead_letters(destination, is_writable).await?,
        }
        Ok(true)
    }

    async fn close_idle(&self) -> Result<(), FixtureError> {
        self.server.close_idle_after(Some(Duration::ZERO));
        self.server.all_connections_closed().await;
        self.server.close_idle_after(None);
        Ok(())
    }

    fn unreachable(&self, destination: &Destination) -> Result<Vec<Unreachable>, FixtureError> {
        let at = |endpoint: String| {
            let mut options = self.options(destination);
            options["endpoint"] = endpoint.into();
            options
        };
        let plain = |address: &str| at(format!("http://{address}"));
        let encrypted = self.server.endpoint().replacen("http:", "https:", 1);
        let mut all = self.nowhere.without_a_connection(plain)?;
        all.push(self.nowhere.silent(plain)?.after_a_request());
        all.push(Unreachable::new(
            "a server that speaks no TLS",
            at(encrypted),
        ));
        Ok(all)
    }

    fn advance(&self, by: Duration) {
        self.server.clock().advance(by);
    }

    fn accounted(&self, message: &StoredMessage) -> usize {
        accounted(message)
    }

    fn source(
        &self,
        destination: &Destination,
        options: &SourceOptions,
    ) -> Result<Arc<dyn Source>, String> {
        let url = self.server.queue_url(destination.name());
        let access_key = match options.is_forbidden {
            true => "AKIDSTRANGER",
            false => "AKIDHARBOR",
        };
        let mut options = queue_options(&url, options, self.script.is_batched)?;
        options["access_key_id"] = access_key.into();
        options["secret_access_key"] = SECRET.into();
        self.route_through_proxy(&mut options);
        let queue = SqsQueue::from_options(&options, &HostServices::new());
        let queue = queue.map_err(|problems| problems.to_string())?;
        // Use the rounded value, which is the one that the source requests.
        self.script.extends_by(queue.visibility());
        Ok(Arc::new(queue))
    }

    async fn put(
        &self,
        destination: &Destination,
        messages: &[StoredMessage],
    ) -> Result<(), FixtureError> {
        for message in messages {
            let url = self.server.queue_url(destination.name());
            let request = send(&url, message, self.is_fifo())?;
            self.server.call(Operation::SendMessage, request).await?;
        }
        Ok(())
    }

    async fn unsettled(
        &self,
        destination: &Destination,
        _group: &str,
    ) -> Result<usize, FixtureError> {
        Ok(self.server.messages(destination.name())?.len())
    }

    async fn in_flight(
        &self,
        destination: &Destination,
        _group: &str,
    ) -> Result<usize, FixtureError> {
        let messages = self.server.messages(destination.name())?;
        let in_flight = messages
            .iter()
            .filter(|message| message.visibility == Visibility::InFlight);
        Ok(in_flight.count())
    }

    async fn delete(&self, destination: &Destination) -> Result<(), FixtureError> {
        let request = json!({"QueueUrl": self.server.queue_url(destination.name())});
        self.server.call(Operation::DeleteQueue, request).await?;
        // SQS reserves the name for a minute.
        self.server.clock().advance(Duration::from_secs(61));
        Ok(())
    }

    async fn expire(&self, destination: &Destination) -> Result<(), FixtureError> {
        Ok(self.server.end_holds(destination.name())?)
    }
}
