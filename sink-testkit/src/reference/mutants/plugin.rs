//! The plugin that builds the reference sink, and injects the fixture's mutant if it has one.

use std::sync::Arc;

use async_trait::async_trait;
use dispatch_api::Sink;
use dispatch_api::plugin::{HostServices, Problems, SinkPlugin};
use serde_json::Value;

use super::broken_sink::{built, wrapped};
use super::broken_wire::BrokenWire;
use super::parts::Parts;
use super::seam::Seam;
use crate::reference::broker::{Broker, HOST};
use crate::reference::config::ReferenceConfig;
use crate::reference::mode::Mode;
use crate::reference::sink::ReferenceSink;
use crate::reference::wire::{Replied, Request, Wire};

/// The plugin of kind `reference`. It finds its broker in the host's pool, where the
/// fixture put it.
pub(in crate::reference) static PLUGIN: SinkPlugin = SinkPlugin::new(
    "reference",
    "the reference broker, in memory",
    ReferenceConfig::schema,
    build,
);

/// The state that the fixture shares with the sinks of one host.
#[derive(Debug)]
pub(in crate::reference) struct World {
    pub(in crate::reference) broker: Arc<Broker>,
    /// The broker at [`OTHER_HOST`].
    pub(in crate::reference) other_broker: Arc<Broker>,
    /// The injected defect, if any.
    pub(in crate::reference) seam: Option<Seam>,
    pub(in crate::reference) mode: Mode,
}

/// The host of the second broker.
pub(in crate::reference) const OTHER_HOST: &str = "other.internal";

/// Routes each request to the broker of its host.
#[async_trait]
impl Wire for World {
    async fn call(&self, mut request: Request) -> Replied {
        if request.host != OTHER_HOST {
            return self.broker.call(request).await;
        }
        HOST.clone_into(&mut request.host);
        self.other_broker.call(request).await
    }
}

/// Returns the [`World`] that the fixture put into the host's pool.
pub(super) fn world(services: &HostServices) -> Result<Arc<World>, Problems> {
    services.pool().get_or_try_create(WORLD, || {
        let mut problems = Problems::new();
        problems.add(
            "kind",
            "the reference broker is there only within its fixture",
        );
        Err(problems)
    })
}

/// The key of [`World`] in the pool.
pub(in crate::reference) const WORLD: &str = "the reference broker";

pub(super) fn build(options: &Value, services: &HostServices) -> Result<Arc<dyn Sink>, Problems> {
    let world = world(services)?;
    let build_sink = |options: &Value| build_sink(options, services, &world);
    match world.seam {
        Some(seam) => built(seam, options, services, &build_sink),
        None => build_sink(options),
    }
}

fn build_sink(
    options: &Value,
    services: &HostServices,
    world: &Arc<World>,
) -> Result<Arc<dyn Sink>, Problems> {
    let broker = &world.broker;
    let mut config = ReferenceConfig::from_options(options, world.mode, broker)?;
    let Some(seam) = world.seam else {
        let sink = ReferenceSink::new(config, Arc::clone(world) as _, services);
        return Ok(Arc::new(sink));
    };
    if let Seam::Config(change) = seam {
        change(&mut config);
    }
    let parts = Parts::new(&config, broker, Arc::clone(world) as _, services);
    let sink = ReferenceSink::new(config, BrokenWire::wrap(parts.link.clone(), seam), services);
    Ok(wrapped(Arc::new(sink), parts, seam))
}
