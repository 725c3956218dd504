//! Reads the settings with which a topic's owner discards records.

use rdkafka::admin::{AdminClient, AdminOptions, ResourceSpecifier};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use crate::client::{Client, HandshakeErrors};
use crate::client_config::TopicClient;

#[derive(Debug)]
pub(crate) struct Retention {
    /// Whether a record replaces the earlier ones of its key.
    pub(crate) is_compacted: bool,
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
        let connecting = spawn_blocking(move || {
            let admin: AdminClient<_> = config
                .create_with_context(HandshakeErrors::default())
                .ok()?;
            // librdkafka would wait for the controller, although every broker knows the settings.
            let metadata = admin.inner().fetch_metadata(None, timeout).ok()?;
            let broker = metadata.brokers().first()?.id();
            Some((Client::new(admin), broker))
        });
        let (admin, broker) = connecting.await.ok()??;

        let options = AdminOptions::new()
            .broker_id(broker)
            .request_timeout(Some(timeout));
        let described = admin
            .describe_configs(&[ResourceSpecifier::Topic(topic)], &options)
            .await;
        let settings = described.ok()?.pop()?.ok()?;

        // A denial arrives as an empty list of settings.
        let setting = |name| settings.get(name)?.value.as_deref();
        let policy = setting("cleanup.policy")?;
        let expires_by_create_time =
            policy.contains("delete") && setting("message.timestamp.type") == Some("CreateTime");
        let retention_ms = setting("retention.ms").and_then(|ms| ms.parse().ok());
        Some(Self {
            is_compacted: policy.contains("compact"),
            ms_from_create_time: retention_ms.filter(|_| expires_by_create_time),
        })
    }
}
