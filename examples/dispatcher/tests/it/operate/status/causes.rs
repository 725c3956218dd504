//! One cause is one problem, which names that cause and ends with it.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::post;
use hmac::{Hmac, KeyInit as _, Mac as _};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::operate::Api;
use crate::support::service::Service;
use crate::support::stores::{on_both_stores, on_postgres, store_url};
use crate::support::{self, Workplace, has};

/// A file whose sink `main` responds with the status that the hook's body has.
async fn config() -> String {
    let echo = async |body: String| body.parse::<StatusCode>().unwrap();
    // Three requests succeed and the next one hangs, so that a backlog stays partly delivered.
    let responses = Arc::new(Semaphore::new(3));
    let stall = async move || responses.acquire().await.unwrap().forget();
    let mock = Router::new()
        .route("/echo", post(echo))
        .route("/stall", post(stall));
    let mock = dispatcher::listen(([127, 0, 0, 1], 0).into(), mock)
        .await
        .unwrap();
    format!(
        "http = {{ ip = '127.0.0.1', port = 0, drain_delay_ms = 0 }}
         admin.port = 0
         store.url = '{}'
         sources.github.verify.type = 'none'
         sources.github.sinks = ['main']
         sinks.main = {{ kind = 'http', allow_private = true, concurrency = 1, timeout_ms = 300000, url = 'http://{mock}/echo' }}
         ",
        store_url()
    )
}

async fn start(config: &str) -> (Workplace, Service) {
    let workplace = Workplace::new(config);
    let service = Service::start(&workplace, &[]).await;
    (workplace, service)
}

async fn reload(workplace: &Workplace, service: &mut Service, config: &str) {
    workplace.write("dispatcher.toml", config);
    support::signal(&service.child, "-HUP");
    service.says("configuration reloaded").await;
}

fn api(service: &Service) -> Api<'_> {
    Api(service, support::client())
}

/// Posts to `/webhooks/{path}`, and returns the status.
async fn send(api: &Api<'_>, path: &str, body: &'static str) -> u16 {
    let request = api.1.post(api.0.url.replace("github", path)).body(body);
    request.send().await.unwrap().status().as_u16()
}

/// Waits for exactly these levels and kinds, and returns the problems.
async fn expect(api: &Api<'_>, path: &str, expected: &[[&str; 2]]) -> Value {
    let is_expected = |problems: &Value| {
        let problems = problems.as_array().unwrap().iter();
        Value::from_iter(problems.map(|it| json!([it["level"], it["kind"]]))) == json!(expected)
    };
    api.until_matches(path, "/problems", is_expected).await["problems"].take()
}

async fn the_requests_for_an_erased_tenant_need_no_action() {
    let (_workplace, service) = start(&config().await).await;
    let api = api(&service);
    let sinks = json!({"sinks": [{"name": "out", "kind": "log"}]});
    api.ask(Method::PUT, "/v1/tenants/acme/sinks", sinks).await;
    let source = json!({"name": "own", "verify": {"type": "none"}, "sinks": [{"kind": "log"}]});
    api.post("/v1/tenants/acme/sources", source).await;
    let paths = ["acme/github", "acme/own", "acme.own"];
    for path in paths {
        assert_eq!(send(&api, path, "200").await, 201);
    }
    api.until("/v1/sinks", "/waiting", json!(0)).await;
    let erased = api
        .ask(Method::DELETE, "/v1/tenants/acme?erase=true", Value::Null)
        .await;
    assert_eq!(erased.0, 200, "{}", erased.1);
    for path in paths.repeat(5) {
        assert_eq!(send(&api, path, "200").await, 404);
    }
    api.until("/v1/status", "/problems/0/count", json!(15))
        .await;
    expect(&api, "/v1/status", &[["info", "unknown_tenant"]]).await;
    has(
        &api.command("status", 0).await.stdout,
        "named a deleted tenant: acme.",
    );
}

