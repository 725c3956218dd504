//! A pool of NATS servers for the conformance tests.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde_json::{Value, json};
use sink_testkit::conformance::{Destination, FixtureError};

use super::client::Client;
use super::server::NatsServer;

/// The servers' users. `harbor`, which the sink uses, and `depot` have all permissions. `stranger`
/// may not publish, and `reader` reads the stored messages back.
const USERS: &str = r#"authorization { users: [
  { user: "harbor", password: "harbor-s3cret-41c09be77d2f4a" }
  { user: "depot", password: "depot-s3cret-9d07ac15e3b862" }
  { user: "stranger", password: "stranger-s3cret-5be0c7", permissions: { publish: { deny: ">" } } }
  { user: "reader", password: "reader" }
] }"#;

/// The pool of idle servers.
#[derive(Default)]
pub(crate) struct Servers(Mutex<Vec<NatsServer>>);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Servers {
    /// Takes an idle server for one test, or starts a new one.
    pub(crate) async fn borrow(self: Arc<Self>) -> Result<Borrowed, FixtureError> {
        static CASES: AtomicU64 = AtomicU64::new(1);
        let idle = lock(&self.0).pop();
        let server = match idle {
            Some(server) => server,
            None => tokio::task::spawn_blocking(|| NatsServer::start(USERS)).await?,
        };
        Ok(Borrowed {
            address: server.address(),
            server: Mutex::new(Some(server)),
            servers: self,
            prefix: format!("c{}-", CASES.fetch_add(1, Ordering::Relaxed)),
        })
    }

    /// Stops the idle servers. Call this after the last test has ended.
    pub(crate) fn stop(&self) {
        lock(&self.0).clear();
    }
}

/// A server that one test is using. Dropping it returns the server to the pool.
pub(crate) struct Borrowed {
    server: Mutex<Option<NatsServer>>,
    pub(crate) servers: Arc<Servers>,
    pub(crate) address: String,
    /// Distinguishes this test's streams from those of earlier tests on the same server.
    prefix: String,
}

impl Borrowed {
    pub(crate) fn destination(&self, name: &str) -> Destination {
        Destination::new(format!("{}{name}", self.prefix))
    }

    /// Creates a stream whose only subject is its name. The settings in `more` take precedence.
    pub(crate) async fn create(
        &self,
        name: &str,
        more: Value,
    ) -> Result<Destination, FixtureError> {
        let destination = self.destination(name);
        let mut config = json!({
            "name": destination.name(), "subjects": [destination.name()], "storage": "file",
            "retention": "limits", "discard": "old", "num_replicas": 1, "max_consumers": -1,
            "max_msgs": -1, "max_bytes": -1, "max_age": 0, "max_msg_size": -1,
        });
        for (key, value) in more.as_object().into_iter().flatten() {
            config[key] = value.clone();
        }
        let mut client = Client::connect(&self.address).await?;
        client.create(&config).await?;
        Ok(destination)
    }

    /// Returns the names of this test's streams.
    pub(crate) async fn streams(&self) -> Result<Vec<String>, FixtureError> {
        let mut client = Client::connect(&self.address).await?;
        let mut names = client.names().await?;
        names.retain(|name| name.starts_with(&self.prefix));
        Ok(names)
    }

    /// Stops the server, gracefully or by killing it, and restarts it with the same port and store.
    pub(crate) fn restart(&self, is_graceful: bool) {
        let mut server = lock(&self.server);
        let server = server.as_mut().unwrap();
        match is_graceful {
            true => server.stop(),
            false => server.kill(),
        }
        server.restart();
    }
}

impl Drop for Borrowed {
    fn drop(&mut self) {
        let server = lock(&self.server).take();
        lock(&self.servers.0).extend(server);
    }
}
