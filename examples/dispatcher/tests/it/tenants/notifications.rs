//! `[notify]` with real processes. Its timing rules are tested in `src/notify/tests`.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use serde_json::{Value, json};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use url::Url;

use crate::support::service::Service;
use crate::support::stores::{on_both_stores, on_postgres, store_url};
use crate::support::{Workplace, client, complete, has, postgres, signal};
use crate::test_size::sized;
use crate::wait::{eventually, until};

/// Posts one hook for each tenant. The sink is paused meanwhile, so that its outage does not spread.
async fn post_hooks(nodes: &[Service]) {
    let client = client();
    let control = async |action: &str| {
        let url = format!("{}/v1/sinks/app/{action}", nodes[0].admin);
        assert_eq!(client.post(url).send().await.unwrap().status(), 200);
    };
    control("pause").await;
    for (tenant, node) in (0..sized(25, 100)).zip(nodes.iter().cycle()) {
        let url = node.url.replace("github", &format!("t{tenant}/github"));
        assert_eq!(client.post(url).send().await.unwrap().status(), 201);
    }
    control("resume").await;
}

/// The application at `/app`, and the receiver of notifications at `/ops`.
#[derive(Default)]
struct Endpoints {
    is_up: AtomicBool,
    received: Mutex<Vec<Value>>,
}

impl Endpoints {
    async fn serve(self: &Arc<Self>) -> String {
        let (app, ops) = (Arc::clone(self), Arc::clone(self));
        let deliver = async move || match app.is_up.load(Ordering::SeqCst) {
            true => StatusCode::OK,
            false => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let notify = async move |Json(body)| ops.received.lock().unwrap().push(body);
        let router = Router::new()
            .route("/app", post(deliver))
            .route("/gone", post(async || StatusCode::GONE))
            .route("/ops", post(notify));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, router).into_future());
        url
    }

    /// The notifications of this type and kind, except those of a problem that has spread. The speed
    /// of the machine decides whether it spreads, and which other problems last long enough.
    fn find(&self, event_type: &str, kind: &str) -> Vec<Value> {
        let mut found = self.received.lock().unwrap().clone();
        found.retain(|it| it["event_type"] == event_type && it["kind"] == kind);
        if (event_type, kind) == ("problem.opened", "sink_down") {
            found.retain(|it| it["id"] == it["problem_id"]);
        }
        found
    }

    async fn expect(&self, count: usize, event_type: &str, kind: &str) -> Vec<Value> {
        eventually(async || {
            let found = self.find(event_type, kind);
            (found.len() >= count).then_some(found).ok_or_else(|| {
                let received = json!(*self.received.lock().unwrap());
                format!("{count} {event_type} of {kind}, among {received}")
            })
        })
        .await
    }
}

/// Stands between the nodes and the database, which the other tests share.
async fn relay(database: &str, mut is_stopped: watch::Receiver<bool>) -> String {
    let mut url = Url::parse(database).unwrap();
    let server = url.socket_addrs(|| Some(5432)).unwrap()[0];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    url.set_host(Some("127.0.0.1")).unwrap();
    url.set_port(Some(listener.local_addr().unwrap().port()))
        .unwrap();
    tokio::spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            let (mut node, _) = tokio::select! {
                accepted = listener.accept() => accepted.unwrap(),
                Ok(()) = is_stopped.changed() => {
                    if *is_stopped.borrow() {
                        connections.shutdown().await;
                    }
                    continue;
                }
            };
            if !*is_stopped.borrow() {
                connections.spawn(async move {
                    let mut server = TcpStream::connect(server).await?;
                    node.set_nodelay(true)?;
                    server.set_nodelay(true)?;
                    copy_bidirectional(&mut node, &mut server).await
                });
            }
        }
    });
    url.into()
}

