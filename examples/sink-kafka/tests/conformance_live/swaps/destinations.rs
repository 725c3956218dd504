//! A server for each plugin, and the configuration of the sinks that deliver to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use async_nats::jetstream::stream::Stream;
use axum::Router;
use dispatch_api::plugin::HostServices;
use serde_json::{Value, json};
use sink_testkit::sqs::SqsServer;
use tokio::net::TcpListener;

use super::nats::NatsServer;
use crate::brokers::Brokers;
use crate::link::{Link, Protocol};
use crate::topics::Topics;

/// The test waits for this timeout at every silent sink. Elsewhere, a timeout only causes a retry.
const TIMEOUT_MS: u64 = 3_000;

pub(super) struct Destinations {
    /// By the name of the sink. The sinks `shared` and `spare` have none.
    pub(super) links: BTreeMap<&'static str, Arc<Link>>,
    sqs: SqsServer,
    _nats: NatsServer,
    stream: Stream,
    kafka: Brokers,
    topic: String,
    posted: Arc<Mutex<BTreeSet<String>>>,
}

impl Destinations {
    pub(super) async fn start(topics: Arc<Topics>) -> Self {
        let sqs = SqsServer::start().await.unwrap();
        for queue in ["sqs", "shared", "spare"] {
            sqs.create_queue(queue, []).await.unwrap();
        }

        let nats = NatsServer::start("");
        let stream = nats.create_stream().await;

        let kafka = Brokers::real(topics).await.unwrap();
        let broker = kafka.address().parse();
        let broker = broker.expect("KAFKA_BROKERS is one broker at 127.0.0.1");
        let topic = HostServices::new().new_envelope_id().to_string();
        kafka.create(&topic, 1).await.unwrap();

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let http = listener.local_addr().unwrap();
        let posted = Arc::new(Mutex::new(BTreeSet::new()));
        let bodies = Arc::clone(&posted);
        let store = move |body: String| async move { _ = bodies.lock().unwrap().insert(body) };
        tokio::spawn(axum::serve(listener, Router::new().fallback(store)).into_future());

        let mut links = BTreeMap::new();
        for (name, server, protocol) in [
            ("sqs", sqs.address(), Protocol::Other),
            ("nats", nats.address().parse().unwrap(), Protocol::Other),
            ("kafka", broker, Protocol::Kafka),
            ("http", http, Protocol::Other),
        ] {
            links.insert(name, Link::to(server, protocol).await);
        }

        Self {
            links,
            sqs,
            _nats: nats,
            stream,
            kafka,
            topic,
            posted,
        }
    }

    /// Returns the table of each sink, by name.
    pub(super) fn configuration(&self) -> Value {
        let address = |name| self.links[name].address;
        let queue = |name, endpoint| {
            json!({
                "kind": "sqs",
                "queue_url": self.sqs.queue_url(name),
                "endpoint": format!("http://{endpoint}"),
                "region": "us-east-1",
                "access_key_id": "test",
                "secret_access_key": "test",
                "format": "raw",
                "timeout_ms": TIMEOUT_MS,
            })
        };

        json!({
            "shared": queue("shared", self.sqs.address()),
            "spare": queue("spare", self.sqs.address()),
            "sqs": queue("sqs", address("sqs")),
            "nats": {
                "kind": "nats",
                "servers": [address("nats")],
                "subject": "hooks.{tenant_id}",
                "format": "raw",
                "timeout_ms": TIMEOUT_MS,
            },
            "kafka": {
                "kind": "kafka",
                "brokers": [address("kafka")],
                "topic": self.topic,
                "format": "raw",
                "timeout_ms": TIMEOUT_MS,
            },
            "http": {
                "kind": "http",
                "url": format!("http://{}/hooks", address("http")),
                "allow_private": true,
                "allow_unsigned": true,
                "timeout_ms": TIMEOUT_MS,
            },
        })
    }

    /// Reads the bodies at a sink's destination, without the plugin or the link.
    pub(super) async fn stored(&self, sink: &str) -> BTreeSet<String> {
        let text = |body: &[u8]| String::from_utf8(body.to_vec()).unwrap();

        match sink {
            "http" => self.posted.lock().unwrap().clone(),
            "kafka" => {
                let records = self.kafka.stored(&self.topic).await.unwrap();
                records.iter().map(|it| text(&it.body)).collect()
            }
            "nats" => {
                let mut bodies = BTreeSet::new();
                for sequence in 1..=self.stream.get_info().await.unwrap().state.last_sequence {
                    let message = self.stream.get_raw_message(sequence).await.unwrap();
                    bodies.insert(text(&message.payload));
                }
                bodies
            }
            queue => {
                let messages = self.sqs.messages(queue).unwrap();
                messages.iter().map(|it| text(it.body.as_bytes())).collect()
            }
        }
    }
}
