//! The admin API and the commands over it, as the person on call uses them.

mod access;
mod address;
mod client;
mod dry_runs;
mod lanes;
mod listen;
mod quarantine;
mod rendering;
mod requests;
mod restore;
mod scopes;
mod search;
mod shop;
mod status;
mod tenants;
mod trigger;

use std::collections::HashSet;

use crate::support::service::{self, Service, config_on, post};
use crate::support::stores::{on_both_stores, store_url};
use crate::support::{self, CANARY, Ran, Workplace, has, run, server_with, sqs_sink};
use dispatch_api::message::Message;
use reqwest::{Client, Method};
use serde_json::{Value, json};
use sink_testkit::sqs::{Answer, ErrorCode, Fault, Operation, SqsServer};
use tokio::time::{Duration, Instant, sleep};

use crate::machine::free_port;
use crate::test_size::sized;
use crate::wait::{eventually, until};

struct Api<'a>(&'a Service, Client);

impl Api<'_> {
    async fn ask(&self, method: Method, path: &str, body: Value) -> (u16, Value) {
        let url = format!("{}{path}", self.0.admin);
        let request = self.1.request(method, url).body(body.to_string());
        let response = request.send().await.unwrap();
        let status = response.status().as_u16();
        let text = response.text().await.unwrap();
        assert!(
            !text.contains(CANARY) && !text.contains("github-demo"),
            "{text}"
        );
        (status, serde_json::from_str(&text).unwrap_or_default())
    }

    async fn get(&self, path: &str) -> Value {
        support::complete(async || self.ask(Method::GET, path, Value::Null).await.1).await
    }

    async fn post(&self, path: &str, body: Value) -> (u16, Value) {
        self.ask(Method::POST, path, body).await
    }

    /// Runs a command against this service, and checks its exit status.
    async fn command(&self, line: &str, status: i32) -> Ran {
        let words: Vec<&str> = line.split(' ').chain(["--url", &self.0.admin]).collect();
        let ran = eventually(async || {
            let ran = run(&words).await;
            match words[0] == "status" && ran.stdout.contains(support::INCOMPLETE) {
                true => Err(ran.stdout),
                false => Ok(ran),
            }
        })
        .await;
        assert_eq!(ran.status, status, "{line}\n{}{}", ran.stdout, ran.stderr);
        ran
    }

    /// Runs `action` while the sink `main` is paused, so that it does not race with deliveries.
    async fn while_paused<T>(&self, action: impl Future<Output = T>) -> T {
        assert_eq!(self.post("/v1/sinks/main/pause", Value::Null).await.0, 200);
        let output = action.await;
        assert_eq!(self.post("/v1/sinks/main/resume", Value::Null).await.0, 200);
        output
    }

    /// Begins a replay, and returns its path.
    async fn replay(&self, replay: Value) -> String {
        let replay = self.post("/v1/replays", replay).await.1;
        format!("/v1/replays/{}", replay["id"].as_str().unwrap())
    }

    /// Asks until this is so.
    async fn until(&self, path: &str, pointer: &str, expected: Value) -> Value {
        self.until_matches(path, pointer, |value| *value == expected)
            .await
    }

    async fn until_matches(
        &self,
        path: &str,
        pointer: &str,
        matches: impl Fn(&Value) -> bool,
    ) -> Value {
        eventually(async || {
            let response = self.get(path).await;
            match response.pointer(pointer).is_some_and(&matches) {
                true => Ok(response),
                false => Err(format!("{path}{pointer} is not as expected: {response}")),
            }
        })
        .await
    }
}

fn config(sink: &str, port: u16) -> String {
    config_on(&store_url(), sink, port)
}

async fn serve(server: &SqsServer, queue: &str) -> (Workplace, Service) {
    let sink = sqs_sink(&server.queue_url(queue));
    let workplace = Workplace::new(&config(&sink, free_port()));
    let service = Service::start(&workplace, &[]).await;
    (workplace, service)
}

