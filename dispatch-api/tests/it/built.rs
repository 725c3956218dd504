//! A sink as a host gets it: built by a registry.

use std::sync::Arc;

use dispatch_api::Sink;
use dispatch_api::plugin::{BuiltSink, Fingerprint, HostServices, Problems, Registry, SinkPlugin};
use serde_json::{Value, json};

/// This sink, as if it were built from these options in an environment with this secret.
pub(crate) fn built(sink: Arc<dyn Sink>, options: &Value, secret: &str) -> BuiltSink {
    static PLUGIN: SinkPlugin = SinkPlugin::new("given", "for tests", || json!({}), build)
        .with_credentials(|_, services| {
            Fingerprint::of([services.env("SECRET").unwrap_or_default().as_bytes()])
        });
    fn build(_: &Value, services: &HostServices) -> Result<Arc<dyn Sink>, Problems> {
        let sink = services
            .pool()
            .get_or_try_create("sink", || Err::<Arc<dyn Sink>, _>(Problems::new()))?;
        Ok(Arc::<dyn Sink>::clone(&sink))
    }
    let secret = secret.to_owned();
    let services = HostServices::new().with_environment(move |_| Some(secret.clone()));
    let _shared = services
        .pool()
        .get_or_try_create("sink", || Ok::<_, Problems>(sink))
        .unwrap();
    Registry::with([&PLUGIN])
        .unwrap()
        .build("given", options, &services)
        .unwrap()
}
