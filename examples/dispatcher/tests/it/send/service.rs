//! `send` beside the store of a service.

use reqwest::Method;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

use crate::support::service::Service;
use crate::support::stores::{on_both_stores, store_url};
use crate::support::{Ran, Workplace, client, has, hooks};

on_both_stores!(
    a_run_follows_the_tenants_of_the_configured_store,
    a_run_follows_changes_while_it_lasts,
);

const CONFIG: &str = r#"
http = { ip = "127.0.0.1", port = 0 }
admin.port = 0
sinks.main.kind = "log"
sources.github.verify.type = 'none'
sources.github.sinks = ["main"]
"#;

fn workplace_on(store: &str) -> Workplace {
    Workplace::new(&format!("store.url = '{store}'\n{CONFIG}"))
}

async fn request(service: &Service, method: Method, path: &str, body: Value) {
    let request = client().request(method, format!("{}/v1/{path}", service.admin));
    let response = request.body(body.to_string()).send().await.unwrap();
    let status = response.status();
    assert!(status.is_success(), "{}", response.text().await.unwrap());
}

async fn set_sinks(service: &Service, tenant: &str, sinks: Value) {
    let path = format!("tenants/{tenant}/sinks?reuse=true");
    request(service, Method::PUT, &path, json!({"sinks": sinks})).await;
}

async fn post(service: &Service, path: &str) {
    request(service, Method::POST, path, json!({})).await;
}

fn own_sink() -> Value {
    json!([{"name": "out", "kind": "log"}])
}

/// Each delivery as its tenant and its sink or error code, sorted.
fn outcomes(ran: &Ran) -> Vec<String> {
    let describe = |line: Value| {
        let result = line["code"].as_str().or(line["sink"].as_str()).unwrap();
        format!("{} {result}", line["tenant_id"].as_str().unwrap())
    };
    let mut outcomes = Vec::from_iter(ran.json_lines().into_iter().map(describe));
    outcomes.sort_unstable();
    outcomes
}

async fn follows_the_tenants(workplace: Workplace) {
    let mut service = Service::start(&workplace, &[]).await;
    for tenant in ["acme", "default", "gone", "held"] {
        set_sinks(&service, tenant, own_sink()).await;
    }
    set_sinks(&service, "paused", Value::Null).await;
    post(&service, "tenants/paused/pause").await;
    post(&service, "sinks/held:out/pause").await;
    request(&service, Method::DELETE, "tenants/gone", json!({})).await;
    let input = ["Acme", "acme", "gone", "held", "paused"].map(|tenant| hooks(tenant, 1));
    let input = input.concat() + r#"{"source_id":"github","body":"{}"}"#;
    for is_running in [true, false] {
        if !is_running {
            service.child.kill().await.unwrap();
        }
        let ran = workplace.send(&input, &["--dead-letters", "dead"]).await;
        assert_eq!(ran.status, 3, "{}", ran.stderr);
        let expected = [
            "Acme UnknownTenant",
            "acme acme:out",
            "default default:out",
            "gone TenantRemoved",
            "held SinkPaused",
            "paused TenantPaused",
        ];
        assert_eq!(outcomes(&ran), expected, "{}", ran.stderr);
        has(&ran.stderr, "is paused: resume it");
        has(&ran.stderr, "there is no tenant `Acme`");
    }

    let service = Service::start(&workplace, &[]).await;
    post(&service, "tenants/paused/resume").await;
    post(&service, "sinks/held:out/resume").await;
    set_sinks(&service, "gone", Value::Null).await;
    set_sinks(&service, "Acme", Value::Null).await;
    let dead = workplace.read("dead");
    let ran = workplace
        .send(&String::from_iter(dead.split_inclusive('\n').take(4)), &[])
        .await;
    assert_eq!(
        outcomes(&ran),
        [
            "Acme main",
            "gone TenantRemoved",
            "held held:out",
            "paused main"
        ]
    );
}

#[tokio::test]
async fn a_run_follows_the_tenants_of_the_default_store() {
    follows_the_tenants(Workplace::new(CONFIG)).await;
}

async fn a_run_follows_the_tenants_of_the_configured_store() {
    follows_the_tenants(workplace_on(&store_url())).await;
}

