//! Gives each conformance case its own Kafka topics.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::Sink;
use dispatch_api::consume::{Source, SourceRegistry};
use dispatch_api::plugin::HostServices;
use rdkafka::types::RDKafkaRespErr;
use serde_json::{Value, json};
use sink_kafka::{KafkaSink, KafkaSource, Property, SourceOptions as KafkaOptions, Start};
use sink_testkit::conformance::{
    Capability, Destination, FaultProxy, FaultScript, Fixture, FixtureError, Nowhere, Profile,
    SourceOptions, StoredMessage, Unreachable,
};

use crate::adapter::SINGLE;
use crate::brokers::Brokers;
use crate::consuming::Consuming;
use crate::listener::Listener;
use crate::producing::{DEPOT, HARBOR, Producing, STRANGER};
use crate::topics::Topics;
use crate::wire::Session;

/// The number of partitions in a source's topic, which limits the active members of a group.
const PARTITIONS: i32 = 3;

pub(crate) struct TopicFixture {
    brokers: Brokers,
    /// The proxy between the plugin and the brokers, if the case has its own brokers.
    proxy: Option<FaultProxy>,
    listener: Listener,
    wire: Producing,
    /// Distinguishes this case's topics from those of other cases on the same brokers.
    prefix: String,
    profile: Profile,
    nowhere: Nowhere,
}

impl TopicFixture {
    /// Creates a fixture with its own mock cluster.
    pub(crate) async fn mocked(profile: &Profile) -> Result<Self, FixtureError> {
        let brokers = Brokers::start().await?;
        let wire = Producing::new(brokers.address());
        let proxy = match profile.plugin {
            Some(_) => {
                let proxy = FaultProxy::start(brokers.address(), wire.clone())?;
                wire.session.stand_in(&proxy.address());
                proxy
            }
            None => {
                let session = Session::new(brokers.address(), &[]);
                let proxy = FaultProxy::start(brokers.address(), Consuming(session.clone()))?;
                session.stand_in(&proxy.address());
                proxy
            }
        };
        Ok(Self {
            listener: Listener::plaintext(&proxy.address()),
            proxy: Some(proxy),
            brokers,
            wire,
            prefix: String::new(),
            profile: profile.clone(),
            nowhere: Nowhere::open()?,
        })
    }

    /// Creates a fixture on shared real brokers. The topics that it creates are tracked in
    /// `topics`.
    pub(crate) async fn live(
        topics: Arc<Topics>,
        listener: Listener,
        profile: &Profile,
    ) -> Result<Self, FixtureError> {
        let brokers = Brokers::real(topics).await?;
        Ok(Self {
            proxy: None,
            listener,
            wire: Producing::new(brokers.address()),
            brokers,
            prefix: format!("{}-", HostServices::new().new_envelope_id()),
            profile: profile.clone(),
            nowhere: Nowhere::open()?,
        })
    }

    /// Returns the options for a sink that logs in as `user`. On real brokers, the listener's user
    /// applies instead.
    fn options_of(&self, destination: &Destination, (user, password): (&str, &str)) -> Value {
        let mut options = self
            .listener
            .options(destination.name(), self.profile.timeout);
        let properties = &mut options["properties"];
        if self.profile.mode == SINGLE {
            properties["batch.num.messages"] = 1.into();
        }
        if self.proxy.is_some() {
            properties["security.protocol"] = "sasl_plaintext".into();
            properties["sasl.mechanism"] = "PLAIN".into();
            properties["sasl.username"] = user.into();
            properties["sasl.password"] = password.into();
        }
        options
    }
}

/// Returns a group id that is unique to the destination, because cases share real brokers and must
/// not rebalance each other's groups.
fn group_id(destination: &Destination, group: &str) -> String {
    format!("{}-{group}", destination.name())
}

#[async_trait]
impl Fixture for TopicFixture {
    async fn create(&self, name: &str) -> Result<Destination, FixtureError> {
        let name = format!("{}{name}", self.prefix);
        let partitions = match self.profile.plugin {
            Some(_) => 1,
            None => PARTITIONS,
        };
        self.brokers.create(&name, partitions).await?;
        Ok(Destination::new(name))
    }

    async fn create_limited(&self, name: &str, bytes: usize) -> Result<Destination, FixtureError> {
        let destination = self.create(name).await?;
        let mut limits = self.wire.limits.lock().unwrap();
        limits.insert(destination.name().to_owned(), bytes);
        Ok(destination)
    }

    async fn delete(&self, destination: &Destination) -> Result<(), FixtureError> {
        self.brokers.delete(destination.name()).await
    }

    fn missing(&self) -> Destination {
        Destination::new(format!("{}nobody-made-this", self.prefix))
    }

    fn options(&self, destination: &Destination) -> Value {
        self.options_of(destination, HARBOR)
    }

    async fn other_server(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        Ok(Box::new(Self::mocked(profile).await?))
    }

    fn forbidden(&self, destination: &Destination) -> Option<Value> {
        Some(self.options_of(destination, STRANGER))
    }

    fn other_credentials(&self, destination: &Destination) -> Option<(Value, String)> {
        // Only the proxy knows a second user.
        self.proxy.as_ref()?;
        let (user, _) = DEPOT;
        Some((self.options_of(destination, DEPOT), user.to_owned()))
    }

    fn with_userinfo(
        &self,
        destination: &Destination,
        user: &str,
        password: &str,
    ) -> Option<Value> {
        let mut options = self.options(destination);
        for broker in options["brokers"].as_array_mut()? {
            *broker = format!("{user}:{password}@{}", broker.as_str()?).into();
        }
        Some(options)
    }

