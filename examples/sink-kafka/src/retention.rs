//! Reads the settings with which a topic's owner discards records.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::admin::{AdminClient, AdminOptions, ConfigResource, ResourceSpecifier};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, timeout_at};

use crate::client::{Client, HandshakeErrors};
use crate::client_config::TopicClient;

/// Several brokers get the request, because one of them may be unreachable.
const MAX_BROKERS: usize = 3;

#[derive(Debug)]
pub(crate) struct Retention {
    /// Whether a record replaces the earlier ones of its key.
    pub(crate) is_compacted: bool,
    /// The age at which a record is deleted, or `Duration::MAX` if there is none.
    pub(crate) max_age: Duration,
    /// The topic's `retention.ms`, if it counts from the timestamp that the producer sets.
    pub(crate) ms_from_create_time: Option<u64>,
}

impl Retention {
    /// Returns `None` if the brokers do not report the settings by the deadline. That requires the
    /// permission `DescribeConfigs`, which the plugin must work without.
    pub(crate) async fn read(client: &TopicClient, topic: &str, deadline: Instant) -> Option<Self> {
        timeout_at(deadline, Self::request(client, topic))
            .await
            .ok()?
    }

    async fn request(client: &TopicClient, topic: &str) -> Option<Self> {
        let (config, timeout) = (client.connection(), client.timeout);
        let name = topic.to_owned();
        let connecting = spawn_blocking(move || {
            let admin: AdminClient<_> = config
                .create_with_context(HandshakeErrors::default())
                .ok()?;
            // librdkafka would wait for the controller, although every broker knows the settings.
            let metadata = admin.inner().fetch_metadata(Some(&name), timeout).ok()?;
            let brokers = Vec::from_iter(metadata.brokers().iter().map(|it| it.id()));
            Some((Arc::new(Client::new(admin)), brokers))
        });
        let (admin, brokers) = connecting.await.ok()??;

        let mut requests = JoinSet::new();
        for broker in brokers.into_iter().take(MAX_BROKERS) {
            let (admin, topic) = (Arc::clone(&admin), topic.to_owned());
            let options = AdminOptions::new()
                .broker_id(broker)
                .request_timeout(Some(timeout));
            requests.spawn(async move {
                let topics = [ResourceSpecifier::Topic(&topic)];
                admin
                    .describe_configs(&topics, &options)
                    .await
                    .ok()?
                    .pop()?
                    .ok()
            });
        }
        loop {
            if let Ok(Some(settings)) = requests.join_next().await? {
                return Self::of(&settings);
            }
        }
    }

    /// A denial arrives as an empty list of settings.
    fn of(settings: &ConfigResource) -> Option<Self> {
        let setting = |name| settings.get(name)?.value.as_deref();
        let policy = setting("cleanup.policy")?;
        let expires_by_create_time =
            policy.contains("delete") && setting("message.timestamp.type") == Some("CreateTime");
        let retention_ms = setting("retention.ms").and_then(|ms| ms.parse().ok());
        Some(Self {
            is_compacted: policy.contains("compact"),
            max_age: (retention_ms.filter(|_| policy.contains("delete")))
                .map_or(Duration::MAX, Duration::from_millis),
            ms_from_create_time: retention_ms.filter(|_| expires_by_create_time),
        })
    }
}
