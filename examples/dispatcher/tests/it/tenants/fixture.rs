//! A running service with the source `shop`, the sink `main`, and queues for tenants.

use reqwest::{Client, Method};
use serde_json::{Value, json};
use sink_testkit::sqs::SqsServer;

use crate::support::service::Service;
use crate::support::stores::store_url;
use crate::support::{
    Ran, Workplace, client, complete, postgres, server_with, signal, sqs_sink, stored_bodies,
};
use crate::wait::{eventually, until};

pub(crate) const ACME: &str = "/v1/tenants/acme/sinks";
pub(crate) const REUSE_ACME: &str = "/v1/tenants/acme/sinks?reuse=true";
const FILE: &str = "dispatcher.toml";

pub(crate) struct Host {
    pub(crate) service: Service,
    pub(crate) workplace: Workplace,
    pub(crate) sqs: SqsServer,
    pub(crate) client: Client,
    pub(crate) store: String,
}

impl Host {
    /// `more` continues the file's `[store]` table. In it, `{dir}` is the service's directory.
    pub(crate) async fn start(more: &str) -> Self {
        let sqs = server_with(&["main", "old", "new", "other"]).await;
        let (sink, store) = (sqs_sink(&sqs.queue_url("main")), store_url());
        let workplace = Workplace::new("");
        let more = more.replace("{dir}", workplace.path("").to_str().unwrap());
        let config = format!(
            r#"
http = {{ ip = "127.0.0.1", port = 0, drain_delay_ms = 0 }}
[admin]
port = 0
[sinks.main]
{sink}
[sources.shop]
verify.type = "none"
event_type = {{ json = "type" }}
sinks = ["main"]
[store]
url = "{store}"
{more}
"#
        );
        workplace.write(FILE, &config);
        Self {
            service: Service::start(&workplace, &[]).await,
            workplace,
            sqs,
            client: client(),
            store,
        }
    }

    pub(crate) fn edit_file(&self, from: &str, to: &str) {
        let config = self.workplace.read(FILE);
        assert!(config.contains(from), "{from}");
        self.workplace.write(FILE, &config.replace(from, to));
    }

    pub(crate) async fn reload(&mut self, expected_log: &str) {
        signal(&self.service.child, "-HUP");
        self.service.says(expected_log).await;
    }

    /// Shuts down gracefully: the deliveries in flight end, and a PostgreSQL node releases its lease.
    pub(crate) async fn stop(&mut self) {
        signal(&self.service.child, "-TERM");
        self.service.child.wait().await.unwrap();
    }

    pub(crate) async fn restart(&mut self) {
        self.stop().await;
        self.resume().await;
    }

    /// Starts the service after [`Host::stop`].
    pub(crate) async fn resume(&mut self) {
        self.service = Service::start(&self.workplace, &[]).await;
    }

    pub(crate) fn is_on_sqlite(&self) -> bool {
        self.store.starts_with("sqlite:")
    }

    /// Runs SQL in the store.
    pub(crate) async fn execute(&self, sql: &str) {
        if let Some(file) = self.store.strip_prefix("sqlite:") {
            let db = rusqlite::Connection::open(self.workplace.path(file)).unwrap();
            return db.execute_batch(sql).unwrap();
        }
        let db = postgres::connect(&self.store).await;
        db.batch_execute(&format!("SET search_path = dispatch; {sql}"))
            .await
            .unwrap();
    }

    pub(crate) fn sink(&self, name: &str, queue: &str) -> Value {
        json!({
            "name": name, "kind": "sqs", "queue_url": self.sqs.queue_url(queue),
            "region": "us-east-1", "access_key_id": "test", "secret_access_key": "test",
            "timeout_ms": 30_000,
        })
    }

    /// Calls the admin API, and requires this status.
    pub(crate) async fn call(&self, method: Method, path: &str, body: Value, status: u16) -> Value {
        let mut request = self
            .client
            .request(method, format!("{}{path}", self.service.admin));
        if !body.is_null() {
            request = request.body(body.to_string());
        }
        let response = request.send().await.unwrap();
        let (actual, text) = (response.status(), response.text().await.unwrap());
        assert_eq!(actual, status, "{path} {body}: {text}");
        serde_json::from_str(&text).unwrap_or(text.into())
    }

    pub(crate) async fn get(&self, path: &str) -> Value {
        complete(async || self.call(Method::GET, path, Value::Null, 200).await).await
    }

    pub(crate) async fn post(&self, path: &str) {
        self.call(Method::POST, path, Value::Null, 200).await;
    }

    /// Runs a command against the admin API, and requires that it succeeds.
    pub(crate) async fn operate(&self, line: &str) -> Ran {
        let words = line.split(' ').chain(["--url", &self.service.admin]);
        let ran = self.workplace.run(&Vec::from_iter(words)).await;
        assert_eq!(ran.status, 0, "{line}: {}{}", ran.stdout, ran.stderr);
        ran
    }

    pub(crate) async fn put_sinks(&self, path: &str, sinks: Value) -> Value {
        self.call(Method::PUT, path, json!({ "sinks": sinks }), 200)
            .await
    }

    pub(crate) async fn delete(&self, path: &str, status: u16) -> Value {
        self.call(Method::DELETE, path, Value::Null, status).await
    }

    /// Without `provider` or `verify`, the source accepts every request.
    pub(crate) async fn create_source(&self, mut spec: Value) -> Value {
        if spec["provider"].is_null() && spec["verify"].is_null() {
            spec["verify"] = json!({"type": "none"});
        }
        self.call(Method::POST, "/v1/tenants/acme/sources", spec, 201)
            .await
    }

    pub(crate) async fn wait_for(&self, path: &str, field: &str, expected: Value) {
        eventually(async || {
            let response = self.get(path).await;
            (response[field] == expected)
                .then_some(())
                .ok_or_else(|| format!("{field} is not {expected}: {response}"))
        })
        .await;
    }

    /// Posts a hook to `/webhooks/{path}`, and returns the status.
    pub(crate) async fn try_send(&self, path: &str, body: &str) -> u16 {
        let request = self.client.post(self.service.url.replace("github", path));
        let response = request.body(body.to_owned()).send().await.unwrap();
        response.status().as_u16()
    }

    pub(crate) async fn send(&self, path: &str, body: &str) {
        assert_eq!(self.try_send(path, body).await, 201, "{path}");
    }

    /// Waits for these bodies, in any order, and requires that the queue has no others.
    pub(crate) async fn expect(&self, queue: &str, bodies: &[&str]) {
        let goal = format!("{bodies:?} in {queue}");
        until(&goal, async || {
            stored_bodies(&self.sqs, queue).len() >= bodies.len()
        })
        .await;
        let (mut actual, mut expected) = (stored_bodies(&self.sqs, queue), bodies.to_vec());
        actual.sort();
        expected.sort_unstable();
        assert_eq!(actual, expected, "{queue}");
    }
}

/// Sets one member of a JSON object.
pub(crate) fn with(mut object: Value, key: &str, value: impl Into<Value>) -> Value {
    object[key] = value.into();
    object
}