/// A service whose sink `main` writes to the queue `hooks`.
async fn serve_with(
    server: &SqsServer,
    edit: impl FnOnce(String) -> String,
) -> (Workplace, Service) {
    let config = config(&sqs_sink(&server.queue_url("hooks")), 0);
    let workplace = Workplace::new(&edit(config));
    let service = Service::start(&workplace, &[]).await;
    (workplace, service)
}

/// The hooks of which a queue has messages.
fn ids(server: &SqsServer, queue: &str) -> HashSet<String> {
    let messages = server.messages(queue).unwrap();
    let ids = messages.iter().map(|message| {
        let message = Message::decode(message.body.as_bytes()).unwrap();
        message.id.to_string()
    });
    ids.collect()
}

async fn an_operator_finds_out_which_queue_is_missing_makes_it_and_replays_what_died() {
    let server = server_with(&[]).await;
    let (_workplace, service) = serve(&server, "hooks").await;
    let api = Api(&service, support::client());
    for event in 0..4 {
        assert_eq!(post(&api.1, &service.url, event).await, Some(201));
        let dead = json!(event + 1);
        api.until("/v1/sinks", "/sinks/0/dead_letters", dead).await;
    }
    // The fifth failure lets the sink rest, and from then on hooks wait.
    for event in 4..8 {
        assert_eq!(post(&api.1, &service.url, event).await, Some(201));
    }
    api.until("/v1/sinks", "/sinks/0/state", json!("down"))
        .await;
    let sinks = api.until("/v1/sinks", "/sinks/0/waiting", json!(4)).await;
    let sink = &sinks["sinks"][0];
    assert_eq!(
        (&sink["state"], &sink["kind"], &sink["to"]),
        (&json!("down"), &json!("sqs"), &json!("hooks (us-east-1)"))
    );
    assert_eq!(sink["last_error"]["code"], "QueueDoesNotExist");
    has(
        sink["last_error"]["reason"].as_str().unwrap(),
        "create the queue",
    );

    let groups = api.get("/v1/dlq/groups").await;
    assert_eq!(
        (&groups["total"], &groups["groups"][0]["count"]),
        (&json!(4), &json!(4))
    );
    let table = run(&["dead-letters", "--url", &service.admin]).await.stdout;
    has(&table, "main  QueueDoesNotExist  4");

    server.create_queue("hooks", []).await.unwrap();
    assert_eq!(api.post("/v1/sinks/main/probe", Value::Null).await.0, 200);
    until("what waited arrives", async || {
        ids(&server, "hooks").len() == 4
    })
    .await;
    let slow = json!({"kind": "dlq", "sink": "main", "rate": 1});
    api.while_paused(async {
        let (slow, paused) = (api.replay(slow).await, json!({"state": "paused"}));
        assert_eq!(api.ask(Method::PATCH, &slow, paused).await.0, 200);
    })
    .await;
    let replayed = run(&[
        "replay",
        "--json",
        "--sink",
        "main",
        "--url",
        &service.admin,
    ])
    .await;
    let replay: Value = serde_json::from_str(&replayed.stdout).unwrap();
    assert_eq!(
        (&replay["moved"], &replay["delivered"]),
        (&json!(4), &json!(4)),
        "{replay}"
    );
    assert_eq!(ids(&server, "hooks").len(), 8, "each hook arrived");

    let hooks = api.get("/v1/hooks?state=delivered&limit=2").await;
    assert_eq!(hooks["entries"].as_array().unwrap().len(), 2);
    let refused = api.get("/v1/hooks?error_class=transient").await;
    has(refused["message"].as_str().unwrap(), "expected source_id, ");
    let oldest = api.get("/v1/hooks").await["entries"][7]["id"].clone();
    let hook = api
        .get(&format!("/v1/hooks/{}", oldest.as_str().unwrap()))
        .await;
    let delivery = &hook["deliveries"][0];
    assert_eq!(
        (&delivery["state"], &delivery["replay_id"]),
        (&json!("delivered"), &replay["id"])
    );
    assert_eq!(delivery["failures"][0]["code"], "QueueDoesNotExist");

    let counted = [
        r#"ankusa_dispatch_attempts_total{instance="default",sink="main",class="config",code="QueueDoesNotExist"} "#,
        r#"ankusa_dispatch_attempts_total{instance="default",sink="main",class="ok",code=""} 8"#,
        r#"ankusa_dispatch_deliveries_total{instance="default",tenant_id="default",sink="main",outcome="dead_lettered",result="dead_lettered"} 4"#,
        r#"ankusa_dispatch_deliveries_total{instance="default",tenant_id="default",sink="main",outcome="delivered",result="delivered"} 8"#,
        "# TYPE ankusa_sqs_batch_entries histogram",
        r#"ankusa_replay_moved_total{instance="default",kind="dlq"} 4"#,
    ];
    let metrics = format!("{}/metrics", service.admin);
    // A delivery is counted a moment after it has ended.
    eventually(async || {
        let scraped = api.1.get(&metrics).send().await.unwrap();
        let text = scraped.text().await.unwrap();
        let is_there = |line: &str| text.lines().any(|known| known.starts_with(line));
        let missing = counted.iter().find(|line| !is_there(line));
        missing.map_or(Ok(()), |line| Err(format!("`{line}` is not in\n{text}")))
    })
    .await;
}

