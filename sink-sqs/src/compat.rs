//! The builders and getters of earlier releases, on top of the options structs.
#![allow(missing_docs, reason = "hidden from the documentation")]

use std::num::NonZeroUsize;
use std::time::Duration;

use dispatch_api::message::DEFAULT_INLINE_MAX_BYTES;
use dispatch_api::plugin::{HostServices, Problems, read_options};
use dispatch_api::{DeliveryContext, Envelope, SinkError};
use serde_json::{Value, json};

use crate::options::compat::{millis, register_group, resolved, split_group};
use crate::options::group_id::MessageGroup;
use crate::send::message::with_fields;
use crate::{QueueOptions, SinkOptions, SqsQueue, SqsSink};

/// An alias, because a generic parameter on [`SqsSink::new`] would break callers' type inference.
pub type SqsSinkConfig = SinkOptions;

#[doc(hidden)]
impl SinkOptions {
    pub fn builder(
        queue_url: impl Into<String>,
        region: impl Into<String>,
    ) -> SqsSinkConfigBuilder {
        SqsSinkConfigBuilder(Self::new(queue_url, region))
    }

    pub fn from_options(options: &Value, services: &HostServices) -> Result<Self, Problems> {
        let mut problems = Problems::new();
        let options: Self = read_options(options, &mut problems);
        let config = options.check(services, problems)?;
        Ok(resolved(options, &config))
    }

    pub fn options_schema() -> Value {
        schemars::schema_for!(Self).to_value()
    }

    pub fn queue_url(&self) -> &str {
        self.queue_url.as_deref().unwrap_or_default()
    }

    pub fn queue_name(&self) -> &str {
        self.queue_url().rsplit('/').next().unwrap_or_default()
    }

    pub fn is_fifo(&self) -> bool {
        self.queue_url().ends_with(".fifo")
    }

    pub fn region(&self) -> &str {
        self.region.as_deref().unwrap_or_default()
    }

    pub fn endpoint(&self) -> &str {
        self.endpoint.as_deref().unwrap_or_default()
    }

    pub fn inline_max_bytes(&self) -> NonZeroUsize {
        self.inline_max_bytes
            .and_then(|bytes| NonZeroUsize::new(bytes.try_into().ok()?))
            .unwrap_or(DEFAULT_INLINE_MAX_BYTES)
    }

    pub fn max_message_bytes(&self) -> usize {
        self.max_message_bytes
            .and_then(|bytes| bytes.try_into().ok())
            .unwrap_or_default()
    }

    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.unwrap_or_default())
    }

    pub fn preflight(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<usize, SinkError> {
        let (options, group) = split_group(self);
        let mut config = options
            .check(&HostServices::new(), Problems::new())
            .map_err(|problems| SinkError::config("InvalidOptions", problems.to_string()))?;
        config.group = group.or(config.group);
        with_fields(&config, envelope, ctx, |fields| fields.size)
    }
}

#[doc(hidden)]
impl SqsSink {
    pub fn config(&self) -> &SqsSinkConfig {
        &self.options
    }
}

#[doc(hidden)]
impl SqsQueue {
    pub fn builder(queue: impl Into<String>, region: impl Into<String>) -> SqsQueueBuilder {
        SqsQueueBuilder(QueueOptions::new(queue, region))
    }
}

/// Defines a setter for each option; `name in table` is an option of a nested table.
macro_rules! setters {
    ($type:ty: $($name:ident $(in $table:ident)?),*) => {$(
        pub fn $name(mut self, value: $type) -> Self {
            self.0 $(.$table.get_or_insert_default())? .$name = Some(value.into());
            self
        }
    )*};
}

macro_rules! connection_setters {
    () => {
        setters!(impl Into<String>: endpoint, session_token, profile, proxy in http);
        setters!(impl Into<String>: external_id in assume_role, session_name in assume_role);
        setters!(u64: timeout_ms, pool_max_idle_per_host in http, pool_idle_timeout_ms in http);

        pub fn credentials(mut self, id: impl Into<String>, secret: impl Into<String>) -> Self {
            self.0.access_key_id = Some(id.into());
            self.0.secret_access_key = Some(secret.into());
            self
        }

        pub fn assume_role(mut self, role_arn: impl Into<String>) -> Self {
            self.0.assume_role.get_or_insert_default().role_arn = Some(role_arn.into());
            self
        }

        pub fn root_certificates(
            mut self,
            paths: impl IntoIterator<Item = impl Into<String>>,
        ) -> Self {
            let paths = paths.into_iter().map(Into::into).collect();
            self.0.http.get_or_insert_default().root_certificates = Some(paths);
            self
        }
    };
}

#[derive(Clone, Debug)]
#[must_use]
pub struct SqsSinkConfigBuilder(SinkOptions);

impl SqsSinkConfigBuilder {
    connection_setters!();
    setters!(impl Into<String>: message_group_id);
    setters!(bool: batch);
    setters!(u64: inline_max_bytes, max_message_bytes);
    setters!(u64: batch_linger_ms, batch_max_entries, batch_max_bytes, batch_max_inflight);
    setters!(u64: batch_queue_max, batch_queue_max_bytes, batch_queue_tenant_max);

    /// Keeps `group` until the process ends. Prefer [`SqsSink::with_message_group`].
    pub fn message_group_id_with(
        self,
        group: impl Fn(&Envelope) -> String + Send + Sync + 'static,
    ) -> Self {
        self.message_group_id(register_group(MessageGroup::new(group)))
    }

    pub fn build(self, services: &HostServices) -> Result<SqsSinkConfig, Problems> {
        let (options, _) = split_group(&self.0);
        Ok(SinkOptions {
            message_group_id: self.0.message_group_id,
            ..SinkOptions::from_options(&json!(options), services)?
        })
    }
}

#[derive(Clone, Debug)]
#[must_use]
pub struct SqsQueueBuilder(QueueOptions);

impl SqsQueueBuilder {
    connection_setters!();
    setters!(bool: batch_settlement);

    pub fn wait(mut self, wait: Duration) -> Self {
        self.0.wait_ms = Some(millis(wait));
        self
    }

    pub fn visibility(mut self, visibility: Duration) -> Self {
        self.0.visibility_ms = Some(millis(visibility));
        self
    }

    pub fn build(self, services: &HostServices) -> Result<SqsQueue, Problems> {
        SqsQueue::new(self.0, services)
    }
}
