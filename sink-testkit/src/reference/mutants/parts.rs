//! The arguments that are passed to the code of a sink mutant.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::batch::Answer;
use dispatch_api::plugin::{Description, Guarantees, HostServices, Problems};
use dispatch_api::{DeliveryContext, Envelope, Sink};
use serde_json::Value;
use tokio::time::Instant;

use super::link::{Link, Memory};
use crate::reference::broker::Broker;
use crate::reference::config::ReferenceConfig;
use crate::reference::sink::ReferenceSink;
use crate::reference::wire::Wire;

pub(super) type Honest<'h> = &'h dyn Fn(&Value) -> Result<Arc<dyn Sink>, Problems>;

/// Builds a mutant's sink from options. The last argument builds a sink without the defect.
pub(super) type BuildMutant =
    fn(&Value, &HostServices, Honest<'_>) -> Result<Arc<dyn Sink>, Problems>;

/// The configuration, connections and state that are available to a sink mutant.
pub(in crate::reference) struct Parts {
    pub(super) config: ReferenceConfig,
    pub(super) broker: Arc<Broker>,
    pub(super) services: HostServices,
    pub(in crate::reference) link: Link,
    /// The mutant's state for this sink. `host` is the state shared by all sinks of the host.
    pub(super) own: Arc<Memory>,
    pub(super) host: Arc<Memory>,
    /// The host's counter at the time when the sink was built.
    pub(super) host_count_at_build: u64,
}

impl Parts {
    pub(in crate::reference) fn new(
        config: &ReferenceConfig,
        broker: &Arc<Broker>,
        wire: Arc<dyn Wire>,
        services: &HostServices,
    ) -> Arc<Self> {
        let pool = services.pool();
        let host = pool.get_or_try_create("a mutant's memory", || {
            Ok::<_, Infallible>(Memory::default())
        });
        let Ok(host) = host;
        let link = Link::new(wire);
        Arc::new(Self {
            config: config.clone(),
            broker: Arc::clone(broker),
            services: services.clone(),
            own: Arc::clone(&link.own),
            link,
            host_count_at_build: host.count(),
            host,
        })
    }

    /// Builds a correct sink with a changed configuration.
    pub(super) fn reconfigured(&self, change: impl FnOnce(&mut ReferenceConfig)) -> ReferenceSink {
        let mut config = self.config.clone();
        change(&mut config);
        ReferenceSink::new(config, Arc::clone(&self.link.wire), &self.services)
    }
}

/// The arguments of one call to `Sink::deliver`.
#[derive(Clone)]
pub(in crate::reference) struct Call {
    /// The correct sink that the mutant wraps.
    pub(super) sink: Arc<dyn Sink>,
    pub(super) envelope: Envelope,
    pub(super) ctx: DeliveryContext,
    pub(super) parts: Arc<Parts>,
}

impl Call {
    /// Delivers through the correct sink.
    pub(super) async fn deliver(&self) -> Answer {
        self.sink.deliver(&self.envelope, &self.ctx).await
    }

    /// Delivers again in a detached task.
    pub(super) fn again(&self) {
        let call = self.clone();
        // This can run during a panic, so it must not panic again if there is no runtime.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { call.deliver().await });
        }
    }

    /// Delivers through the correct sink in a detached task, after a delay.
    pub(super) fn deliver_later(self, pause_ms: u64) {
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            self.deliver().await
        });
    }
}

/// The arguments of one call to `Sink::drain`.
pub(in crate::reference) struct Draining {
    /// The correct sink that the mutant wraps.
    pub(super) sink: Arc<dyn Sink>,
    pub(super) deadline: Instant,
    pub(super) parts: Arc<Parts>,
}

/// The properties that a sink reports about itself.
pub(in crate::reference) struct Properties {
    pub(super) durable: bool,
    pub(super) guarantees: Guarantees,
    pub(super) description: Option<Description>,
    pub(super) debug: String,
}