async fn a_paused_sink_keeps_its_hooks_over_a_restart_and_one_goes_through_when_asked() {
    let server = server_with(&["hooks"]).await;
    let (workplace, mut service) = serve(&server, "hooks").await;
    let api = Api(&service, support::client());
    assert_eq!(api.post("/v1/sinks/other/pause", Value::Null).await.0, 404);
    let paused = api.post("/v1/sinks/main/pause", Value::Null).await;
    assert_eq!((paused.0, &paused.1["state"]), (200, &json!("paused")));
    for event in 0..3 {
        assert_eq!(post(&api.1, &service.url, event).await, Some(201));
    }
    service.child.kill().await.unwrap();

    let service = Service::start(&workplace, &[]).await;
    let api = Api(&service, support::client());
    api.post("/v1/sinks/main/probe", Value::Null).await;
    let sinks = api.until("/v1/sinks", "/sinks/0/waiting", json!(2)).await;
    assert_eq!(sinks["sinks"][0]["state"], "paused");
    assert_eq!(ids(&server, "hooks").len(), 1);
    let retried = api.post("/v1/sinks/main/retry", Value::Null).await;
    assert_eq!(
        (retried.0, &retried.1["error"]),
        (409, &json!("sink_paused"))
    );
    let resumed = run(&["resume", "main", "--url", &service.admin]).await;
    assert_eq!(resumed.status, 0, "{}", resumed.stderr);
    until("all arrive", async || ids(&server, "hooks").len() == 3).await;
}

async fn a_tenant_whose_queue_is_missing_holds_up_no_other_that_is_resumed_or_replayed() {
    let server = server_with(&[]).await;
    let config = config(&sqs_sink(&server.queue_url("{tenant_id}")), free_port());
    let workplace = Workplace::new(&format!("{config}[tenants.acme]\n[tenants.globex]\n"));
    let service = Service::start(&workplace, &[]).await;
    let api = Api(&service, support::client());
    let mut dead = 0;
    for tenant in ["acme", "globex"] {
        let url = service.url.replace("github", &format!("{tenant}/github"));
        // Four die, and the fifth failure lets the tenant's queue rest.
        for event in 0..5 {
            assert_eq!(post(&api.1, &url, event).await, Some(201));
            dead += i32::from(event < 4);
            api.until("/v1/sinks", "/dead_letters", json!(dead)).await;
        }
    }
    let down = "/sinks/0/down_tenants/1";
    api.until_matches("/v1/sinks", down, Value::is_string).await;
    server.create_queue("globex", []).await.unwrap();
    assert_eq!(api.post("/v1/sinks/main/resume", Value::Null).await.0, 200);
    api.until("/v1/sinks", "/waiting", json!(1)).await;
    let replay = json!({"kind": "dlq", "tenant": "globex", "max_lag_ms": 100});
    let replay = api.replay(replay).await;
    api.until(&replay, "/delivered", json!(4)).await;
}

