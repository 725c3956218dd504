//! `send --progress`, beside a running service.

use reqwest::Method;
use serde_json::json;
use sink_testkit::sqs::{Answer, ErrorCode, Fault};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;

use crate::support::stores::on_both_stores;
use crate::support::{Ran, Workplace, has, hooks, one_queue, server_with, signal};
use crate::tenants::fixture::{ACME, Host, REUSE_ACME};
use crate::wait::until;

/// Its store has an absolute path, and `acme` and `globex` have their own sinks through the API.
async fn host() -> Host {
    let mut host =
        Host::start("[sources.github]\nverify.type = 'internal'\nsinks = ['main']").await;
    if host.is_on_sqlite() {
        let folder = host.workplace.path("");
        host.edit_file("sqlite:", &format!("sqlite:{}", folder.display()));
        host.restart().await;
    }

    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;
    let sinks = json!([host.sink("out", "other")]);
    host.put_sinks("/v1/tenants/globex/sinks", sinks).await;
    host
}

/// Starts the run in another folder than the service's.
fn start(host: &Host) -> Child {
    let folder = host.workplace.path("backfill");
    std::fs::create_dir_all(&folder).unwrap();
    let line = "send --json --config ../dispatcher.toml --input ../hooks.jsonl --progress run.db";
    let mut command = host.workplace.command(&Vec::from_iter(line.split(' ')));
    let piped = std::process::Stdio::piped;
    let command = command.current_dir(folder).stdout(piped()).stderr(piped());
    command.spawn().unwrap()
}

async fn finish(run: Child) -> Ran {
    run.wait_with_output().await.unwrap().into()
}

/// Leaves two pending hooks of each tenant in the progress file.
async fn interrupt_a_run(host: &Host) {
    interrupt_a_run_of(host, &(hooks("acme", 2) + &hooks("globex", 2))).await;
}

async fn interrupt_a_run_of(host: &Host, input: &str) {
    host.workplace.write("hooks.jsonl", input);
    let outage = Fault::answer(Answer::error(ErrorCode::ServiceUnavailable));
    host.sqs.fault(None, outage.always());
    host.sqs.clear_requests();

    let run = start(host);
    until("an attempt", async || !host.sqs.requests().is_empty()).await;
    signal(&run, "-INT");
    let ran = finish(run).await;
    assert_eq!(ran.status, 3, "{}", ran.stderr);
    host.sqs.clear_faults();
}

async fn a_resumed_run_follows_a_swap_and_a_pause() {
    let host = host().await;
    interrupt_a_run(&host).await;
    host.put_sinks(ACME, json!([host.sink("out", "new")])).await;
    host.post("/v1/tenants/globex/pause").await;

    let mut run = start(&host);
    let mut log = BufReader::new(run.stderr.take().unwrap()).lines();
    let paused = "has paused `globex`";
    while !log.next_line().await.unwrap().unwrap().contains(paused) {}
    host.expect("new", &["hook 0", "hook 1"]).await;
    host.expect("other", &[]).await;

    host.post("/v1/tenants/globex/resume").await;
    assert_eq!(finish(run).await.status, 0);
    host.expect("other", &["hook 0", "hook 1"]).await;
    host.expect("old", &[]).await;
    host.expect("main", &[]).await;
}

async fn a_resumed_run_gives_nothing_to_the_next_tenant_with_a_name() {
    let host = host().await;
    interrupt_a_run(&host).await;
    host.delete("/v1/tenants/acme", 200).await;
    let sinks = json!({"sinks": [host.sink("out", "new")]});
    host.call(Method::PUT, REUSE_ACME, sinks, 200).await;

    let ran = finish(start(&host)).await;

    assert_eq!(ran.status, 3, "{}", ran.stderr);
    assert_eq!(ran.stdout.matches("TenantRemoved").count(), 2);
    host.expect("other", &["hook 0", "hook 1"]).await;
    for queue in ["old", "new", "main"] {
        host.expect(queue, &[]).await;
    }
}

