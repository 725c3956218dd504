//! Names that earlier versions of this crate exported.

use std::time::Duration;

use dispatch_api::plugin::{HostServices, Problems};

use crate::client_config::Start;
use crate::options::SourceOptions;
use crate::properties::Property;
use crate::source::KafkaSource;

/// Superseded by [`SourceOptions`].
#[doc(hidden)]
#[derive(Clone, Debug)]
#[must_use]
pub struct KafkaSourceBuilder(SourceOptions);

#[doc(hidden)]
impl KafkaSourceBuilder {
    pub fn start_with_latest(mut self) -> Self {
        self.0.start = Some(Start::Latest);
        self
    }

    pub fn wait(mut self, wait: Duration) -> Self {
        let millis = wait.as_nanos().div_ceil(1_000_000);
        self.0.wait_ms = Some(millis.try_into().unwrap_or(u64::MAX));
        self
    }

    pub fn timeout_ms(mut self, millis: u64) -> Self {
        self.0.timeout_ms = Some(millis);
        self
    }

    pub fn property(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.0
            .properties
            .insert(name.into(), Property::Text(value.into()));
        self
    }

    pub fn build(self, services: &HostServices) -> Result<KafkaSource, Problems> {
        KafkaSource::new(&self.0, services)
    }
}

#[doc(hidden)]
impl KafkaSource {
    pub fn builder(
        brokers: impl IntoIterator<Item = impl Into<String>>,
        topic: impl Into<String>,
        group: impl Into<String>,
    ) -> KafkaSourceBuilder {
        KafkaSourceBuilder(SourceOptions::new(brokers, topic, group))
    }

    pub fn topic(&self) -> &str {
        &self.settings.client.topic
    }

    pub fn group(&self) -> &str {
        &self.settings.group
    }

    pub fn wait(&self) -> Duration {
        self.settings.wait
    }

    pub fn timeout(&self) -> Duration {
        self.settings.client.timeout
    }
}
