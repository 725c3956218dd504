//! The source builder and getters of earlier releases.
#![allow(missing_docs, reason = "hidden from the documentation")]

use std::time::Duration;

use dispatch_api::plugin::{HostServices, Problems};

use crate::{NatsSource, SourceOptions};

#[doc(hidden)]
impl NatsSource {
    pub fn builder(
        servers: impl IntoIterator<Item = impl Into<String>>,
        stream: impl Into<String>,
        durable: impl Into<String>,
    ) -> NatsSourceBuilder {
        NatsSourceBuilder(SourceOptions::new(servers, stream, durable))
    }

    pub fn filter_subject(&self) -> Option<&str> {
        self.settings.filter_subject.as_deref()
    }

    pub fn ack_wait(&self) -> Option<Duration> {
        self.settings.ack_wait
    }

    pub fn wait(&self) -> Duration {
        self.settings.wait
    }

    pub fn timeout(&self) -> Duration {
        self.settings.timeout
    }
}

#[derive(Clone, Debug)]
#[must_use]
pub struct NatsSourceBuilder(SourceOptions);

impl NatsSourceBuilder {
    pub fn filter_subject(mut self, subject: impl Into<String>) -> Self {
        self.0.filter_subject = Some(subject.into());
        self
    }

    pub fn ack_wait(mut self, ack_wait: Duration) -> Self {
        self.0.ack_wait_ms = Some(millis(ack_wait));
        self
    }

    pub fn max_ack_pending(mut self, messages: u64) -> Self {
        self.0.max_ack_pending = Some(messages);
        self
    }

    pub fn wait(mut self, wait: Duration) -> Self {
        self.0.wait_ms = Some(millis(wait));
        self
    }

    pub fn timeout_ms(mut self, millis: u64) -> Self {
        self.0.timeout_ms = Some(millis);
        self
    }

    pub fn connect_timeout_ms(mut self, millis: u64) -> Self {
        self.0.connect_timeout_ms = Some(millis);
        self
    }

    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.0.token = Some(token.into());
        self
    }

    pub fn credentials_file(mut self, path: impl Into<String>) -> Self {
        self.0.credentials_file = Some(path.into());
        self
    }

    pub fn user(mut self, user: impl Into<String>, password: impl Into<String>) -> Self {
        self.0.user = Some(user.into());
        self.0.password = Some(password.into());
        self
    }

    pub fn root_certificates(mut self, paths: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let paths = paths.into_iter().map(Into::into).collect();
        self.0.tls.get_or_insert_default().root_certificates = Some(paths);
        self
    }

    pub fn build(self, services: &HostServices) -> Result<NatsSource, Problems> {
        NatsSource::new(&self.0, services)
    }
}

/// Rounds up, so that a short duration does not become zero.
fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}