async fn a_hook_that_is_tried_again_much_later_is_shown_as_late_and_tried_when_asked() {
    let server = server_with(&["hooks"]).await;
    let throttled = Fault::answer(Answer::error(ErrorCode::InternalFailure));
    server.fault(Operation::SendMessageBatch, throttled);
    let sink = sqs_sink(&server.queue_url("hooks"));
    let config = config(&sink, free_port()).replace("base_ms = 10", "base_ms = 600000");
    let workplace = Workplace::new(&config.replace("max_ms = 200", "max_ms = 600000"));
    let service = Service::start(&workplace, &[]).await;
    let api = Api(&service, support::client());
    assert_eq!(post(&api.1, &service.url, 0).await, Some(201));
    let failed = json!("InternalFailure");
    for (shown, expected) in [
        ("last_error/code", failed),
        ("oldest_tenant", json!("default")),
        ("state", json!("failing")),
    ] {
        let shown = format!("/sinks/0/{shown}");
        api.until("/v1/sinks", &shown, expected).await;
    }
    has(&api.command("resume main", 0).await.stdout, "main  healthy");
    until("it arrives", async || ids(&server, "hooks").len() == 1).await;
}

async fn a_source_made_by_the_api_works_at_once_and_after_a_restart_and_shows_no_secret() {
    let server = server_with(&["hooks", "acme"]).await;
    let (workplace, mut service) = serve(&server, "hooks").await;
    let api = Api(&service, support::client());
    let sources = "/v1/tenants/acme/sources";
    let queue = json!({"type": "sqs", "queue_url": server.queue_url("acme"), "region": "us-east-1",
        "access_key_id": "test", "secret_access_key": "test"});
    let spec =
        json!({"name": "billing", "verify": {"type": "token", "secret": CANARY}, "sinks": [queue]});
    let (status, made) = api.post(sources, spec.clone()).await;
    assert_eq!(
        (status, &made["ingest_path"]),
        (201, &json!("/webhooks/acme.billing"))
    );
    assert_eq!(made["verify"]["secret"], "[REDACTED]");
    assert_eq!(made["sinks"][0]["secret_access_key"], "[REDACTED]");
    assert_eq!(api.post(sources, spec).await.0, 409);
    for (wrong, message) in [
        (
            json!({"name": "b", "verify": {"type": "none"}, "sinks": []}),
            "sinks: name at least one",
        ),
        (
            json!({"name": "b", "verify": {"type": "none"}, "sinks": [{"type": "sqs", "queue_url": "x"}]}),
            ".queue_url: expected a URL",
        ),
        (
            json!({"name": "b", "sinks": [{"type": "log"}], "verify": made["verify"]}),
            "REDACTED",
        ),
    ] {
        let (status, refused) = api.post(sources, wrong).await;
        assert_eq!((status, &refused["error"]), (400, &json!("invalid_source")));
        has(refused["message"].as_str().unwrap(), message);
    }
    let url = service.url.replace("github", "acme.billing");
    let send = async |client: &Client| {
        let sent = client
            .post(&url)
            .bearer_auth(CANARY)
            .body("{}")
            .send()
            .await;
        sent.unwrap().status().as_u16()
    };
    assert_eq!(send(&api.1).await, 201);
    service.child.kill().await.unwrap();

    let service = Service::start(&workplace, &[]).await;
    let api = Api(&service, support::client());
    assert_eq!(send(&api.1).await, 201);
    until("both arrive", async || ids(&server, "acme").len() >= 2).await;
    let one = format!("{sources}/billing");
    api.until("/v1/sinks", "/waiting", json!(0)).await;
    assert_eq!(api.ask(Method::DELETE, &one, Value::Null).await.0, 204);
    assert_eq!(send(&api.1).await, 404);
    // The configuration file, read back, hides what it holds too.
    assert_eq!(
        api.get("/v1/config").await["sinks"]["main"]["secret_access_key"],
        "[REDACTED]"
    );
}