async fn a_cluster_reports_the_outages_of_a_sink_and_of_its_database() {
    let (endpoints, is_stopped) = (Arc::<Endpoints>::default(), watch::Sender::new(false));
    let url = endpoints.serve().await;
    let store = relay(&store_url(), is_stopped.subscribe()).await;
    let config = format!(
        r#"
http = {{ ip = "127.0.0.1", port = 0, drain_delay_ms = 0 }}
admin.port = 0
store.url = "{store}"
dispatch.retry = {{ base_ms = 100, max_ms = 500, max_attempts = 10000 }}
sources.github = {{ verify.type = "none", trust_url_tenant = true, sinks = ["app"] }}
sources.rare.verify.type = 'none'
sources.rare.sinks = ["app"]
sinks.app = {{ kind = "http", url = "{url}/app", allow_private = true }}
"#
    );
    let workplace = Workplace::new(&config);
    let mut nodes = Vec::new();
    for _ in 0..3 {
        nodes.push(Service::start(&workplace, &[]).await);
    }
    // A slow machine causes warnings of its own.
    let notify = format!(
        r#"
sinks.ops = {{ kind = "http", url = "{url}/ops", allow_private = true }}
notify = {{ sinks = ["ops"], level = "critical", after = "2s" }}
"#
    );
    workplace.write("dispatcher.toml", &(config + &notify));
    for node in &mut nodes {
        signal(&node.child, "-HUP");
        node.says("configuration reloaded").await;
    }

    let client = client();
    post_hooks(&nodes).await;
    let opened = endpoints.expect(1, "problem.opened", "sink_down").await;
    has(opened[0]["text"].as_str().unwrap(), "The sink app is down.");

    // The oldest node leads.
    let mut leader = nodes.remove(0);
    signal(&leader.child, "-TERM");
    leader.child.wait().await.unwrap();
    nodes.push(Service::start(&workplace, &[]).await);
    endpoints.is_up.store(true, Ordering::SeqCst);
    let resume = format!("{}/v1/sinks/app/resume", nodes[0].admin);
    assert_eq!(client.post(resume).send().await.unwrap().status(), 200);
    let resolved = endpoints.expect(1, "problem.resolved", "sink_down").await;
    assert_eq!(resolved[0]["problem_id"], opened[0]["id"]);

    // Otherwise the next leader would rightly send it again.
    let database = postgres::connect(&store).await;
    let unsent = "SELECT FROM dispatch.maintenance_failures WHERE error LIKE '%is_sent%'";
    until("an empty book", async || {
        database.query(unsent, &[]).await.unwrap().is_empty()
    })
    .await;
    let mut problems = Vec::new();
    for (stopped, event_type) in [(true, "problem.opened"), (false, "problem.resolved")] {
        is_stopped.send_replace(stopped);
        let received = endpoints.expect(3, event_type, "store_unavailable").await;
        let ids = received.iter().map(|it| it["problem_id"].to_string());
        problems.push(BTreeSet::from_iter(ids));
        if stopped {
            let mut posts = JoinSet::new();
            for _ in 0..5 {
                posts.spawn(client.post(nodes[0].url.replace("github", "rare")).send());
            }
            for response in posts.join_all().await {
                assert_eq!(response.unwrap().status(), 503);
            }
        }
    }
    assert_eq!((problems[0].len(), &problems[0]), (1, &problems[1]));
    until("the end of the alarm", async || {
        let status = status(&nodes[0]).await;
        let problems = status["problems"].as_array().unwrap().iter();
        let rejections = problems.filter(|it| it["kind"] == "rejections");
        let found = rejections.map(|it| json!([it["level"], it["count"], it["sources"]]));
        Value::from_iter(found) == json!([["info", 5, ["rare"]]])
    })
    .await;
    let status = status(&nodes[0]).await.to_string();
    assert!(!status.contains("Store maintenance"), "{status}");

    for (kind, count) in [
        ("sink_down", 1),
        ("store_unavailable", 3),
        ("rejections", 0),
    ] {
        for event_type in ["problem.opened", "problem.resolved"] {
            let found = endpoints.find(event_type, kind);
            assert_eq!(found.len(), count, "{found:?}");
        }
    }
}

async fn status(node: &Service) -> Value {
    complete(async || get(node, "/v1/sinks").await.parse::<Value>().unwrap()).await
}

async fn get(node: &Service, path: &str) -> String {
    let response = client().get(format!("{}{path}", node.admin)).send().await;
    response.unwrap().text().await.unwrap()
}