    fn secrets(&self) -> Vec<String> {
        let (_, password) = HARBOR;
        vec![password.to_owned()]
    }

    fn conflicts(&self) -> Vec<(Value, [&'static str; 2])> {
        let wide = json!({ "inline_max_bytes": 5_000, "max_message_bytes": 4_000 });
        vec![(wide, ["inline_max_bytes", "max_message_bytes"])]
    }

    async fn stored(&self, destination: &Destination) -> Result<Vec<StoredMessage>, FixtureError> {
        let mut stored = self.brokers.stored(destination.name()).await?;
        for message in &mut stored {
            let proxy = self.proxy.as_ref();
            message.sent_by = proxy.and_then(|proxy| proxy.sender(&message.envelope_id()));
        }
        Ok(stored)
    }

    async fn destinations(&self) -> Result<Vec<String>, FixtureError> {
        let mut topics = self.brokers.topics().await?;
        topics.retain(|topic| topic.starts_with(&self.prefix));
        // A real broker's order can change between two listings.
        topics.sort();
        Ok(topics)
    }

    fn faults(&self) -> Option<&dyn FaultScript> {
        Some(self.proxy.as_ref()?.script())
    }

    async fn restart(&self) -> Result<(), FixtureError> {
        self.brokers.restart().await
    }

    async fn set_writable(&self, _: &Destination, is_writable: bool) -> Result<bool, FixtureError> {
        let error = match self.profile.plugin {
            Some(_) => RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS,
            // The client does not retry this error, so a copy fails before its timeout.
            None => RDKafkaRespErr::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED,
        };
        self.brokers
            .reject_records((!is_writable).then_some(error))
            .await
    }

    async fn fail_over(&self, destination: &Destination) -> Result<bool, FixtureError> {
        self.brokers.elect_leader(destination.name()).await
    }

    fn proxy(&self) -> Option<&FaultProxy> {
        self.proxy.as_ref()
    }

    /// The client requests the topic's metadata first, so it sends no record to a broker that does
    /// not respond.
    fn unreachable(&self, destination: &Destination) -> Result<Vec<Unreachable>, FixtureError> {
        let at = |address: &str| {
            let mut options = self.options(destination);
            options["brokers"] = json!([address]);
            options
        };
        let mut all = self.nowhere.without_a_connection(at)?;
        all.push(self.nowhere.silent(at)?);
        Ok(all)
    }

    /// Counts the key, the header names and values, and the payload.
    fn accounted(&self, message: &StoredMessage) -> usize {
        let part = |name: &str| message.attribute(name).unwrap_or_default().len();
        let key = part("ankusa_tenant_id") + "/".len() + part("ankusa_source_id");
        let headers = message.attributes.iter();
        key + message.body.len()
            + headers
                .map(|(name, value)| name.len() + value.len())
                .sum::<usize>()
    }

    fn source(
        &self,
        destination: &Destination,
        options: &SourceOptions,
    ) -> Result<Arc<dyn Source>, String> {
        let (user, password) = HARBOR;
        if options.is_forbidden {
            self.brokers.forbid(destination.name());
        }
        let millis = |duration: Duration| Some(duration.as_millis() as u64);
        let common = self
            .listener
            .options(destination.name(), self.profile.timeout);
        let mut own: KafkaOptions = serde_json::from_value(common).unwrap();
        own.group = Some(group_id(destination, &options.group));
        own.wait_ms = millis(options.wait);
        own.start = options.starts_at_end.then_some(Start::Latest);
        // After all members have left a group, the mock cluster waits this long for them.
        let session_timeout = if self.proxy.is_some() {
            "4000"
        } else {
            "45000"
        };
        for (name, value) in [
            // A member learns of other members and of new records only with its next request.
            ("heartbeat.interval.ms", "100"),
            ("session.timeout.ms", session_timeout),
            ("fetch.wait.max.ms", "50"),
            ("fetch.error.backoff.ms", "200"),
            // The client abandons a silent connection after this time.
            ("socket.timeout.ms", "7000"),
            ("sasl.username", user),
            ("sasl.password", password),
        ] {
            let value = Property::Text(value.to_owned());
            own.properties.insert(name.to_owned(), value);
        }

        // The suite expects a source that publishes copies to reject a plan without a sink, as one
        // that is built by name does.
        if self.profile.has(Capability::Copies) {
            let registry = SourceRegistry::with([&sink_kafka::SOURCE_PLUGIN]).unwrap();
            let built = registry.build("kafka", &json!(own), &HostServices::new());
            return Ok(built.map_err(|error| error.to_string())?.source);
        }
        let source = KafkaSource::new(&own, &HostServices::new());
        Ok(Arc::new(source.map_err(|problems| problems.to_string())?))
    }

    async fn put(
        &self,
        destination: &Destination,
        messages: &[StoredMessage],
    ) -> Result<(), FixtureError> {
        self.brokers
            .put(destination.name(), messages.to_vec())
            .await
    }

    async fn unsettled(
        &self,
        destination: &Destination,
        group: &str,
    ) -> Result<usize, FixtureError> {
        self.brokers
            .lag(destination.name(), &group_id(destination, group))
            .await
    }

    fn sink(&self, destination: &Destination) -> Option<Arc<dyn Sink>> {
        let options = json!({
            "brokers": self.brokers.address().split(',').collect::<Vec<_>>(),
            "topic": destination.name(),
            "properties": {"reconnect.backoff.ms": 10, "reconnect.backoff.max.ms": 100,
                "linger.ms": 0},
        });
        let sink = KafkaSink::from_options(&options, &HostServices::new());
        Some(Arc::new(sink.ok()?))
    }
}