async fn a_removed_source_is_critical_until_it_is_restored() {
    let without = config().await;
    let with = format!("{without}sources.shop = {{ verify.type = 'none', sinks = ['main'] }}");
    let (workplace, mut service) = start(&with).await;
    assert_eq!(send(&api(&service), "shop", "200").await, 201);
    api(&service).until("/v1/sinks", "/waiting", json!(0)).await;
    reload(&workplace, &mut service, &without).await;
    for _ in 0..5 {
        assert_eq!(send(&api(&service), "shop", "200").await, 404);
    }
    expect(&api(&service), "/v1/status", &[["critical", "rejections"]]).await;
    reload(&workplace, &mut service, &with).await;
    expect(&api(&service), "/v1/status", &[["info", "unknown_source"]]).await;
}

async fn the_404s_of_a_rollout_need_action_only_if_the_new_file_causes_them() {
    let config = config().await;
    let (old_workplace, mut old) = start(&format!(
        "{config}sources.lost = {{ verify.type = 'none', sinks = ['main'] }}"
    ))
    .await;
    let newer = format!(
        "{config}sources.shop = {{ verify.type = 'none', sinks = ['main'] }}\ntenants.acme = {{}}"
    );
    let (_workplace, new) = start(&newer).await;
    // The status shows the rollout before the old node has recorded its start.
    old.says("waiting for all nodes to have the same routes")
        .await;
    let nodes = [api(&old), api(&new)];
    for node in &nodes {
        expect(node, "/v1/status", &[["info", "rollout"]]).await;
    }
    for path in ["shop", "acme/github"].repeat(5) {
        assert_eq!(send(&nodes[1], path, "200").await, 201);
        assert_eq!(send(&nodes[0], path, "200").await, 404);
    }
    let added = [["info", "rollout"], ["info", "unknown_source"]];
    for node in &nodes {
        node.until("/v1/status", "/problems/1/count", json!(10))
            .await;
        let problems = expect(node, "/v1/status", &added).await;
        has(
            problems[1]["summary"].as_str().unwrap(),
            "did not have yet: acme/github and shop.",
        );
    }

    assert_eq!(send(&nodes[0], "lost", "200").await, 201);
    for _ in 0..5 {
        assert_eq!(send(&nodes[1], "lost", "200").await, 404);
    }
    for node in &nodes {
        expect(
            node,
            "/v1/status",
            &[["critical", "rejections"], added[0], added[1]],
        )
        .await;
    }

    reload(&old_workplace, &mut old, &newer).await;
    let status = api(&old).get("/v1/status").await;
    assert!(!status.to_string().contains("Source shop"), "{status}");
}

async fn a_mistyped_path_is_shown() {
    let (_workplace, service) = start(&config().await).await;
    let api = api(&service);
    for path in ["/webhook/github", "/github", "/webhooksgithub"] {
        let url = service.url.replace(
            "/webhooks/github",
            &format!("{path}?key={}", support::CANARY),
        );
        assert_eq!(api.1.post(url).send().await.unwrap().status(), 404);
    }
    api.until("/v1/status", "/problems/0/count", json!(3)).await;
    expect(&api, "/v1/status", &[["info", "unknown_source"]]).await;
    has(&api.command("status", 0).await.stdout, "/webhook/github");
    let listed = api.command("rejections", 0).await;
    has(&listed.stdout, "/webhook/github");
    has(&listed.stderr, "The path is not below http.prefix");
}

async fn the_error_of_a_former_destination_ends_before_its_backlog() {
    let config = config().await;
    let (workplace, mut service) = start(&config).await;
    for _ in 0..40 {
        assert_eq!(send(&api(&service), "github", "503").await, 201);
    }
    // The count lags, and a lower one would look like a delivery.
    api(&service)
        .until("/v1/sinks", "/waiting", json!(40))
        .await;
    api(&service)
        .until("/v1/sinks/main", "/state", json!("down"))
        .await;
    has(&api(&service).command("status", 3).await.stdout, "503");

    reload(&workplace, &mut service, &config.replace("/echo", "/stall")).await;
    let api = api(&service);
    api.until_matches("/v1/sinks", "", |status| {
        let sink = &status["sinks"][0];
        json!([status["waiting"], sink["state"], sink["last_error"]])
            == json!([37, "healthy", null])
            && !status.to_string().contains("HTTP 503")
    })
    .await;
}

