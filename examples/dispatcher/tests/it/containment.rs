//! Tests that tenants whose endpoints hang do not stop a healthy tenant.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use futures_util::future::join_all;
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::support::service::Service;
use crate::support::stores::{on_both_stores, store_url};
use crate::support::{Workplace, client, signal};
use crate::wait::until;

on_both_stores!(
    five_hanging_tenants_with_large_hooks_do_not_stop_a_healthy_one,
    five_hanging_tenants_with_backlogs_do_not_stop_a_healthy_one
);

const PAUSED: &str = "paused = true";

/// The numbers of requests that the endpoints have seen.
#[derive(Default)]
struct Requests {
    healthy: AtomicUsize,
    hanging: AtomicUsize,
    /// The hanging requests whose connection the dispatcher has closed.
    abandoned: AtomicUsize,
}

struct OpenRequest(Arc<Requests>);

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.abandoned.fetch_add(1, SeqCst);
    }
}

async fn endpoint(State(requests): State<Arc<Requests>>, Path(tenant): Path<String>, _: Bytes) {
    if tenant == "healthy" {
        requests.healthy.fetch_add(1, SeqCst);
        return;
    }

    requests.hanging.fetch_add(1, SeqCst);
    let _open = OpenRequest(requests);
    std::future::pending::<()>().await;
}

async fn five_hanging_tenants_with_large_hooks_do_not_stop_a_healthy_one() {
    deliver_beside_hanging_tenants(1_000_000, "").await;
}

/// The same at a hundredth of the size. After a pause, the tenants claim their backlogs before they
/// count as slow, however slowly the hooks were posted.
async fn five_hanging_tenants_with_backlogs_do_not_stop_a_healthy_one() {
    let settings = format!("max_inflight_bytes = 1342177\n{PAUSED}");
    deliver_beside_hanging_tenants(10_000, &settings).await;
}

async fn deliver_beside_hanging_tenants(body_bytes: usize, settings: &str) {
    let requests = Arc::new(Requests::default());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, store) = (listener.local_addr().unwrap(), store_url());
    let router = Router::new()
        .route("/{tenant}", axum::routing::post(endpoint))
        .with_state(Arc::clone(&requests));
    tokio::spawn(axum::serve(listener, router).into_future());

    let workplace = Workplace::new(&format!(
        r#"
[http]
ip = "127.0.0.1"
port = 0
[admin]
port = 0
[store]
url = "{store}"
[dispatch]
{settings}
[sources.github]
verify.type = "none"
trust_url_tenant = true
sinks = ["main"]
[sinks.main]
kind = "http"
url = "http://{address}/{{tenant_id}}"
timeout_ms = 120000
allow_private = true
"#
    ));
    let (service, client) = (Service::start(&workplace, &[]).await, client());
    let post = async |tenant: &str, bytes: usize| {
        let url = service.url.replace("/github", &format!("/{tenant}/github"));
        let response = client.post(url).body(vec![b'x'; bytes]).send().await;
        response.unwrap().error_for_status().unwrap();
    };

    let send_large_hooks = async |sender: usize| {
        for number in (sender..100).step_by(4) {
            post(&format!("hanging-{}", number % 5), body_bytes).await;
        }
    };
    join_all((0..4).map(send_large_hooks)).await;

    if settings.contains(PAUSED) {
        let resumed = workplace.read("dispatcher.toml").replace(PAUSED, "");
        workplace.write("dispatcher.toml", &resumed);
        signal(&service.child, "-HUP");
    }
    until("requests hang", async || requests.hanging.load(SeqCst) >= 5).await;

    // The hanging tenants get time to claim all that they can.
    sleep(Duration::from_secs(2)).await;
    for _ in 0..20 {
        post("healthy", 10).await;
    }

    until("the healthy tenant's hooks arrive", async || {
        let arrived = requests.healthy.load(SeqCst);
        let abandoned = requests.abandoned.load(SeqCst);
        assert_eq!(
            abandoned, 0,
            "a request timed out with {arrived} of 20 hooks delivered"
        );
        arrived >= 20
    })
    .await;
}
