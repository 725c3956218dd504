//! The liveness check (`/health`) and the readiness check (`/ready`).

use std::sync::Arc;

use dispatch_api::dispatch::Stop;
use hyper::StatusCode;
use serde_json::{Value, json};

use crate::store::Store;

/// The state that a listener reports at `/health` and `/ready`.
#[derive(Clone, Debug)]
pub struct Health {
    instance: Arc<str>,
    store: Store,
    stop: Stop,
}

impl Health {
    /// Creates the health checks of the instance named `instance`. `/ready` fails while `store` is
    /// unavailable, and once `stop` has been requested.
    #[must_use]
    pub fn new(instance: &str, store: Store, stop: Stop) -> Self {
        Self {
            instance: instance.into(),
            store,
            stop,
        }
    }

    /// Returns the status and JSON body for `/health` or `/ready`, and `None` for any other path.
    pub(crate) fn answer(&self, path: &str) -> Option<(StatusCode, String)> {
        match path {
            "/health" => Some((StatusCode::OK, self.health())),
            "/ready" => {
                let (status, ready) = self.ready();
                Some((status, ready.to_string()))
            }
            _ => None,
        }
    }

    /// The body of `/health`. It checks nothing: any response shows that the process is alive, and
    /// an outage of the store must not fail a liveness probe.
    fn health(&self) -> String {
        // Ankusa's client libraries require `roles` and `routes`. The latter counts Ankusa's request
        // allowlist rules, which this service does not implement, and not the routes to sinks.
        let health = json!({
            "status": "ok", "instance": &*self.instance, "version": env!("CARGO_PKG_VERSION"),
            "roles": ["dispatch", "edge"], "routes": 0,
        });
        health.to_string()
    }

    /// The status and body of `/ready`: 503 during shutdown or while the store has a fault, and
    /// otherwise 200. An overloaded store is reported in `backlog`, and a shortage of open files in
    /// `files`. Neither changes the status.
    pub(crate) fn ready(&self) -> (StatusCode, Value) {
        let fault = self.store.backend().fault();
        let (code, status) = match (self.stop.deadline(), fault) {
            (Some(_), _) => (StatusCode::SERVICE_UNAVAILABLE, "draining"),
            (None, Some(_)) => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
            (None, None) => (StatusCode::OK, "ready"),
        };

        let is_out_of_files = self.store.backend().own_notes().is_out_of_files;
        let check = |failing| if failing { "failing" } else { "ok" };
        let mut ready = json!({
            "status": status, "instance": &*self.instance, "store": check(fault.is_some()),
            "disk": check(fault == Some("no_space")), "backlog": check(self.store.backend().is_overloaded()),
            "files": check(is_out_of_files),
        });
        if let Some(fault) = fault {
            ready["reasons"] = json!({ "store": fault });
        }
        (code, ready)
    }
}