/// Starts one node on SQLite, or two on PostgreSQL.
async fn start(config: &str) -> (Workplace, String, Vec<Service>) {
    let store = store_url();
    let config = format!(
        "http = {{ ip = '127.0.0.1', port = 0 }}\nadmin.port = 0\nstore.url = '{store}'\n{config}\n"
    );
    let (workplace, mut nodes) = (Workplace::new(&config), Vec::new());
    for _ in 0..if store.starts_with("sqlite:") { 1 } else { 2 } {
        nodes.push(Service::start(&workplace, &[]).await);
    }
    (workplace, config, nodes)
}

async fn a_failed_reload_of_any_node_and_a_dead_notification_sink_are_reported() {
    let endpoints = Arc::<Endpoints>::default();
    let url = endpoints.serve().await;
    let (workplace, config, nodes) = start(&format!(
        "sources.github.verify.type = 'none'
         sources.github.sinks = ['app']
         sinks.app.kind = 'log'
         sinks.ops = {{ kind = 'http', url = '{url}/ops', allow_private = true }}
         sinks.gone = {{ kind = 'http', url = '{url}/gone', allow_private = true }}
         notify = {{ sinks = ['ops', 'gone'], after = '1s' }}"
    ))
    .await;
    // In a cluster, this node is not the one that notifies.
    let node = nodes.last().unwrap();
    workplace.write("dispatcher.toml", &format!("{config}surprise = 1"));
    signal(&node.child, "-HUP");
    for kind in ["reload_failed", "notification_failing"] {
        endpoints.expect(1, "problem.opened", kind).await;
    }
    has(&get(node, "/v1/status").await, "surprise");
    until("the gauge", async || {
        get(node, "/metrics")
            .await
            .contains(r#"kind="reload_failed""#)
    })
    .await;
    has(
        &get(&nodes[0], "/v1/sinks/gone").await,
        r#""state":"failing""#,
    );

    workplace.write(
        "dispatcher.toml",
        &config.replace("port = 0 }", "port = 0, max_body_bytes = 9999 }"),
    );
    signal(&nodes.last().unwrap().child, "-HUP");
    endpoints
        .expect(1, "problem.resolved", "reload_failed")
        .await;
    endpoints
        .expect(1, "problem.opened", "restart_required")
        .await;
}

async fn every_node_knows_the_age_of_a_strictly_ordered_lane() {
    // The lane advances by one hook for each sample, so it cannot drain early.
    let responses = Arc::new(Semaphore::new(0));
    let allowed = Arc::clone(&responses);
    let endpoint = Router::new().fallback(async move || allowed.acquire().await.unwrap().forget());
    let address = dispatcher::listen(([127, 0, 0, 1], 0).into(), endpoint)
        .await
        .unwrap();
    let (_workplace, _, nodes) = start(&format!(
        "sources.github.verify.type = 'none'
         sources.github.sinks = ['app']
         sinks.app = {{ kind = 'http', url = 'http://{address}', allow_private = true, timeout_ms = 300000, ordered = true }}"
    ))
    .await;
    let client = client();
    for _ in 0..40 {
        client.post(&nodes[0].url).send().await.unwrap();
    }

    let posted_at = status(&nodes[0]).await["at"].as_i64().unwrap();
    for node in &nodes {
        until("the node counts every hook, and all are old", async || {
            let status = status(node).await;
            status["waiting"] == 40 && status["at"].as_i64() >= Some(posted_at + 1_500)
        })
        .await;
    }
    for node in nodes.iter().cycle().take(30) {
        let sink = status(node).await["sinks"][0].take();
        assert!(sink["oldest_due_ms"].as_i64() >= Some(1_000), "{sink}");
        responses.add_permits(1);
        sleep(Duration::from_millis(30)).await;
    }
}

on_both_stores!(
    flavor = "multi_thread";
    a_failed_reload_of_any_node_and_a_dead_notification_sink_are_reported,
);
on_postgres!(
    a_cluster_reports_the_outages_of_a_sink_and_of_its_database,
    every_node_knows_the_age_of_a_strictly_ordered_lane,
);