async fn a_destructive_request_never_misreads_its_filter() {
    let server = server_with(&[]).await;
    let (_workplace, service) = serve(&server, "missing").await;
    let api = Api(&service, support::client());
    assert_eq!(post(&api.1, &service.url, 0).await, Some(201));
    api.until("/v1/dlq", "/total", json!(1)).await;
    for (method, path, body, cause) in [
        (
            Method::DELETE,
            "/v1/dlq?since=1900000000",
            json!({}),
            "looks like seconds",
        ),
        (
            Method::DELETE,
            "/v1/dlq?until=1700000000000000",
            json!({}),
            "looks like microseconds",
        ),
        (
            Method::DELETE,
            "/v1/dlq",
            json!({"until": 1_700_000_000_000_000_000_i64}),
            "looks like nanoseconds",
        ),
        (
            Method::DELETE,
            "/v1/dlq?sink=main",
            json!({"sink": "other"}),
            "both",
        ),
        (
            Method::POST,
            "/v1/replays?since=1900000000",
            json!({"kind": "dlq"}),
            "looks like seconds",
        ),
        (
            Method::DELETE,
            "/v1/quarantine?since=1h&until=2h",
            json!({}),
            "earlier than `since`",
        ),
        (Method::POST, "/v1/dlq", json!({}), "expected a filter"),
        (
            Method::POST,
            "/v1/dlq",
            json!({"all": true, "tennant": "acme"}),
            "no such field",
        ),
    ] {
        let (status, response) = api.ask(method, path, body).await;
        assert_eq!(status, 400, "{path}");
        has(response["message"].as_str().unwrap(), cause);
    }
    let everything = format!("/v1/dlq?since=0&until={}", i64::MAX);
    let (_, response) = api.ask(Method::DELETE, &everything, Value::Null).await;
    assert_eq!(response["deleted"], 1);
}