async fn a_sink_is_paused_while_no_node_delivers() {
    let config = format!("{}tenants.acme = {{}}\n", config().await);
    let paused = format!("{config}dispatch.paused = true");
    let (workplace, mut service) = start(&paused).await;
    let peer = match config.contains("postgres") {
        true => Some(start(&paused).await),
        false => None,
    };
    assert_eq!(send(&api(&service), "acme/github", "200").await, 201);
    for (path, pointer) in [
        ("/v1/sinks/main", "/state"),
        ("/v1/lanes", "/entries/0/state"),
    ] {
        api(&service).until(path, pointer, json!("paused")).await;
    }
    for path in ["/v1/status", "/v1/status?tenant=acme"] {
        expect(&api(&service), path, &[["warning", "delivery_paused"]]).await;
    }

    reload(&workplace, &mut service, &config).await;
    let observer = peer.as_ref().map_or(&service, |(_, peer)| peer);
    api(observer)
        .until("/v1/sinks/main", "/state", json!("healthy"))
        .await;
}

async fn a_release_names_its_current_obstacle() {
    let config = config().await;
    let source = |secret: &str, tolerance: u32| {
        format!(
            "{config}[sources.stripe]
             verify = {{ type = 'stripe', secret = '{secret}', tolerance_seconds = {tolerance} }}
             on_verify_failure = 'quarantine'
             sinks = ['main']"
        )
    };
    let (workplace, mut service) = start(&source("whsec_wrong", 7_200)).await;
    let time = UNIX_EPOCH.elapsed().unwrap().as_secs() - 3_600;
    let mut mac = Hmac::<sha2::Sha256>::new_from_slice(b"whsec_right").unwrap();
    mac.update(format!("{time}.200").as_bytes());
    let signature = format!("t={time},v1={}", hex::encode(mac.finalize().into_bytes()));
    let url = service.url.replace("github", "stripe");
    let post = async || {
        let request = support::client()
            .post(&url)
            .header("stripe-signature", &signature);
        assert_eq!(request.body("200").send().await.unwrap().status(), 202);
    };
    post().await;
    let refused = api(&service).command("quarantine release", 3).await.stderr;
    has(
        &refused,
        "no_match; check that the server has loaded the corrected secret",
    );

    reload(&workplace, &mut service, &source("whsec_right", 300)).await;
    let refused = api(&service).command("quarantine release", 3).await.stderr;
    has(
        &refused,
        "timestamp_out_of_tolerance; raise the source's verify.tolerance_seconds",
    );
    // The status describes the largest group.
    post().await;
    post().await;
    has(
        &api(&service).command("status", 3).await.stdout,
        "raise verify.tolerance_seconds",
    );

    reload(&workplace, &mut service, &source("whsec_right", 7_200)).await;
    let released = api(&service).command("quarantine release --json", 0).await;
    assert_eq!(released.json_lines()[0]["moved"], 3);
}

async fn dead_letters_are_not_summarized_under_the_status_of_another() {
    let (_workplace, service) = start(&config().await).await;
    let api = api(&service);
    for (count, status, reason) in [
        (1, "400", "HTTP 400 from"),
        (2, "400", "HTTP 400 from"),
        (3, "422", "2 with HTTP 400, 1 with HTTP 422"),
    ] {
        assert_eq!(send(&api, "github", status).await, 201);
        api.until("/v1/dlq/groups", "/groups/0/count", json!(count))
            .await;
        has(&api.command("dead-letters", 0).await.stdout, reason);
    }
}

on_both_stores!(
    the_requests_for_an_erased_tenant_need_no_action,
    a_removed_source_is_critical_until_it_is_restored,
    a_mistyped_path_is_shown,
    a_sink_is_paused_while_no_node_delivers,
    a_release_names_its_current_obstacle,
    dead_letters_are_not_summarized_under_the_status_of_another,
);

on_postgres!(
    the_error_of_a_former_destination_ends_before_its_backlog,
    the_404s_of_a_rollout_need_action_only_if_the_new_file_causes_them
);