async fn rejected_lines_do_not_reach_the_next_tenant_with_a_name() {
    let host = host().await;
    host.workplace.write("hooks.jsonl", &hooks("acme", 2));
    host.post("/v1/tenants/acme/pause").await;
    has(&finish(start(&host)).await.stdout, "TenantPaused");

    host.post("/v1/tenants/acme/resume").await;
    host.delete("/v1/tenants/acme", 200).await;
    let sinks = json!({"sinks": [host.sink("out", "new")]});
    host.call(Method::PUT, REUSE_ACME, sinks, 200).await;

    // A copy of the file is newer than the deletion, and continues the same run.
    let [file, copy] = ["backfill/run.db", "copy.db"].map(|name| host.workplace.path(name));
    std::fs::copy(&file, &copy).unwrap();
    std::fs::rename(copy, file).unwrap();

    has(&finish(start(&host)).await.stdout, "TenantRemoved");
    host.expect("new", &[]).await;

    // A new backfill is meant for the new tenant.
    std::fs::remove_dir_all(host.workplace.path("backfill")).unwrap();
    assert_eq!(finish(start(&host)).await.status, 0);
    host.expect("new", &["hook 0", "hook 1"]).await;
}

async fn a_resumed_run_retries_what_the_interrupted_one_rejected() {
    let host = host().await;
    let rejected = hooks("initech", 2) + "not JSON\n" + &hooks("hooli", 1);
    interrupt_a_run_of(&host, &(rejected + &hooks("acme", 1))).await;
    let sinks = json!([host.sink("out", "new")]);
    host.put_sinks("/v1/tenants/initech/sinks", sinks).await;

    let ran = finish(start(&host)).await;

    assert_eq!(ran.status, 3, "{}", ran.stderr);
    has(&ran.stderr, "line 3: not JSON");
    has(&ran.stderr, "3 delivered, 1 dead-lettered");
    host.expect("new", &["hook 0", "hook 1"]).await;
    host.expect("old", &["hook 0"]).await;
}

on_both_stores!(
    a_resumed_run_retries_what_the_interrupted_one_rejected,
    a_resumed_run_follows_a_swap_and_a_pause,
    a_resumed_run_gives_nothing_to_the_next_tenant_with_a_name,
    rejected_lines_do_not_reach_the_next_tenant_with_a_name,
);

#[tokio::test]
async fn an_outage_of_a_fifo_queue_costs_a_run_one_retry_limit() {
    const HOOKS: usize = 40;
    let server = server_with(&["hooks.fifo"]).await;
    let outage = Fault::answer(Answer::error(ErrorCode::ServiceUnavailable));
    server.fault(None, outage.always());
    let config = one_queue(&server.queue_url("hooks.fifo"))
        .replace("max_attempts = 4", "max_elapsed_ms = 2000")
        .replace("base_ms = 1, max_ms = 20", "base_ms = 500, max_ms = 500");

    let workplace = Workplace::new(&config);
    let progress = ["--progress", "run.db"];
    let ran = workplace.send(&hooks("acme", HOOKS), &progress).await;

    assert_eq!(ran.status, 3, "{}", ran.stderr);
    let lines = ran.json_lines();
    assert_eq!(lines.len(), HOOKS);
    // The first hook's batch may have held others, which then have two attempts.
    let retried = lines
        .iter()
        .filter(|it| it["attempts"].as_u64().unwrap() > 2);
    assert!(retried.count() <= 1, "{}", ran.stdout);
}

#[tokio::test]
async fn the_progress_file_cannot_be_the_store_of_a_service() {
    let config = "http.port = 0\nadmin.port = 0\nsinks.main.kind = 'log'\n[sources]";
    let workplace = Workplace::new(config);
    let mut service = crate::support::service::Service::start(&workplace, &[]).await;
    signal(&service.child, "-TERM");
    service.child.wait().await.unwrap();
    std::fs::rename(workplace.path("dispatcher.db"), workplace.path("moved.db")).unwrap();

    for file in ["dispatcher.db", "moved.db"] {
        let ran = workplace.send("", &["--progress", file]).await;
        assert_eq!(ran.status, 1, "{file}");
        has(&ran.stderr, "name another file");
    }
}