async fn a_run_follows_changes_while_it_lasts() {
    let workplace = workplace_on(&store_url());
    let service = Service::start(&workplace, &[]).await;
    set_sinks(&service, "acme", Value::Null).await;
    let flags = ["--dead-letters", "failed.jsonl"];
    let mut run = workplace.start_send(&hooks("acme", 1), &flags).await;
    let mut results = BufReader::new(run.stdout.take().unwrap()).lines();
    has(
        &results.next_line().await.unwrap().unwrap(),
        r#""sink":"main""#,
    );

    set_sinks(&service, "acme", own_sink()).await;
    post(&service, "tenants/default/pause").await;
    let mut log = BufReader::new(run.stderr.take().unwrap()).lines();
    while !log
        .next_line()
        .await
        .unwrap()
        .unwrap()
        .contains("has paused `default`")
    {}
    let input = run.stdin.as_mut().unwrap();
    for (tenant, expected) in [
        ("acme", r#""sink":"acme:out""#),
        ("default", "TenantPaused"),
    ] {
        input.write_all(hooks(tenant, 1).as_bytes()).await.unwrap();
        has(&results.next_line().await.unwrap().unwrap(), expected);
    }

    // The rest of a deleted tenant's hooks does not reach the next tenant with its name.
    request(&service, Method::DELETE, "tenants/acme", json!({})).await;
    set_sinks(&service, "acme", own_sink()).await;
    post(&service, "sinks/main/pause").await;
    while !log
        .next_line()
        .await
        .unwrap()
        .unwrap()
        .contains("has paused `main`")
    {}
    let of_own_source = format!("{}\n", json!({"source_id": "acme.own", "body": "a"}));
    for line in [of_own_source, hooks("acme", 1)] {
        input.write_all(line.as_bytes()).await.unwrap();
        has(
            &results.next_line().await.unwrap().unwrap(),
            "TenantRemoved",
        );
    }
    drop(run.stdin.take());
    run.wait().await.unwrap();

    // Nor does its dead letter, although that was read after the name had been reused.
    let letters = std::fs::read_to_string(workplace.path("failed.jsonl")).unwrap();
    let mut letter: Value = serde_json::from_str(letters.lines().last().unwrap()).unwrap();
    let ran = workplace.send(&letter.to_string(), &[]).await;
    assert_eq!(outcomes(&ran), ["acme TenantRemoved"]);

    letter["received_at"].take();
    let ran = workplace.send(&letter.to_string(), &[]).await;
    assert_eq!(outcomes(&ran), ["acme acme:out"]);
}

#[tokio::test]
async fn the_store_of_a_stopped_service_records_the_run() {
    let workplace = workplace_on("sqlite:hooks.db");
    let mut service = Service::start(&workplace, &[]).await;
    set_sinks(&service, "acme", own_sink()).await;
    service.child.kill().await.unwrap();
    let hook = r#"{"source_id":"github","tenant_id":"acme","body":"{}","dedupe_key":1}"#;
    assert_eq!(
        outcomes(&workplace.send(hook, &[]).await),
        ["acme acme:out"]
    );
    has(&workplace.send(hook, &[]).await.stderr, "1 duplicate");
}

#[tokio::test]
async fn a_run_warns_when_the_service_loads_other_routes() {
    let workplace = Workplace::new(CONFIG);
    let mut service = Service::start(&workplace, &[]).await;
    let mut run = workplace.start_send(&hooks("default", 1), &[]).await;
    let mut results = BufReader::new(run.stdout.take().unwrap()).lines();
    results.next_line().await.unwrap().unwrap();

    service.child.kill().await.unwrap();
    workplace.write("dispatcher.toml", &CONFIG.replace("main", "next"));
    let _service = Service::start(&workplace, &[]).await;
    let mut log = BufReader::new(run.stderr.take().unwrap()).lines();
    let warning = "the service has loaded a file with other routes";
    while !log.next_line().await.unwrap().unwrap().contains(warning) {}
}

#[tokio::test]
async fn a_run_with_its_own_store_is_rejected_beside_a_default_store_with_tenants() {
    let workplace = Workplace::new(CONFIG);
    let service = Service::start(&workplace, &[]).await;
    let own = format!("store.url = 'sqlite:backfill.db'\n{CONFIG}");
    workplace.write("dispatcher.toml", &own);
    let ran = workplace.send(&hooks("default", 1), &[]).await;
    assert_eq!(outcomes(&ran), ["default main"], "{}", ran.stderr);

    set_sinks(&service, "default", own_sink()).await;
    let ran = workplace.send("", &[]).await;
    assert_eq!(ran.status, 1);
    has(&ran.stderr, "`--progress FILE`");

    workplace.write("dispatcher.toml", CONFIG);
    let progress = ["--progress", "backfill.db"];
    let ran = workplace.send(&hooks("default", 1), &progress).await;
    assert_eq!(outcomes(&ran), ["default default:out"], "{}", ran.stderr);
}

#[tokio::test]
async fn a_reference_to_a_sink_follows_its_destination_through_a_rename() {
    let server = crate::support::server_with(&["one", "two"]).await;
    let config = |a: &str, b: &str| {
        let [a, b] = [a, b].map(|queue| crate::support::sqs_sink(&server.queue_url(queue)));
        format!("{CONFIG}[sinks.a]\n{a}[sinks.b]\n{b}")
    };
    let workplace = Workplace::new(&config("one", "two"));
    let service = Service::start(&workplace, &[]).await;
    set_sinks(&service, "acme", json!(["a"])).await;
    workplace.write("dispatcher.toml", &config("two", "one"));
    assert_eq!(
        outcomes(&workplace.send(&hooks("acme", 1), &[]).await),
        ["acme b"]
    );
    assert_eq!(server.messages("one").unwrap().len(), 1);
}

#[tokio::test]
async fn a_run_retries_no_dead_letter_that_the_service_or_an_operator_left() {
    let server = crate::support::server_with(&[]).await;
    let queue = crate::support::one_queue(&server.queue_url("hooks"));
    let workplace = Workplace::new(&format!("store.url = 'sqlite:hooks.db'\n{queue}"));
    let input = hooks("acme", 6) + &hooks("gone", 1);
    assert_eq!(workplace.send(&input, &[]).await.status, 3);
    let store = rusqlite::Connection::open(workplace.path("hooks.db")).unwrap();
    let changes = r#"
        UPDATE hooks SET request = json_set(request, '$.verification', json('["skipped",false]')) WHERE seq = 2;
        UPDATE deliveries SET origin = 2 WHERE hook = 3;
        UPDATE deliveries SET origin = 5 WHERE hook = 4;
        UPDATE deliveries SET replay = 'earlier' WHERE hook = 5;
        UPDATE deliveries SET code = 'DeadLetteredByOperator' WHERE hook = 6;
        UPDATE deliveries SET took = -1;
        INSERT INTO ended_tenants(tenant, last_hook, at, epoch) VALUES('gone', 7, 1, 1)"#;
    store.execute_batch(changes).unwrap();
    server.create_queue("hooks", []).await.unwrap();
    let ran = workplace.send("", &[]).await;
    assert_eq!(outcomes(&ran), ["acme main"], "{}", ran.stderr);
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    let untouched = "SELECT count(*) FROM deliveries WHERE state = 2 AND took = -1";
    assert_eq!(store.query_row(untouched, [], |row| row.get(0)), Ok(6));
}

#[tokio::test]
async fn a_services_file_needs_its_relative_store_in_any_other_folder() {
    for (verify, folder, status) in [
        ("sources.github.verify.type = 'none'", "other", 1),
        ("sources.github.verify.type = 'none'", "", 0),
        ("sources.github.verify.type = 'internal'", "other", 0),
        ("", "other", 0),
    ] {
        let config = CONFIG.replace("sources.github.verify.type = 'none'", verify);
        let workplace = Workplace::new(&config);
        let (file, folder) = (workplace.path("dispatcher.toml"), workplace.path(folder));
        std::fs::create_dir_all(&folder).unwrap();

        let mut send = workplace.command(&["send", "--config", file.to_str().unwrap()]);
        let ran = Ran::from(send.current_dir(folder).output().await.unwrap());

        assert_eq!(ran.status, status, "{verify}: {}", ran.stderr);
        assert_eq!(ran.stderr.contains("set an absolute path"), status == 1);
    }
}
