//! Creates topics on real brokers, and deletes them at the end of the run.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication, TopicResult};
use rdkafka::client::DefaultClientContext;
use rdkafka::error::KafkaError;
use rdkafka::types::RDKafkaErrorCode;
use sink_testkit::conformance::FixtureError;
use tokio::time::Instant;

/// The timeout for each request to the brokers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of topics that one request deletes.
const AT_ONCE: usize = 100;

/// The topics that one run has created and not yet deleted.
pub(crate) struct Topics {
    brokers: String,
    admin: OnceLock<AdminClient<DefaultClientContext>>,
    made: Mutex<BTreeSet<String>>,
}

impl Topics {
    /// Creates an empty set of topics for the brokers at these comma-separated addresses.
    pub(crate) fn at(brokers: String) -> Arc<Self> {
        Arc::new(Self {
            brokers,
            admin: OnceLock::new(),
            made: Mutex::default(),
        })
    }

    /// Returns the brokers' comma-separated addresses.
    pub(crate) fn brokers(&self) -> &str {
        &self.brokers
    }

    /// Creates a topic. This blocks, so do not call it on a thread that runs async tasks.
    pub(crate) fn create(
        &self,
        topic: &str,
        partitions: i32,
        config: &[(&str, &str)],
    ) -> Result<(), FixtureError> {
        // Record the topic first, because it may be created even if no response arrives.
        self.made().insert(topic.to_owned());
        let mut new = NewTopic::new(topic, partitions, TopicReplication::Fixed(1));
        new.config = config.to_vec();
        let answers =
            self.ask(async |admin, options| admin.create_topics([&new], options).await)?;
        let Some((_, code)) = answers.into_iter().find_map(Result::err) else {
            return self.wait_for_leaders(topic, partitions);
        };
        if code == RDKafkaErrorCode::TopicAlreadyExists {
            // This run did not create the topic, so it must not delete it.
            self.made().remove(topic);
        }
        Err(FixtureError::new(format!("create {topic}: {code}")))
    }

    /// Deletes a topic, and blocks until the brokers no longer list it.
    pub(crate) fn delete(&self, topic: &str) -> Result<(), FixtureError> {
        let answers =
            self.ask(async |admin, options| admin.delete_topics(&[topic], options).await)?;
        if let Some((_, code)) = answers.into_iter().find_map(Result::err) {
            return Err(FixtureError::new(format!("delete {topic}: {code}")));
        }
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        while Instant::now() < deadline {
            let metadata = self.admin().inner().fetch_metadata(None, REQUEST_TIMEOUT)?;
            if metadata.topics().iter().all(|known| known.name() != topic) {
                return Ok(());
            }
        }
        Err(FixtureError::new(format!("{topic} is still listed")))
    }

    /// Waits until every partition has a leader. The controller confirms a topic before the brokers
    /// serve it.
    fn wait_for_leaders(&self, topic: &str, partitions: i32) -> Result<(), FixtureError> {
        let client = self.admin().inner();
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let query = |partition| {
            // A query for a topic that librdkafka has cached as missing waits for its timeout.
            let metadata = client.fetch_metadata(Some(topic), REQUEST_TIMEOUT)?;
            match metadata.topics()[0].error() {
                Some(error) => Err(KafkaError::MetadataFetch(error.into())),
                None => client.fetch_watermarks(topic, partition, REQUEST_TIMEOUT),
            }
        };
        for partition in 0..partitions {
            while let Err(error) = query(partition) {
                if Instant::now() > deadline {
                    return Err(error.into());
                }
                #[expect(
                    clippy::disallowed_methods,
                    reason = "the queries block this thread too"
                )]
                std::thread::sleep(Duration::from_millis(50));
            }
        }
        Ok(())
    }

    fn admin(&self) -> &AdminClient<DefaultClientContext> {
        self.admin.get_or_init(|| {
            ClientConfig::new()
                .set("bootstrap.servers", &self.brokers)
                .set("allow.auto.create.topics", "false")
                .create()
                .unwrap()
        })
    }

    /// Deletes the run's topics, whether or not the run succeeded. Returns the exit code `run`, or
    /// a failure if a topic could not be deleted.
    pub(crate) fn gone_after(&self, run: ExitCode) -> ExitCode {
        let made: Vec<String> = std::mem::take(&mut *self.made()).into_iter().collect();
        let mut status = run;
        for some in made.chunks(AT_ONCE) {
            let names: Vec<&str> = some.iter().map(String::as_str).collect();
            let deleted =
                self.ask(async |admin, options| admin.delete_topics(&names, options).await);
            let left = match deleted {
                Ok(answers) => answers.into_iter().find_map(|answer| match answer {
                    // A topic that was never created counts as deleted.
                    Ok(_) | Err((_, RDKafkaErrorCode::UnknownTopicOrPartition)) => None,
                    Err((topic, code)) => Some(format!("{topic}: {code}")),
                }),
                Err(error) => Some(error.to_string()),
            };
            if let Some(reason) = left {
                eprintln!("topics of this run are left at the brokers: {reason}");
                status = ExitCode::FAILURE;
            }
        }
        status
    }

    fn made(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.made.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends an admin request on a temporary runtime, and blocks until the response arrives.
    fn ask(
        &self,
        question: impl AsyncFnOnce(
            &AdminClient<DefaultClientContext>,
            &AdminOptions,
        ) -> Result<Vec<TopicResult>, KafkaError>,
    ) -> Result<Vec<TopicResult>, FixtureError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let options = AdminOptions::new()
            .request_timeout(Some(REQUEST_TIMEOUT))
            // This timeout is shorter, so that the brokers respond before the request times out.
            .operation_timeout(Some(REQUEST_TIMEOUT / 2));
        Ok(runtime.block_on(question(self.admin(), &options))?)
    }
}
