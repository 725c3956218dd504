//! A server as its owner sees it. Requests are plain JSON, so that a row can use any setting.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use crate::support::server::NatsServer;
use crate::wait::HANG_TIMEOUT;

pub(super) struct Broker {
    pub(super) server: NatsServer,
    client: async_nats::Client,
}

impl Broker {
    pub(super) async fn start() -> Self {
        let server = spawn_blocking(|| NatsServer::start("")).await.unwrap();
        let options = async_nats::ConnectOptions::new().request_timeout(Some(HANG_TIMEOUT));
        let client = options.connect(server.address()).await.unwrap();
        Self { server, client }
    }

    /// Returns whether the server's version is 2.`minor` or later.
    pub(super) fn is_at_least(&self, minor: i64) -> bool {
        self.client.is_server_compatible(2, minor, 0)
    }

    async fn call(&self, api: String, request: String) -> Value {
        let response = self
            .client
            .request(format!("$JS.API.{api}"), request.into());
        serde_json::from_slice(&response.await.unwrap().payload).unwrap()
    }

    /// Fails if the server ignores one of `settings`, as an older one does with an unknown name.
    async fn configure(&self, api: String, request: &Value, settings: &Value) {
        let response = self.call(api, request.to_string()).await;
        assert!(response["error"].is_null(), "{response}");
        for name in settings.as_object().unwrap().keys() {
            assert!(
                !response["config"][name].is_null(),
                "no {name} in {response}"
            );
        }
    }

    pub(super) async fn create_stream(&self, name: &str, subjects: &[&str], settings: &Value) {
        let mut config = settings.clone();
        config["name"] = json!(name);
        config["subjects"] = json!(subjects);
        self.configure(format!("STREAM.CREATE.{name}"), &config, settings)
            .await;
    }

    /// Creates or changes a consumer.
    pub(super) async fn put_consumer(&self, stream: &str, durable: &str, settings: &Value) {
        let mut config = settings.clone();
        config["durable_name"] = json!(durable);
        config["ack_policy"] = json!("explicit");

        let api = format!("CONSUMER.DURABLE.CREATE.{stream}.{durable}");
        let request = json!({"stream_name": stream, "config": config});
        self.configure(api, &request, settings).await;
    }

    pub(super) async fn consumer(&self, stream: &str, durable: &str) -> Value {
        self.call(format!("CONSUMER.INFO.{stream}.{durable}"), String::new())
            .await
    }

    /// Returns the bodies that a stream has on a subject.
    pub(super) async fn bodies(&self, stream: &str, subject: &str) -> Vec<String> {
        let mut bodies = Vec::new();
        let mut next = 1;
        loop {
            let request = json!({"seq": next, "next_by_subj": subject}).to_string();
            let response = self.call(format!("STREAM.MSG.GET.{stream}"), request).await;
            let Some(sequence) = response["message"]["seq"].as_u64() else {
                return bodies;
            };

            let body = STANDARD.decode(response["message"]["data"].as_str().unwrap_or_default());
            bodies.push(String::from_utf8(body.unwrap()).unwrap());
            next = sequence + 1;
        }
    }
}
