//! Whether the dispatcher works: the answers to load balancers.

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

    /// What a path is answered, as JSON: `/health` and `/ready`.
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

    /// It answers, so it lives.
    fn health(&self) -> String {
        let health = json!({
            "status": "ok", "instance": &*self.instance, "version": env!("CARGO_PKG_VERSION"),
            "roles": ["dispatch", "edge"], "routes": 0,
        });
        health.to_string()
    }

    /// What `/ready` says; 200 where hooks are taken.
    pub(crate) fn ready(&self) -> (StatusCode, Value) {
        let fault = self.store.backend().fault();
        let (code, status) = match (self.stop.deadline(), fault) {
            (Some(_), _) => (StatusCode::SERVICE_UNAVAILABLE, "draining"),
            (None, Some(_)) => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
            (None, None) => (StatusCode::OK, "ready"),
        };
        let check = |failing| if failing { "failing" } else { "ok" };
        let mut ready = json!({
            "status": status, "instance": &*self.instance, "store": check(fault.is_some()),
            "disk": check(fault == Some("no_space")), "backlog": check(self.store.backend().is_overloaded()),
        });
        if let Some(fault) = fault {
            ready["reasons"] = json!({ "store": fault });
        }
        (code, ready)
    }
}