async fn an_operator_finds_the_hook_that_blocks_a_key_and_abandons_it() {
    let server = server_with(&["hooks.fifo"]).await;
    let failure = Fault::answer(Answer::error(ErrorCode::InternalFailure));
    server.fault(Operation::SendMessageBatch, failure);
    let sink = sqs_sink(&server.queue_url("hooks.fifo")) + "ordered = true\n";
    let config = config(&sink, 0)
        .replace("base_ms = 10", "base_ms = 600000")
        .replace("max_ms = 200", "max_ms = 600000");
    let workplace = Workplace::new(&config);
    let service = Service::start(&workplace, &[]).await;
    let api = Api(&service, support::client());
    for event in 0..3 {
        assert_eq!(post(&api.1, &service.url, event).await, Some(201));
    }
    api.until("/v1/sinks", "/sinks/0/state", json!("blocked"))
        .await;
    let keys = api
        .until("/v1/blocked-keys", "/entries/0/waiting", json!(2))
        .await;
    let hook = keys["entries"][0]["hook"].as_str().unwrap();
    has(
        &run(&["blocked", "--url", &service.admin]).await.stdout,
        hook,
    );
    assert!(ids(&server, "hooks.fifo").is_empty());

    for (selection, status) in [("--json", 2), ("--sink=mian", 1), (hook, 0)] {
        let abandoned = run(&["abandon", selection, "--url", &service.admin]).await;
        assert_eq!(abandoned.status, status, "{}", abandoned.stderr);
    }
    api.until("/v1/sinks", "/waiting", json!(0)).await;
    let bodies = support::stored_bodies(&server, "hooks.fifo");
    assert_eq!(bodies, [r#"{"event":1}"#, r#"{"event":2}"#]);
    assert_eq!(api.get("/v1/dlq").await["entries"][0]["id"], hook);
}

async fn a_hook_in_flight_is_abandoned_when_its_attempt_ends() {
    let server = server_with(&["hooks.fifo"]).await;
    server.fault(Operation::SendMessageBatch, Fault::silence().always());
    let sink = sqs_sink(&server.queue_url("hooks.fifo")).replace("_ms = 30000", "_ms = 3000");
    let config = config(&sink, 0).replace("base_ms = 10", "base_ms = 200");
    let workplace = Workplace::new(&config);
    let service = Service::start(&workplace, &[]).await;
    let api = Api(&service, support::client());
    assert_eq!(post(&api.1, &service.url, 0).await, Some(201));
    until("the hook is in flight", async || {
        !server.requests().is_empty()
    })
    .await;

    let (status, result) = api.post("/v1/dlq", json!({"sink": "main"})).await;

    assert_eq!(status, 200);
    assert_eq!(
        (&result["dead_lettered"], &result["in_flight"]),
        (&json!(1), &json!(0))
    );
}

async fn the_backlog_of_a_tenant_removed_at_a_restart_never_reaches_the_shared_sink() {
    let server = server_with(&["hooks", "acme"]).await;
    let shared = config(&sqs_sink(&server.queue_url("hooks")), 0);
    let own = sqs_sink(&server.queue_url("acme"));
    let with_tenant = format!("{shared}[tenants.acme]\nsinks = ['acme']\n[sinks.acme]\n{own}");
    let workplace = Workplace::new(&with_tenant);
    let mut service = Service::start(&workplace, &[]).await;
    let api = Api(&service, support::client());
    assert_eq!(api.post("/v1/sinks/acme/pause", Value::Null).await.0, 200);
    let url = service.url.replace("github", "acme/github");
    assert_eq!(post(&api.1, &url, 0).await, Some(201));
    service.child.kill().await.unwrap();

    workplace.write("dispatcher.toml", &shared);
    let service = Service::start(&workplace, &[]).await;
    let api = Api(&service, support::client());
    api.until("/v1/sinks", "/dead_letters", json!(1)).await;
    assert_eq!(api.post("/v1/sinks/acme/resume", Value::Null).await.0, 200);
    let code = "/entries/0/deliveries/0/code";
    let hooks = api.until("/v1/hooks", code, json!("TenantRemoved")).await;
    let hook = format!("/v1/hooks/{}", hooks["entries"][0]["id"].as_str().unwrap());
    assert_eq!(
        api.post(&format!("{hook}/resend"), Value::Null).await.0,
        200
    );
    api.until(
        &hook,
        "/deliveries/0/failures/1/code",
        json!("TenantRemoved"),
    )
    .await;
    assert!(ids(&server, "hooks").is_empty());
}

/// A service whose strictly ordered or plain sink has sent one of five hooks, and sends no more.
async fn rate_limited(server: &SqsServer, is_ordered: bool) -> (Workplace, Service) {
    let sink = sqs_sink(&server.queue_url("hooks.fifo"));
    let sink = format!("{sink}ordered = {is_ordered}\nrate_limit = {{ rate = 0.001 }}\n");
    let config = config(&sink, 0);
    let workplace = Workplace::new(&config);
    let service = Service::start(&workplace, &[]).await;
    let api = Api(&service, support::client());
    for event in 0..5 {
        assert_eq!(post(&api.1, &service.url, event).await, Some(201));
    }
    api.until(
        "/v1/hooks",
        "/entries/4/deliveries/0/state",
        json!("delivered"),
    )
    .await;
    (workplace, service)
}

async fn abandoning_recalls_the_hooks_that_wait_for_a_rate_limit() {
    let server = server_with(&["hooks.fifo"]).await;
    let (_workplace, service) = rate_limited(&server, false).await;
    let api = Api(&service, support::client());
    // A slow store may need more than one request.
    until("four hooks are dead-lettered", async || {
        api.post("/v1/dlq", json!({"all": true})).await;
        api.get("/v1/dlq").await["total"] == 4
    })
    .await;
}

async fn on_a_single_node_a_backlog_follows_a_rename_at_once_and_in_order() {
    let server = server_with(&["hooks.fifo"]).await;
    let (workplace, mut service) = rate_limited(&server, true).await;
    let config = workplace.read("dispatcher.toml");
    let renamed = config
        .replace("main", "renamed")
        .replace("rate = 0.001", "rate = 1000");
    workplace.write("dispatcher.toml", &renamed);
    support::signal(&service.child, "-HUP");
    service.says("configuration reloaded").await;
    assert_eq!(post(&support::client(), &service.url, 5).await, Some(201));
    until("all arrive", async || ids(&server, "hooks.fifo").len() == 6).await;
    let expected = [0, 1, 2, 3, 4, 5].map(|event| json!({"event": event}).to_string());
    assert_eq!(support::stored_bodies(&server, "hooks.fifo"), expected);
}

/// `LETTERS` overrides the number of dead letters, and `WAITING` that of the hooks pending at another sink.
#[tokio::test(flavor = "multi_thread")]
async fn a_replay_that_is_killed_goes_on_runs_once_and_leaves_live_hooks_on_time() {
    let number =
        |name, default: usize| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let letters = number("LETTERS", sized(100, 10_000));
    let waiting = number("WAITING", sized(1_000, 100_000));
    let server = server_with(&["hooks"]).await;
    // SQLite only: the dead letters are written straight into its tables.
    let sink = sqs_sink(&server.queue_url("hooks"));
    let workplace = Workplace::new(&service::config(&sink, free_port()));
    let mut service = Service::start(&workplace, &[]).await;
    service.child.kill().await.unwrap();
    let config = workplace.read("dispatcher.toml") + "[sinks.audit]\nkind = \"log\"\n";
    workplace.write("dispatcher.toml", &config);
    let db = rusqlite::Connection::open(workplace.path("hooks.db")).unwrap();
    let dead = format!(
        r#"BEGIN;
        WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n LIMIT {letters} + {waiting})
        INSERT INTO hooks(seq, id, kept_at, source, tenant, request, body) SELECT n, randomblob(16), 1, 'github', 'default',
            '{{"received_at":1,"method":"POST","path":"/","headers":[],"idempotency_key":"k","sha256":"{}"}}', x'7b7d' FROM n;
        INSERT INTO deliveries(hook, sink, tenant, state, due, attempts, class, code)
            SELECT seq, 'main', 'default', 2, 1, 1, 'permanent', 'Refused' FROM hooks WHERE seq <= {letters};
        INSERT INTO deliveries(hook, sink, tenant, state, due)
            SELECT seq, 'audit', 'default', 0, 1 FROM hooks WHERE seq > {letters};
        INSERT INTO pauses VALUES('audit', 1);
        COMMIT;"#,
        hex::encode(<sha2::Sha256 as sha2::Digest>::digest("{}"))
    );
    db.execute_batch(&dead).unwrap();

    let rate = letters / 5;
    let mut service = Service::start(&workplace, &[]).await;
    let api = Api(&service, support::client());
    let replay = json!({"kind": "dlq", "sink": "main", "rate": rate});
    let start = async || api.post("/v1/replays", replay.clone()).await;
    let twice = async { (start().await, start().await) };
    let ((status, first), (again, second)) = api.while_paused(twice).await;
    assert_eq!((status, again, &first["id"]), (202, 200, &second["id"]));
    until("it is under way", async || {
        server.messages("hooks").unwrap().len() > letters / 10
    })
    .await;
    service.child.kill().await.unwrap();

    let service = Service::start(&workplace, &[]).await;
    let api = Api(&service, support::client());
    let path = format!("/v1/replays/{}", first["id"].as_str().unwrap());
    let (start, mut live) = (Instant::now(), Vec::new());
    while live.is_empty() || api.get(&path).await["state"] == "running" {
        let sent = Instant::now();
        assert_eq!(post(&api.1, &service.url, live.len()).await, Some(201));
        live.push(sent.elapsed());
        sleep(Duration::from_millis(sized(100, 5))).await;
    }
    let took = start.elapsed();
    let hooks = live.len();
    let mut slowest = Duration::ZERO;
    for list in [
        "/v1/sinks",
        "/v1/hooks?state=waiting&sink=audit",
        "/v1/dlq/groups",
    ] {
        let asked = Instant::now();
        assert!(api.get(list).await.get("error").is_none());
        slowest = slowest.max(asked.elapsed());
    }
    let done = api.until("/v1/sinks", "/waiting", json!(waiting)).await;
    assert_eq!(done["dead_letters"], 0);
    let replayed = api.get(&path).await;
    assert_eq!(
        (&replayed["moved"], &replayed["delivered"]),
        (&json!(letters), &json!(letters))
    );
    let (messages, ids) = (server.messages("hooks").unwrap(), ids(&server, "hooks"));
    assert_eq!(ids.len(), letters + hooks, "every hook arrived");
    live.sort_unstable();
    let late = live[hooks * 99 / 100];
    println!(
        "{letters} dead letters at {rate} a second, the rest in {took:.1?}; {} arrived twice over the kill; \
         99 of 100 live hooks were answered within {late:.1?}; beside {waiting} that wait, \
         the slowest list took {slowest:.1?}",
        messages.len() - ids.len()
    );
}

async fn a_paused_node_accepts_hooks_and_delivers_them_after_a_restart_without_the_setting() {
    let server = server_with(&["hooks"]).await;
    let paused = "[dispatch]\npaused = true\n";
    let (workplace, mut service) = serve_with(&server, |config| {
        config.replace("[dispatch.retry]", &format!("{paused}[dispatch.retry]"))
    })
    .await;
    let api = Api(&service, support::client());
    assert_eq!(post(&api.1, &service.url, 0).await, Some(201));
    let is_long_due = |due: &Value| due.as_i64() >= Some(500);
    api.until_matches("/v1/sinks", "/sinks/0/oldest_due_ms", is_long_due)
        .await;
    assert!(ids(&server, "hooks").is_empty());
    service.child.kill().await.unwrap();

    let config = workplace.read("dispatcher.toml").replace(paused, "");
    workplace.write("dispatcher.toml", &config);
    let _service = Service::start(&workplace, &[]).await;
    until("the hook arrives", async || {
        ids(&server, "hooks").len() == 1
    })
    .await;
}

on_both_stores!(
    an_operator_finds_out_which_queue_is_missing_makes_it_and_replays_what_died,
    a_paused_sink_keeps_its_hooks_over_a_restart_and_one_goes_through_when_asked,
    a_tenant_whose_queue_is_missing_holds_up_no_other_that_is_resumed_or_replayed,
    a_hook_that_is_tried_again_much_later_is_shown_as_late_and_tried_when_asked,
    a_source_made_by_the_api_works_at_once_and_after_a_restart_and_shows_no_secret,
    a_destructive_request_never_misreads_its_filter,
    an_operator_finds_the_hook_that_blocks_a_key_and_abandons_it,
    the_backlog_of_a_tenant_removed_at_a_restart_never_reaches_the_shared_sink,
    a_hook_in_flight_is_abandoned_when_its_attempt_ends,
    abandoning_recalls_the_hooks_that_wait_for_a_rate_limit,
    on_a_single_node_a_backlog_follows_a_rename_at_once_and_in_order,
    a_paused_node_accepts_hooks_and_delivers_them_after_a_restart_without_the_setting,
);
