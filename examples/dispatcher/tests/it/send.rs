//! `send`, as a user runs it, against the in-process server.

mod progress;
mod service;
mod shared_ids;

use crate::machine::free_port;
use crate::support::{
    self, CANARY, Workplace, has, hooks, one_queue, server_with, signal, sqs_sink, stored_bodies,
};
use crate::test_size::sized;
use crate::wait::{HANG_TIMEOUT, until};
use serde_json::{Value, json};
use sink_testkit::sqs::{Answer, ErrorCode, Fault, Operation};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

/// The port of a stopped server would not do, because another test's server may get it.
fn unreachable_queue() -> String {
    format!("http://127.0.0.1:{}/000000000000/hooks", free_port())
}

#[tokio::test]
async fn every_hook_reaches_the_sinks_of_its_tenant_and_no_other() {
    let server = server_with(&["main", "acme", "globex.fifo"]).await;
    let workplace = Workplace::new(&format!(
        "[sinks.main]\n{}\n[sinks.acme]\n{}\n[sinks.globex]\n{}\n\
         [sources.github]\nsinks = [\"main\"]\n[tenants.initech]\n\
         [tenants.acme]\nsinks = [\"acme\"]\n[tenants.globex]\nsinks = [\"globex\", \"main\"]\n",
        sqs_sink(&server.queue_url("main")),
        sqs_sink(&server.queue_url("acme")),
        sqs_sink(&server.queue_url("globex.fifo")),
    ));
    let input = hooks("acme", 20)
        + &hooks("globex", 20)
        + &hooks("initech", 20)
        + "{\"source_id\":\"github\",\"body\":\"of nobody\"}\n";
    let ran = workplace.send(&input, &[]).await;
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    assert_eq!(ran.json_lines().len(), 81);
    assert_eq!(server.messages("acme").unwrap().len(), 20);
    assert_eq!(server.messages("globex.fifo").unwrap().len(), 20);
    assert_eq!(server.messages("main").unwrap().len(), 41);
    for (queue, tenant) in [("acme", "acme"), ("globex.fifo", "globex")] {
        for message in server.messages(queue).unwrap() {
            let message = dispatch_api::message::Message::decode(message.body.as_bytes())
                .unwrap()
                .into_owned();
            assert_eq!(message.tenant_id.as_deref(), Some(tenant));
        }
    }
}

