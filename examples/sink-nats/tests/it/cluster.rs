//! Tests delivery during leader changes in a three-node cluster.

use std::net::TcpListener;
use std::time::Duration;

use serde_json::{Value, json};
use sink_testkit::backlog::Backlog;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::support::server::NatsServer;
use crate::support::{built, envelope};

/// An election after a crash takes up to nine seconds, and a split vote repeats it.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(120);

struct Cluster {
    nodes: Vec<NatsServer>,
    /// Reserves the port of the first node's route.
    _placeholder: TcpListener,
}

impl Cluster {
    /// Starts three nodes that replicate the stream `HOOKS`.
    async fn start() -> Self {
        // A clustered server needs a route, but the first one has no peer yet.
        let placeholder = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut routes = vec![format!("nats://{}", placeholder.local_addr().unwrap())];
        let mut nodes = Vec::new();
        for _ in 0..3 {
            let node = NatsServer::start(&format!(
                r#"cluster {{ name: test, listen: "127.0.0.1:-1", routes: {routes:?} }}"#
            ));
            if nodes.is_empty() {
                routes.clear();
            }
            routes.push(format!("nats://{}", node.route_address()));
            nodes.push(node);
        }
        let cluster = Self {
            nodes,
            _placeholder: placeholder,
        };
        let stream = json!({"name": "HOOKS", "subjects": ["hooks.>"], "num_replicas": 3});
        cluster.call("STREAM.CREATE.HOOKS", &stream, |_| true).await;
        cluster
    }

    /// Repeats a JetStream API request until it succeeds and `accept` returns true.
    async fn call(&self, api: &str, request: &Value, accept: impl Fn(&Value) -> bool) -> Value {
        let deadline = Instant::now() + ELECTION_TIMEOUT;
        loop {
            let attempt = timeout(Duration::from_secs(1), self.try_call(api, request));
            match attempt.await.ok().flatten() {
                Some(response) if response["error"].is_null() && accept(&response) => {
                    return response;
                }
                other => assert!(Instant::now() < deadline, "{api}: {other:?}"),
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn try_call(&self, api: &str, request: &Value) -> Option<Value> {
        let client = async_nats::connect(self.nodes[0].address()).await.ok()?;
        let response = client.request(format!("$JS.API.{api}"), request.to_string().into());
        serde_json::from_slice(&response.await.ok()?.payload).ok()
    }

    async fn stream_info(&self, accept: impl Fn(&Value) -> bool) -> Value {
        self.call("STREAM.INFO.HOOKS", &json!({}), accept).await
    }

    /// Waits until a running node leads the stream, and returns its index.
    async fn leader(&self) -> usize {
        let find = |info: &Value| {
            let mut nodes = self.nodes.iter();
            nodes.position(|node| info["cluster"]["leader"] == node.name())
        };
        find(&self.stream_info(|info| find(info).is_some()).await).unwrap()
    }

    async fn step_down(&self) {
        let api = "STREAM.LEADER.STEPDOWN.HOOKS";
        self.call(api, &json!({}), |_| true).await;
    }

    async fn remove_leader(&mut self, signal: fn(&mut NatsServer)) {
        let mut leader = self.nodes.remove(self.leader().await);
        spawn_blocking(move || signal(&mut leader)).await.unwrap();
    }
}

/// Accepts hooks continuously during `change` and the election that follows it.
async fn assert_all_delivered(change: impl AsyncFnOnce(&mut Cluster)) {
    let mut cluster = Cluster::start().await;
    let mut servers: Vec<_> = cluster.nodes.iter().map(NatsServer::address).collect();
    // Use one sink per node: the leader's sink loses its connection, and the others see the
    // election.
    let mut backlogs = Vec::new();
    for _ in &cluster.nodes {
        let backlog = Backlog::start(
            "github",
            built(&json!({"servers": servers, "timeout_ms": 2_000})),
        );
        backlog.push(&[envelope()]);
        backlog.delivered().await;
        backlogs.push(backlog);
        servers.rotate_left(1);
    }

    let mut accepted = backlogs.len() as u64;
    let traffic = async {
        for backlog in backlogs.iter().cycle() {
            backlog.push(&[envelope()]);
            accepted += 1;
            sleep(Duration::from_millis(2)).await;
        }
    };
    let election = async {
        change(&mut cluster).await;
        cluster.leader().await;
    };
    tokio::select! {
        () = traffic => {}
        () = election => {}
    }

    for backlog in backlogs {
        backlog.delivered().await;
    }
    let holds_all = |info: &Value| info["state"]["messages"].as_u64() >= Some(accepted);
    cluster.stream_info(holds_all).await;
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_leader_step_down_dead_letters_nothing() {
    assert_all_delivered(async |cluster| cluster.step_down().await).await;
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn sigterm_of_the_leader_dead_letters_nothing() {
    assert_all_delivered(async |cluster| cluster.remove_leader(NatsServer::stop).await).await;
}

#[tokio::test]
#[ignore = "needs nats-server"]
async fn sigkill_of_the_leader_dead_letters_nothing() {
    assert_all_delivered(async |cluster| cluster.remove_leader(NatsServer::kill).await).await;
}