#[tokio::test]
async fn filters_use_the_event_type_of_a_provider_whose_secret_is_not_set() {
    let server = server_with(&["hooks"]).await;
    let workplace = Workplace::new(&format!(
        r#"
[sources.stripe]
provider = "stripe"
secret = "${{NO_SUCH_VARIABLE}}"
on_unreadable = "deliver"
sinks = [{{ name = "main", filter.event_type.prefix = "invoice." }}]
[sinks.main]
{}"#,
        sqs_sink(&server.queue_url("hooks")),
    ));
    let input = json!([
        {"source_id": "stripe", "body": {"type": "invoice.paid"}},
        {"source_id": "stripe", "body": {"type": "charge.failed"}, "dedupe_key": 1},
        {"source_id": "stripe", "body": {"type": "charge.failed"}, "dedupe_key": 1},
        {"source_id": "stripe", "body": "unreadable"},
    ]);
    let ran = workplace.send(&input.to_string(), &[]).await;
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    has(
        &ran.stderr,
        "4 hooks: 2 delivered, 0 dead-lettered, 1 filtered, 1 duplicate",
    );
    let lines = ran.json_lines();
    assert_eq!(
        lines
            .iter()
            .filter(|line| line["outcome"] == "filtered")
            .count(),
        1
    );
    let mut bodies = stored_bodies(&server, "hooks");
    bodies.sort_unstable();
    assert_eq!(bodies, ["unreadable", r#"{"type":"invoice.paid"}"#]);
}

#[tokio::test]
async fn a_hook_has_the_idempotency_key_that_its_source_derives_but_is_not_skipped_for_it() {
    let server = server_with(&["hooks"]).await;
    let workplace = Workplace::new(&format!(
        r#"
sources.stripe = {{ provider = "stripe", secret = "s", sinks = ["main"] }}
sources.github = {{ provider = "github", secret = "s", tenant = "acme", sinks = ["main"] }}
[sinks.main]
{}"#,
        sqs_sink(&server.queue_url("hooks")),
    ));
    let id = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901";
    let input = json!([
        {"source_id": "stripe", "body": {"id": "evt_1"}},
        {"source_id": "stripe", "body": {"id": "evt_1"}},
        {"source_id": "stripe", "body": {"id": "evt_1"}, "dedupe_key": "own"},
        {"source_id": "stripe", "body": {}, "id": id},
        {"source_id": "github", "body": {}, "headers": {"X-GitHub-Delivery": "d1"}},
    ]);
    let ran = workplace.send(&input.to_string(), &[]).await;
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    has(
        &ran.stderr,
        "(hook 4): dedupe_key: is not set, and the hook lacks",
    );
    let key = |body: &str| {
        let message = dispatch_api::message::Message::decode(body.as_bytes()).unwrap();
        message.idempotency_key().into_owned()
    };
    let messages = server.messages("hooks").unwrap();
    let mut keys = Vec::from_iter(messages.iter().map(|message| key(&message.body)));
    keys.sort_unstable();
    let event = "default:stripe:evt_1";
    assert_eq!(
        keys,
        [id, "acme:github:d1", event, event, "default:stripe:own"]
    );
}

#[tokio::test]
async fn a_json_line_says_where_the_hook_is_stored() {
    let server = server_with(&["hooks"]).await;
    let workplace = Workplace::new(&one_queue(&server.queue_url("hooks")));
    let id = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901";
    let hook = format!(
        "{{\"source_id\":\"github\",\"tenant_id\":\"acme\",\"id\":\"{id}\",\"body\":\"{{}}\"}}\n"
    );
    let ran = workplace.send(&hook, &[]).await;
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    let stored = &server.messages("hooks").unwrap()[0];
    assert_eq!(
        ran.json_lines(),
        [json!({
            "id": id, "source_id": "github", "tenant_id": "acme", "sink": "main",
            "outcome": "delivered", "class": null, "code": null, "attempts": 1,
            "provider_id": stored.message_id,
        })]
    );
}

#[tokio::test]
async fn a_missing_queue_dead_letters_every_hook_and_says_what_to_do_and_a_later_run_delivers_them()
{
    let server = server_with(&[]).await;
    let workplace = Workplace::new(&one_queue(&server.queue_url("hooks")));
    let ran = workplace
        .send(&hooks("acme", 5), &["--dead-letters", "dead.ndjson"])
        .await;
    assert_eq!(ran.status, 3);
    let lines = ran.json_lines();
    assert_eq!(lines.len(), 5);
    for line in &lines {
        assert_eq!(line["outcome"], "dead_lettered");
        assert_eq!(line["class"], "config");
        assert_eq!(line["code"], "QueueDoesNotExist");
        assert_eq!(line["attempts"], 1);
    }
    has(&ran.stderr, "config: QueueDoesNotExist: ");
    has(&ran.stderr, "create");
    assert_eq!(
        ran.stderr.matches("; dead-lettered").count(),
        1,
        "it is logged once and at once: {}",
        ran.stderr
    );
    let dead = workplace.read("dead.ndjson");
    assert_eq!(dead.lines().count(), 5);

    server.create_queue("hooks", []).await.unwrap();
    let again = workplace.send(&dead, &[]).await;
    assert_eq!(again.status, 0, "{}", again.stderr);
    let mut bodies = stored_bodies(&server, "hooks");
    bodies.sort_unstable();
    assert_eq!(bodies, ["hook 0", "hook 1", "hook 2", "hook 3", "hook 4"]);
    let id_of = |line: &Value| line["id"].as_str().unwrap().to_owned();
    let mut ids: Vec<String> = lines.iter().map(id_of).collect();
    let mut ids_again: Vec<String> = again.json_lines().iter().map(id_of).collect();
    ids.sort_unstable();
    ids_again.sort_unstable();
    assert_eq!(ids, ids_again, "a dead letter keeps its id");
}

#[tokio::test]
async fn a_dead_letter_goes_again_to_the_sink_that_refused_it_and_to_no_other() {
    let server = server_with(&["good"]).await;
    let workplace = Workplace::new(&format!(
        "[sinks.good]\n{}\n[sinks.bad]\n{}\n[tenants.acme]\n[sources.github]\nsinks = [\"good\", \"bad\"]\n",
        sqs_sink(&server.queue_url("good")),
        sqs_sink(&server.queue_url("bad")),
    ));
    let ran = workplace
        .send(&hooks("acme", 3), &["--dead-letters", "dead.ndjson"])
        .await;
    assert_eq!(ran.status, 3);
    assert_eq!(server.messages("good").unwrap().len(), 3);
    server.create_queue("bad", []).await.unwrap();
    let again = workplace.send(&workplace.read("dead.ndjson"), &[]).await;
    assert_eq!(again.status, 0, "{}", again.stderr);
    assert_eq!(server.messages("good").unwrap().len(), 3);
    assert_eq!(server.messages("bad").unwrap().len(), 3);
}

#[tokio::test]
async fn only_a_true_duplicate_is_dropped() {
    let id = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901";
    let key = |key| json!({"dedupe_key": key});
    let dead =
        |sink: Option<&str>| json!({"id": id, "dedupe_key": "k", "dead_letter": {"sink": sink}});
    for (lines, arrived) in [
        ([key("k"), key("k")], [1, 1]),
        ([key(""), key("")], [2, 2]),
        ([json!({"id": id}), json!({"id": id})], [1, 1]),
        ([dead(Some("a")), dead(Some("b"))], [1, 1]),
        ([dead(Some("a")), dead(Some("a"))], [1, 0]),
        ([dead(Some("a")), dead(None)], [1, 1]),
        ([dead(None), dead(Some("b"))], [1, 1]),
    ] {
        let server = server_with(&["a", "b"]).await;
        let workplace = Workplace::new(&format!(
            "[sinks.a]\n{}[sinks.b]\n{}[tenants.acme]\n[sources.github]\nsinks = [\"a\", \"b\"]\n",
            sqs_sink(&server.queue_url("a")),
            sqs_sink(&server.queue_url("b")),
        ));
        let input = lines.map(|mut line| {
            line["source_id"] = "github".into();
            line["body"] = "{}".into();
            format!("{line}\n")
        });
        let ran = workplace.send(&input.concat(), &[]).await;
        assert_eq!(ran.status, 0, "{}", ran.stderr);
        let counts = ["a", "b"].map(|queue| server.messages(queue).unwrap().len());
        assert_eq!(counts, arrived, "{input:?}");
    }
}

#[tokio::test]
async fn a_corrupt_hook_in_the_store_fails_the_run() {
    let server = server_with(&[]).await;
    let queue = one_queue(&server.queue_url("hooks"));
    let workplace = Workplace::new(&format!("[store]\nurl = \"sqlite:hooks.db\"\n{queue}"));
    assert_eq!(workplace.send(&hooks("acme", 2), &[]).await.status, 3);
    rusqlite::Connection::open(workplace.path("hooks.db"))
        .unwrap()
        .execute_batch("UPDATE hooks SET body = x'00' WHERE seq = 1")
        .unwrap();
    server.create_queue("hooks", []).await.unwrap();
    let ran = workplace.send("", &[]).await;
    assert_eq!(ran.status, 3, "{}", ran.stderr);
    has(&ran.stderr, "1 more failed in the store");
    assert_eq!(stored_bodies(&server, "hooks"), ["hook 1"]);
}

#[tokio::test]
async fn the_backlog_of_a_removed_tenant_does_not_reach_the_shared_sink() {
    let server = server_with(&["hooks"]).await;
    let queue = one_queue(&server.queue_url("hooks"));
    let shared = format!("[store]\nurl = \"sqlite:hooks.db\"\n{queue}");
    let own = sqs_sink(&server.queue_url("missing"));
    let workplace = Workplace::new(&format!(
        "{shared}[tenants.acme]\nsinks = [\"own\"]\n[sinks.own]\n{own}"
    ));
    assert_eq!(workplace.send(&hooks("acme", 1), &[]).await.status, 3);
    workplace.write("dispatcher.toml", &shared);
    let ran = workplace.send("", &[]).await;
    assert_eq!(ran.status, 3, "{}", ran.stderr);
    assert!(server.messages("hooks").unwrap().is_empty());
}

#[tokio::test]
async fn lines_that_are_no_hooks_are_reported_by_number_and_stop_nothing() {
    let server = server_with(&["hooks"]).await;
    let workplace = Workplace::new(&one_queue(&server.queue_url("hooks")));
    let input = format!(
        "{}not json\n\n{{\"source_id\":\"github\"}}\n{}",
        hooks("a", 1),
        hooks("a", 1)
    );
    let ran = workplace.send(&input, &[]).await;
    assert_eq!(ran.status, 3);
    assert_eq!(server.messages("hooks").unwrap().len(), 2);
    has(&ran.stderr, "line 2: not JSON: ");
    has(&ran.stderr, "line 4: needs `body`");
    has(&ran.stderr, "2 invalid");
}

#[tokio::test]
async fn a_repeated_error_or_warning_is_explained_once() {
    let server = server_with(&["hooks"]).await;
    let workplace = Workplace::new(&one_queue(&server.queue_url("hooks")));
    let input = "github,{}\n".repeat(50) + &hooks("acme.com", 2) + "github,{}\n";
    let ran = workplace.send(&input, &[]).await;
    assert_eq!(ran.status, 3);
    has(
        &ran.stderr,
        "line 1: not JSON: expected one object per line",
    );
    has(&ran.stderr, "the same error in 49 more, up to line 50");
    has(&ran.stderr, "warning: line 51: tenant_id: ");
    assert!(!ran.stderr.contains("line 52"), "{}", ran.stderr);
    has(&ran.stderr, "line 53: not JSON");
    has(&ran.stderr, "2 delivered, 0 dead-lettered, 51 invalid");
}

#[tokio::test]
async fn a_large_body_goes_inside_its_message_where_no_claim_check_is_configured() {
    let server = server_with(&["hooks"]).await;
    let workplace = Workplace::new(&one_queue(&server.queue_url("hooks")));
    let body = "x".repeat(200_000);
    let hook = format!("{{\"source_id\":\"github\",\"body\":\"{body}\"}}\n");
    let ran = workplace.send(&hook, &[]).await;
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    assert_eq!(stored_bodies(&server, "hooks"), [&*body]);
}

#[tokio::test]
async fn proxy_credentials_reach_a_queue_only_if_the_source_lists_them() {
    let server = server_with(&["hooks"]).await;
    let config = format!(
        r#"
dispatch.private_headers = ["X-Edge-*"]
sources.plain.sinks = ["main"]
sources.listed = {{ sinks = ["main"], forward_headers = ["*", "x-edge-key", "x-origin-verify"] }}
[sinks.main]
{}"#,
        sqs_sink(&server.queue_url("hooks")),
    );
    let headers = json!({"x-edge-key": "1", "x-event": "2", "x-origin-verify": "3"});
    for (source, expected) in [("plain", &json!({"x-event": "2"})), ("listed", &headers)] {
        let hook = json!({"source_id": source, "headers": headers, "body": "{}"});
        let ran = Workplace::new(&config).send(&hook.to_string(), &[]).await;
        assert_eq!(ran.status, 0, "{}", ran.stderr);
        let stored = server.messages("hooks").unwrap().pop().unwrap();
        let message: Value = serde_json::from_str(&stored.body).unwrap();
        assert_eq!(message["headers"], *expected);
    }

    let ran = Workplace::new(&config.replace("X-Edge-*", "X-*-Key"))
        .check()
        .await;
    has(&ran.stderr, "private_headers[0]: expected a header name");
}

#[tokio::test]
async fn a_source_that_nobody_receives_is_a_config_error_until_it_has_a_route() {
    let server = server_with(&["hooks"]).await;
    let workplace = Workplace::new(&one_queue(&server.queue_url("hooks")));
    let ran = workplace
        .send(
            "{\"source_id\":\"stripe\",\"body\":\"{}\"}\n",
            &["--dead-letters", "dead"],
        )
        .await;
    assert_eq!(ran.status, 3);
    assert_eq!(ran.json_lines()[0]["code"], "NoRoute");
    has(&ran.stderr, "add [sources.stripe]");
    assert_eq!(ran.json_lines()[0]["sink"], Value::Null);

    let config = workplace.read("dispatcher.toml");
    workplace.write("dispatcher.toml", &config.replace("github", "stripe"));
    let again = workplace.send(&workplace.read("dead"), &[]).await;
    assert_eq!(again.status, 0, "{}", again.stderr);
    assert_eq!(stored_bodies(&server, "hooks"), ["{}"]);
}

#[tokio::test]
async fn a_dead_letter_is_unknown_if_any_attempt_was_and_metrics_count_its_attempts() {
    let server = server_with(&["hooks"]).await;
    server.fault(Operation::SendMessageBatch, Fault::reset().after_storing());
    let denied = Fault::answer(Answer::error(ErrorCode::AccessDenied));
    server.fault(Operation::SendMessageBatch, denied);
    let workplace = Workplace::new(&one_queue(&server.queue_url("hooks")));
    let address = format!("127.0.0.1:{}", free_port());
    let arguments = ["--dead-letters", "dead", "--metrics-addr", &address];
    let mut child = workplace.start_send(&hooks("acme", 1), &arguments).await;
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    lines.next_line().await.unwrap().unwrap();

    let scrape = support::client().get(format!("http://{address}/metrics"));
    let metrics = scrape.send().await.unwrap().text().await.unwrap();
    let attempts = r#"ankusa_dispatch_attempts_total{instance="default",sink="main""#;
    has(&metrics, &format!(r#"{attempts},class="transient""#));
    has(
        &metrics,
        &format!(r#"{attempts},class="config",code="AccessDenied"}} 1"#),
    );

    assert_eq!(child.wait().await.unwrap().code(), Some(3));
    let dead: Value = serde_json::from_str(&workplace.read("dead")).unwrap();
    assert_eq!(dead["dead_letter"]["code"], "AccessDenied");
    assert_eq!(dead["dead_letter"]["attempts"], 2);
    assert_eq!(dead["dead_letter"]["outcome"], "unknown");
    assert_eq!(server.messages("hooks").unwrap().len(), 1);
}

#[tokio::test]
async fn no_log_level_shows_a_secret_or_a_payload() {
    let server = server_with(&["hooks"]).await;
    let config = one_queue(&server.queue_url("hooks")).replace(
        "secret_access_key = \"test\"",
        &format!("secret_access_key = \"{CANARY}\"\nsession_token = \"{CANARY}\""),
    );
    let workplace = Workplace::new(&config);
    let hook = format!(
        "{{\"source_id\":\"github\",\"body\":\"{CANARY}\",\"headers\":[[\"Authorization\",\"{CANARY}\"]]}}\n"
    );
    workplace.write("hooks", &hook);
    let ran: support::Ran = workplace
        .command(&["send", "--config", "dispatcher.toml", "--input", "hooks"])
        .env("RUST_LOG", "trace")
        .output()
        .await
        .unwrap()
        .into();
    assert_eq!(ran.status, 3, "the secret is wrong");
    assert!(ran.stderr.len() > 1_000, "it logged at all");
    assert!(!ran.stderr.contains(CANARY), "{}", ran.stderr);
}

#[tokio::test]
async fn what_cannot_be_read_written_or_served_is_status_1() {
    let workplace = Workplace::new(&one_queue(&unreachable_queue()));
    workplace.write("hooks", &hooks("acme", 1));
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    for (arguments, expected) in [
        (vec!["--input", "none"], "cannot read none: "),
        (vec!["--input", "."], "cannot read .: "),
        (
            vec!["--input", "hooks", "--dead-letters", "hooks"],
            "is both the input and the dead-letter file",
        ),
        (vec!["--metrics-addr", &taken], "cannot listen at "),
    ] {
        let ran = workplace.send("", &arguments).await;
        assert_eq!(ran.status, 1);
        has(&ran.stderr, expected);
    }
    assert_eq!(workplace.read("hooks"), hooks("acme", 1));
}

#[tokio::test]
async fn dead_letters_in_a_store_begin_anew_with_the_next_run_also_at_another_sink() {
    let server = server_with(&["hooks"]).await;
    let config = |sink: &str, queue: &str| {
        let config = one_queue(&server.queue_url(queue)).replace("main", sink);
        format!("[store]\nurl = \"sqlite:hooks.db\"\n{config}")
    };
    let workplace = Workplace::new(&config("mian", "hoooks"));
    let ran = workplace.send(&hooks("acme", 3), &[]).await;
    assert_eq!(ran.status, 3, "{}", ran.stderr);
    workplace.write("dispatcher.toml", &config("main", "hooks"));
    let ran = workplace.send("", &[]).await;
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    assert_eq!(server.messages("hooks").unwrap().len(), 3);
}

#[tokio::test]
async fn a_killed_run_goes_on_where_it_was_unless_its_input_changed() {
    let server = server_with(&["hooks.fifo"]).await;
    let queue = one_queue(&server.queue_url("hooks.fifo"));
    let workplace = Workplace::new(&format!("[store]\nurl = \"sqlite:hooks.db\"\n{queue}"));
    let arguments = [
        "send",
        "--config",
        "dispatcher.toml",
        "--input",
        "in.ndjson",
    ];
    let killed = async |hooks: &str| {
        workplace.write("in.ndjson", hooks);
        let hold = server.hold(Operation::SendMessageBatch);
        let mut run = workplace.command(&arguments).spawn().unwrap();
        hold.arrived().await;
        run.kill().await.unwrap();
    };
    let count = sized(200, 1_000);
    killed(&hooks("acme", count)).await;
    let ran = workplace.run(&arguments).await;
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    has(
        &ran.stderr,
        "in.ndjson: resuming an interrupted run after line ",
    );
    let expected: Vec<_> = (0..count).map(|number| format!("hook {number}")).collect();
    assert_eq!(stored_bodies(&server, "hooks.fifo"), expected);

    killed(&hooks("acme", 3)).await;
    let other = hooks("acme", 3).replace("hook", "cook");
    workplace.write("in.ndjson", &other);
    let ran = workplace.run(&arguments).await;
    has(&ran.stderr, "reading it from the start");
    let stored = stored_bodies(&server, "hooks.fifo");
    assert_eq!(stored[count + 3..], ["cook 0", "cook 1", "cook 2"]);
}

#[tokio::test]
async fn ctrl_c_finishes_what_is_in_flight_and_dead_letters_what_waits_for_a_retry() {
    let server = server_with(&["hooks"]).await;
    let config = format!(
        "[dispatch]\nretry = {{ base_ms = 200000, max_ms = 300000 }}\n[sinks.good]\n{}\n\
         [sinks.down]\n{}[tenants.acme]\n[sources.github]\nsinks = [\"good\", \"down\"]\n",
        sqs_sink(&server.queue_url("hooks")),
        sqs_sink(&unreachable_queue()),
    );
    let workplace = Workplace::new(&config);
    let hold = server.hold(Operation::SendMessageBatch);
    let mut child = workplace
        .start_send(&hooks("acme", 1), &["--dead-letters", "dead.ndjson"])
        .await;
    let open_input = child.stdin.take();
    hold.arrived().await;
    signal(&child, "-INT");
    hold.release();

    // Standard input is still open: it is the signal that ends the run.
    let ran: support::Ran = child.wait_with_output().await.unwrap().into();
    drop(open_input);
    assert_eq!(ran.status, 3, "{}", ran.stderr);
    let lines = ran.json_lines();
    let lines = lines.iter();
    let of = |sink: &str| lines.clone().find(|line| line["sink"] == sink).unwrap();
    assert_eq!(of("good")["outcome"], "delivered");
    assert_eq!(of("down")["outcome"], "dead_lettered");
    has(&ran.stderr, "stopped after line 1");
    let dead: Value = serde_json::from_str(&workplace.read("dead.ndjson")).unwrap();
    assert_eq!(dead["dead_letter"]["sink"], "down");
    assert_eq!(dead["body"], "hook 0");
    assert_eq!(server.messages("hooks").unwrap().len(), 1);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_closed_terminal_stops_it_in_order_unless_it_was_started_to_outlive_it() {
    let server = server_with(&["hooks"]).await;
    let workplace = Workplace::new(&one_queue(&server.queue_url("hooks")));
    // Said in both cases: the tests may have been started to outlive a terminal themselves.
    for (started, status, delivered) in [
        ("--default-signal=HUP", 3, 1),
        ("--ignore-signal=HUP", 0, 2),
    ] {
        let mut child = support::command_under(&["env", started], &["send"])
            .args(["--config", "dispatcher.toml", "--json"])
            .current_dir(workplace.path(""))
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .stderr(std::process::Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut stdin = child.stdin.take().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        stdin.write_all(hooks("acme", 1).as_bytes()).await.unwrap();
        lines.next_line().await.unwrap().unwrap();
        signal(&child, "-HUP");
        if delivered == 2 {
            stdin.write_all(hooks("acme", 1).as_bytes()).await.unwrap();
            lines.next_line().await.unwrap().expect("it goes on");
            drop(stdin);
        }
        let ran: support::Ran = child.wait_with_output().await.unwrap().into();
        assert_eq!(ran.status, status, "{}", ran.stderr);
        let noun = if delivered == 1 { "hook" } else { "hooks" };
        let summary = format!("{delivered} {noun}: {delivered} delivered");
        has(&ran.stderr, &summary);
    }
}

#[tokio::test]
async fn a_stopped_server_is_told_once_with_its_cause_while_hooks_are_tried_again() {
    let workplace = Workplace::new(&one_queue(&unreachable_queue()));
    let ran = workplace.send(&hooks("acme", 20), &[]).await;
    assert_eq!(ran.status, 3);
    assert_eq!(
        ran.stderr.matches("; retrying").count(),
        1,
        "{}",
        ran.stderr
    );
    assert!(
        ran.stderr.to_lowercase().contains("connection refused"),
        "{}",
        ran.stderr
    );
    assert_eq!(ran.json_lines()[0]["attempts"], 4, "as the policy says");
    assert!(!ran.stderr.contains('\u{1b}'), "no colours in a file");
    has(&ran.stderr, "not saved: use --dead-letters");
}

#[tokio::test]
async fn a_reader_that_reads_no_more_does_not_keep_a_host_that_is_told_to_stop() {
    let server = server_with(&["hooks"]).await;
    let workplace = Workplace::new(&one_queue(&server.queue_url("hooks")));
    // Nobody reads the pipe, and it is far too small for the lines.
    let mut child = workplace.start_send(&hooks("acme", 2_000), &[]).await;
    let mut stderr = BufReader::new(child.stderr.take().unwrap()).lines();
    // It delivers for as long as it can: 500 of them are more than the pipe takes.
    let is_full = async || server.messages("hooks").unwrap().len() >= 500;
    until("500 hooks are delivered", is_full).await;
    let ends = async {
        signal(&child, "-TERM");
        while let Some(line) = stderr.next_line().await.unwrap() {
            if line.starts_with("shutting down: ") {
                break;
            }
        }
        signal(&child, "-TERM");
        child.wait().await.unwrap().code()
    };
    // The worker's tests show that a second signal ends the drain, whose length they can set.
    let status = tokio::time::timeout(HANG_TIMEOUT, ends).await;
    assert_eq!(status.expect("it ends"), Some(3));
}

#[tokio::test]
async fn output_that_is_closed_is_told_and_every_hook_is_delivered_all_the_same() {
    let server = server_with(&["hooks"]).await;
    let workplace = Workplace::new(&one_queue(&server.queue_url("hooks")));
    let mut child = workplace.start_send(&hooks("acme", 300), &[]).await;
    drop(child.stdout.take());
    drop(child.stdin.take());
    let ran = child.wait_with_output().await.unwrap();
    assert_eq!(ran.status.code(), Some(3));
    let stderr = String::from_utf8(ran.stderr).unwrap();
    has(&stderr, "300 hooks: 300 delivered");
    has(&stderr, "writing to standard output failed");
    assert_eq!(server.messages("hooks").unwrap().len(), 300);
}

#[tokio::test]
async fn a_paused_configuration_is_rejected() {
    let workplace = Workplace::new(
        "dispatch.paused = true\nsources.github.sinks = ['main']\nsinks.main.kind = 'log'",
    );
    let ran = workplace.send(&hooks("acme", 1), &[]).await;
    assert_eq!(ran.status, 1, "{}", ran.stderr);
    has(&ran.stderr, "`dispatch.paused = true`: remove that setting");
}
