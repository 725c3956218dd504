//! Tests of the worker program against an in-process SQS server.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on stops here")]

#[cfg(target_os = "linux")]
mod chaos;
mod compat;
mod formats;
#[path = "../../host-common/tests/shared/machine.rs"]
mod machine;
#[cfg(target_os = "linux")]
mod processes;
mod recovery;
mod results;
mod support;
#[path = "../../../sink-testkit/tests/shared/size.rs"]
mod test_size;
#[path = "../../../sink-testkit/tests/shared/wait.rs"]
mod wait;

use std::process::Stdio;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, StatusCode, Uri};
use dispatch_api::claim::{ClaimCheck as _, ClaimId, ClaimRef};
use dispatch_api::message::HeaderField;
use futures_util::future::join_all;
use host_common::claim_check::ObjectClaimCheck;
use rustix::process::Signal;
use serde_json::json;
use sink_testkit::sqs::{Answer, ErrorCode, Fault, Operation, Visibility};
use tokio::net::TcpListener;

use crate::machine::free_port;
use crate::support::{Observed, Place, Ran, SECOND, VISIBILITY, envelope, finish, get, signal};
use crate::test_size::sized;
use crate::wait::until;

#[tokio::test]
async fn the_exit_status_settles_the_delivery() {
    let cases = [
        ("exit 0", "ack", None),
        ("exit 100", "drop", None),
        ("echo retry_after=600; exit 75", "retry_after", None),
        ("exit 75", "retry_after", None),
        ("exit 3", "retry_after", Some("exit status 3")),
        (
            "kill -9 $$$$",
            "retry_after",
            Some("the command was terminated by signal: 9 (SIGKILL)"),
        ),
    ];
    join_all(cases.map(async |(script, outcome, error)| {
        let place = Place::new().await;
        place.send(&envelope("a hook")).await;
        // The second time it is acknowledged, so that the run ends.
        let all = format!("[ \"$DISPATCH_REDELIVERY_COUNT\" = 1 ] || exit 0; {script}");
        place.configure(&all, "");
        let ran = place.run(&["--json", "--until-empty"]).await;
        assert_eq!(ran.status, 0, "{}", ran.stderr);
        let first = &ran.json_lines()[0];
        let expected = json!({
            "id": envelope("").id().to_string(),
            "source_id": "github",
            "tenant_id": "acme",
            "redelivery_count": 1,
            "outcome": outcome,
            "settled": true,
            "error": error,
        });
        assert_eq!(*first, expected, "{script}");
        if outcome != "retry_after" {
            assert!(place.stored().is_empty(), "{script}");
            return;
        }
        let asked = &place.server.requests_of(Operation::ChangeMessageVisibility)[0];
        let pause = asked.json()["VisibilityTimeout"].as_u64().unwrap();
        let expected = match script.contains("retry_after=") {
            true => 600..=600,
            // A second, spread by up to a fifth and rounded up.
            false => 1..=2,
        };
        assert!(expected.contains(&pause), "{script}: {pause}");
    }))
    .await;
}

#[tokio::test]
async fn the_command_finds_the_body_on_its_input_and_the_metadata_in_its_environment() {
    let place = Place::new().await;
    let trace = "00-7a1c9d2e54b84f0aa3c6e1d07f92b358";
    let hook = envelope("the body ✓").with_trace(format!("{trace}-c41e07a95d3b6f28-01"), None);
    let hook = hook.with_dedupe_key("d-1").with_headers([
        HeaderField::new("X-GitHub-Event", "push"),
        HeaderField::new("X_GitHub_Event", "forged"),
    ]);
    let ctx = dispatch_api::DeliveryContext::direct().with_ordering_key("acme/github/7");
    place
        .deliver(&hook.clone().with_event_type("push"), &ctx)
        .await;
    let message_id = place.stored()[0].message_id.clone();
    place.configure("cat > body; env | grep ^DISPATCH_ | sort > variables", "");
    let mut worker = place.command(&["--until-empty"]);
    let collector = format!("http://127.0.0.1:{}", free_port());
    worker.env("OTEL_EXPORTER_OTLP_ENDPOINT", collector);
    worker.env("OTEL_TRACES_SAMPLER", "always_off");
    let ran = Ran::from(worker.output().await.unwrap());
    assert_eq!((ran.status, ran.stdout.as_str()), (0, ""), "{}", ran.stderr);
    assert_eq!(place.read("body"), "the body ✓");
    let variables = place.read("variables");
    let is_below = variables.contains(trace) && !variables.contains("c41e07a95d3b6f28");
    assert!(is_below, "{variables}");
    for line in [
        format!("DISPATCH_ID={}", hook.id()),
        "DISPATCH_SOURCE_ID=github".to_owned(),
        "DISPATCH_TENANT_ID=acme".to_owned(),
        "DISPATCH_RECEIVED_AT=1764500000000".to_owned(),
        "DISPATCH_EVENT_TYPE=push".to_owned(),
        "DISPATCH_ORDERING_KEY=acme/github/7".to_owned(),
        "DISPATCH_SIZE=12".to_owned(),
        "DISPATCH_DEDUPE_KEY=d-1".to_owned(),
        "DISPATCH_IDEMPOTENCY_KEY=acme:github:d-1".to_owned(),
        "DISPATCH_TRUSTED=false".to_owned(),
        "DISPATCH_REDELIVERY_COUNT=1".to_owned(),
        "DISPATCH_HEADER_X_GITHUB_EVENT=push".to_owned(),
        format!("DISPATCH_MESSAGE_ID={message_id}"),
    ] {
        let is_there = variables.lines().any(|found| found == line);
        assert!(is_there, "{line} in {variables}");
    }
    ran.says(&["1 received: 1 acked"]);
}

#[tokio::test]
async fn a_command_that_takes_too_long_is_killed_with_all_it_started() {
    let place = Place::new().await;
    place.send(&envelope("slow")).await;
    // A retry drops the hook if it finds the child alive.
    let script = "if [ -s child ]; then kill -0 $(cat child) && exit 100; exit 0; fi; \
                  sleep 600 & echo $! > child; sleep 600";
    place.configure(script, "handler.timeout_ms = 1000");
    let ran = place.run(&["--json", "--until-empty"]).await;
    let lines = ran.json_lines();
    assert_eq!(
        lines[0]["error"],
        "the handler took longer than handler.timeout_ms"
    );
    assert_eq!(lines.last().unwrap()["outcome"], "ack");
}

#[tokio::test]
async fn a_command_that_leaves_something_running_has_ended_all_the_same() {
    let place = Place::new().await;
    place.send(&envelope("quick")).await;
    // It inherits the pipes, and holds them until the hook has been acknowledged.
    place.configure(
        "(until [ -e go ]; do sleep 0.1; done; touch survived) & exit 0",
        "",
    );
    let worker = place.start(&["--json", "--until-empty"]);
    until("the hook is handled", async || place.stored().is_empty()).await;
    std::fs::write(place.path("go"), "").unwrap();

    let lines = finish(worker).await.json_lines();
    assert_eq!((lines.len(), &lines[0]["outcome"]), (1, &"ack".into()));
    place.until_exists("survived").await;
}

#[tokio::test]
async fn a_large_body_is_read_from_the_folder_that_is_configured() {
    let place = Place::new().await;
    let hook = envelope("a large body");
    let url = format!("file://{}", place.path("claims").display());
    let store = ObjectClaimCheck::at_url(&url).unwrap();
    let claim = store.check_in(&hook).await.unwrap();
    place.send_by_claim(&hook, claim).await;
    let folder = format!("claim_check.url = \"{url}\"");
    let missing = "its body is in a claim store: set claim_check.url";
    for (claims, error) in [("", json!(missing)), (&folder, json!(null))] {
        let pause = "handler.retry_pause_ms = 120000\n";
        place.configure("cat > body", &(pause.to_owned() + claims));
        let ran = place.run(&["--json", "--until-empty"]).await;
        assert_eq!(ran.json_lines()[0]["error"], error);
        place.server.clock().advance(3_600 * SECOND);
    }
    assert_eq!(place.read("body"), "a large body");
}

#[tokio::test]
async fn a_large_body_is_fetched_from_a_claim_gateway_and_comes_back_later_where_it_is_not_had() {
    /// Status, body, and the end of the error, if there is one.
    const ANSWERS: [(u16, &str, &str); 6] = [
        (200, "a large body", "none"),
        (200, "another body", "match the digest of its message"),
        (400, "", "the claim store rejected this reference"),
        (401, "", "401 Unauthorized: check claim_check.token"),
        (404, "", "no body is stored under this claim"),
        (
            503,
            "",
            "the gateway responded with 503 Service Unavailable",
        ),
    ];
    let claim = |index| ClaimRef::new("acme", ClaimId::new(0, 0, index)).unwrap();
    static IS_UP: AtomicBool = AtomicBool::new(false);
    let gateway = axum::Router::new().fallback(async move |uri: Uri, headers: HeaderMap| {
        if !IS_UP.swap(true, Relaxed) {
            return (StatusCode::BAD_GATEWAY, "one failure is made up for");
        }
        assert_eq!(headers[AUTHORIZATION], "Bearer of-the-gateway");
        let asked = (0..).find(|index| uri == *claim(*index).gateway_path());
        let (status, body, _) = ANSWERS[usize::from(asked.unwrap())];
        (StatusCode::from_u16(status).unwrap(), body)
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, gateway).await });

    let place = Place::new().await;
    let hook = envelope("a large body");
    let configure = |timeout_ms: u32| {
        // A pause that `--until-empty` does not wait for.
        let more = format!(
            "handler.retry_pause_ms = 120000\nhandler.timeout_ms = {timeout_ms}\n\
             claim_check = {{ url = \"http://{address}/\", token = \"${{CLAIMS:-of-the-gateway}}\" }}"
        );
        place.configure("cat > body", &more);
    };

    // A fetch is retried for a quarter of the timeout, so the retry that must happen has a long one.
    place.send_by_claim(&hook, claim(0)).await;
    configure(240_000);
    let ran = place.run(&["--until-empty"]).await;
    ran.says(&["1 received: 1 acked"]);
    assert_eq!(place.read("body"), "a large body");
    std::fs::remove_file(place.path("body")).unwrap();

    for index in 0..6 {
        place.send_by_claim(&hook, claim(index)).await;
    }
    configure(10_000);
    let ran = place.run(&["--json", "--until-empty"]).await;
    let lines = ran.json_lines();
    assert_eq!(lines.len(), ANSWERS.len(), "{}", ran.stderr);
    let errors = lines.iter().map(|line| line["error"].as_str());
    let errors: Vec<_> = errors.map(|error| error.unwrap_or("none")).collect();
    for (_, _, expected) in ANSWERS {
        let is_there = errors.iter().any(|error| error.ends_with(expected));
        assert!(is_there, "{expected} in {errors:?}");
    }
    assert_eq!(place.read("body"), "a large body");
    assert_eq!(place.stored().len(), 5, "nothing is lost");

    place.server.clock().advance(300 * SECOND);
    let ran = place.run(&["--json", "--until-empty"]).await;
    assert_eq!(ran.json_lines().len(), 3, "an outage takes its time");
}

#[tokio::test]
async fn a_message_of_no_known_format_is_kept_until_the_redrive_policy_takes_it() {
    let place = Place::new().await;
    place.server.create_queue("dead", []).await.unwrap();
    place.send_raw("no hook at all").await;
    let redrive = "source.max_attempts = 2\nsource.dead_letter = \"dead\"";
    place.configure("exit 0", redrive);
    let mut counts = Vec::new();
    while place.server.messages("dead").unwrap().is_empty() {
        let ran = place.run(&["--json", "--until-empty"]).await;
        for line in ran.json_lines() {
            assert_eq!(line["outcome"], "retry_after");
            assert_eq!(line["source_id"], json!(null));
            counts.push(line["redelivery_count"].as_u64().unwrap());
        }
        assert!(counts.len() <= 2, "{counts:?}");
        place.server.clock().advance(3_600 * SECOND);
    }
    assert_eq!(counts, [1, 2]);
    assert_eq!(place.server.messages("dead").unwrap().len(), 1);
}

#[tokio::test]
async fn a_hook_that_was_handled_is_not_handled_again_where_that_is_asked_for() {
    let keyed = envelope("twice").with_dedupe_key("d-1");
    let copies = ["acme", "globex"].map(|tenant| envelope("copy").with_tenant(tenant));

    let cases = [
        ([keyed.clone(), keyed.clone()], true, 1),
        ([keyed.clone(), keyed], false, 2),
        ([envelope("twice"), envelope("twice")], true, 1),
        (copies, true, 2),
    ];
    join_all(cases.map(async |(hooks, dedupe, runs)| {
        let place = Place::new().await;
        for hook in &hooks {
            place.send(hook).await;
        }
        let more = format!("handler.dedupe = {dedupe}\nsource.concurrency = 1");
        place.configure("echo run >> runs", &more);
        let ran = place.run(&["--json", "--until-empty"]).await;
        let lines = ran.json_lines();
        let acked = lines.iter().filter(|line| line["outcome"] == "ack");
        assert_eq!((lines.len(), acked.count()), (2, 2));
        assert_eq!(place.read("runs").lines().count(), runs);
    }))
    .await;
}

#[tokio::test]
async fn a_check_fails_if_no_queue_could_ever_be_consumed() {
    let place = Place::new().await;
    let (bad, good) = (
        place.source("sources.a", "hooks"),
        place.source("sources.b", "hooks"),
    );
    for (plan, cause) in [
        ("max_attempts = 5", "dead_letter is missing"),
        ("dead_letter = 'dead'", "max_attempts is missing"),
        (
            "max_attempts = 5000\nsources.a.dead_letter = 'dead'",
            "expected 1 to 1000",
        ),
    ] {
        for (other, status, verdict) in [
            ("", 1, ""),
            (&*good, 0, "worker.toml: valid, but see the warnings\n"),
        ] {
            place.write(&format!(
                "{bad}sources.a.{plan}\n{other}handler.kind = 'print'"
            ));
            let ran = place.run(&["--check"]).await;
            assert_eq!((ran.status, &*ran.stdout), (status, verdict), "{plan}");
            ran.says(&["worker.toml: sources.a: ", cause]);
        }
    }
    assert_eq!(place.server.requests().len(), 0);
}

#[tokio::test]
async fn the_file_is_the_folders_or_is_named_as_for_the_dispatcher() {
    let place = Place::new().await;
    place.configure_print();
    std::fs::copy(place.path("worker.toml"), place.path("other.toml")).unwrap();
    for (arguments, expected) in [
        (&["--check"][..], "worker.toml: valid\n"),
        (&["--check", "-c", "other.toml"], "other.toml: valid\n"),
    ] {
        let output = place.bare_command().args(arguments).output().await.unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    }
}

#[tokio::test]
async fn print_shows_the_hook_and_acknowledges_it() {
    let id = envelope("").id().to_string();
    let line = |body: &str| {
        format!(
            "{{\"id\":\"{id}\",\"source_id\":\"github\",\"tenant_id\":\"acme\",\
             \"redelivery_count\":1,\"outcome\":\"ack\",\"settled\":null,\"error\":null,{body}}}\n"
        )
    };
    for (body, arguments, expected) in [
        (
            &b"\xff hook"[..],
            &["--until-empty"][..],
            [format!("{id} github acme\n").as_bytes(), b"\xff hook\n"].concat(),
        ),
        (
            b"a hook",
            &["--until-empty", "--json"],
            line("\"body\":\"a hook\"").into(),
        ),
        (
            b"\xff",
            &["--until-empty", "--json"],
            line("\"body_base64\":\"/w==\"").into(),
        ),
    ] {
        let place = Place::new().await;
        place.send(&envelope(body)).await;
        place.configure_print();
        let ran = place.start(arguments).wait_with_output().await.unwrap();
        assert_eq!(ran.stdout, expected);
        assert!(place.stored().is_empty());
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn what_cannot_be_written_stops_the_worker_and_stays_in_the_queue() {
    const HOOKS: usize = 40;
    let full = || std::fs::OpenOptions::new().write(true).open("/dev/full");
    // The reader of the pipe is gone.
    let closed = || std::io::pipe().map(|(_, writer)| writer);
    for (prints, arguments, stdout) in [
        (true, &[][..], Stdio::from(full().unwrap())),
        (true, &["--json"], closed().unwrap().into()),
        (false, &["--json"], full().unwrap().into()),
    ] {
        let place = Place::new().await;
        for _ in 0..HOOKS {
            place.send(&envelope("a hook")).await;
        }
        match prints {
            true => place.configure_print(),
            false => place.configure("echo >> handled", ""),
        }
        // Fast receives could empty the queue before the first write.
        let slow = Fault::delay_before_storing(4 * SECOND).after(1).always();
        place.server.fault(Operation::ReceiveMessage, slow);

        let child = place.command(arguments).stdout(stdout).spawn().unwrap();
        let ran = finish(child).await;
        assert_eq!(ran.status, 1, "{}", ran.stderr);
        ran.says(&["shutting down: cannot write to standard output: "]);
        let handled = match prints {
            true => 0,
            false => place.read("handled").lines().count(),
        };
        assert!(handled < HOOKS);
        // A stopping worker hides what it releases for two seconds if a receive is open.
        place.server.clock().advance(2 * SECOND);
        let stored = place.stored();
        assert_eq!(stored.len(), HOOKS - handled);
        assert!(stored.iter().all(|m| m.visibility == Visibility::Visible));
    }
}

#[tokio::test]
async fn a_stop_lets_what_runs_finish_and_reports() {
    let place = Place::new().await;
    for _ in 0..3 {
        place.send(&envelope("a hook")).await;
    }
    place.configure("touch begun; sleep 1", "");
    let child = place.start(&["--json"]);
    until("a command runs", async || place.path("begun").exists()).await;
    signal(&child, Signal::TERM);
    let ran = finish(child).await;
    assert_eq!(ran.status, 0);
    ran.says(&["received: "]);
    let lines = ran.json_lines();
    let acked = lines.iter().filter(|line| line["outcome"] == "ack").count();
    assert!(acked >= 1);
    let stored = place.stored();
    assert_eq!(stored.len(), 3 - acked);
    assert!(stored.iter().all(|m| m.visibility == Visibility::Visible));
}

#[tokio::test]
async fn what_cannot_start_says_why_and_exits_with_1() {
    let place = Place::new().await;
    let denied = Fault::answer(Answer::error(ErrorCode::AccessDenied));
    place.server.fault(Operation::SetQueueAttributes, denied);
    place.server.create_queue("dead", []).await.unwrap();
    let redrive = "source.max_attempts = 5\nsource.dead_letter = \"dead\"";
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let taken = format!("metrics_addr = '{}'", listener.local_addr().unwrap());
    for (more, error) in [
        (redrive, "cannot consume hooks: config: AccessDenied: "),
        ("source.max_attempts = 5", "dead_letter is missing"),
        ("source.wait = 5", "worker.toml: source.wait: unknown key"),
        (&taken, "cannot listen at"),
    ] {
        place.configure("exit 0", more);
        let ran = place.run(&[]).await;
        assert_eq!((ran.status, ran.stdout.as_str()), (1, ""));
        ran.says(&[error]);
    }
}

#[tokio::test]
async fn a_server_that_is_not_ready_is_waited_for() {
    let place = Place::new().await;
    place.send(&envelope("a hook")).await;
    for code in [ErrorCode::ServiceUnavailable, ErrorCode::InternalFailure] {
        let answer = Fault::answer(Answer::error(code));
        place.server.fault(Operation::GetQueueAttributes, answer);
    }
    place.configure("exit 0", "");
    let ran = place.run(&["--until-empty"]).await;
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    ran.says(&[
        "waiting for the server",
        "the server is available",
        "1 acked",
    ]);
}

#[tokio::test]
async fn a_queue_that_is_missing_stops_no_other_and_is_told_at_once_and_by_the_status() {
    let place = Place::new().await;
    place.server.create_queue("orders", []).await.unwrap();
    place.send(&envelope("a hook")).await;
    let queues = ["hooks", "orders", "missing"];
    let sources = queues.map(|queue| place.source(&format!("sources.{queue}"), queue));
    place.write(&(sources.concat() + "handler.kind = \"print\""));
    let ran = place.run(&["--json", "--until-empty"]).await;
    assert_eq!(ran.status, 1);
    let lines = ran.json_lines();
    assert_eq!((lines.len(), &lines[0]["queue"]), (1, &"hooks".into()));
    ran.says(&[
        "cannot consume missing: config: QueueDoesNotExist: ",
        "hooks: 1 received: 1 acked",
        "orders: 0 received: ",
    ]);
}

#[tokio::test]
async fn metrics_and_health_are_served() {
    let place = Place::new().await;
    place.send(&envelope("a hook")).await;
    place.configure("[ \"$DISPATCH_REDELIVERY_COUNT\" = 2 ]", "");
    let worker = Observed::start(&place).await;
    let expected = [
        "ankusa_worker_queue_open{queue=\"hooks\"} 1",
        "ankusa_worker_deliveries_total{queue=\"hooks\",outcome=\"retry_after\",reason=\"exit\"} 1",
        "ankusa_worker_deliveries_total{queue=\"hooks\",outcome=\"ack\",reason=\"\"} 1",
        "# TYPE messaging_client_operation_duration_seconds histogram",
    ];
    for line in expected {
        worker.serves("/metrics", line).await;
    }
    let health = get(&format!("{}/health", worker.url)).await;
    assert_eq!(health.unwrap(), "{\"status\":\"ok\"}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_line_that_a_full_disk_cut_short_is_not_continued() {
    let place = Place::new().await;
    place.send(&envelope("a hook")).await;
    place.configure("exit 0", "");
    std::fs::write(place.path("out"), "{\"id\":\"01").unwrap();
    let out = std::fs::OpenOptions::new()
        .append(true)
        .open(place.path("out"));
    let mut command = place.command(&["--json", "--until-empty"]);
    let mut child = command.stdout(out.unwrap()).spawn().unwrap();
    child.wait().await.unwrap();
    let out = place.read("out");
    assert!(out.starts_with("{\"id\":\"01\n{\"id\":"), "{out}");
    assert_eq!(out.lines().count(), 2);
}

#[tokio::test]
async fn a_worker_that_is_killed_repeatedly_loses_no_hook() {
    const IN_FLIGHT: usize = 50;
    let kills = sized(2, 10);
    let hooks = (kills + 2) * IN_FLIGHT;
    let place = Place::new().await;
    for number in 0..hooks {
        place.send(&envelope(format!("{number}\n"))).await;
    }

    // The hooks from `LIMIT` on never finish, so no worker empties the queue before it is killed.
    place.configure(
        "read -r line; [ $line -lt $LIMIT ] || exec sleep 600; echo $line >> done",
        "source.concurrency = 50",
    );
    let start = |limit: usize| {
        let mut command = place.command(&[]);
        command.env("LIMIT", limit.to_string()).spawn().unwrap()
    };
    for kill in 1..=kills {
        let mut child = start(kill * IN_FLIGHT);
        // Some are settled while others come.
        until("about fifty are in flight", async || {
            place.in_flight() >= IN_FLIGHT - 10
        })
        .await;
        child.kill().await.unwrap();
        place.server.cut_connections();
        // What it held comes back when its visibility timeout is over.
        place.server.clock().advance(VISIBILITY + SECOND);
    }

    let worker = start(hooks);
    until("the queue is empty", async || place.stored().is_empty()).await;
    signal(&worker, Signal::TERM);
    let ran = finish(worker).await;
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    let done = place.read("done");
    let mut lines: Vec<usize> = done.lines().map(|line| line.parse().unwrap()).collect();
    let handled = lines.len();
    lines.sort_unstable();
    lines.dedup();
    assert_eq!(
        lines,
        (0..hooks).collect::<Vec<_>>(),
        "every hook was handled"
    );
    // At most those in flight at each end are repeated.
    assert!(handled <= hooks + kills * IN_FLIGHT, "{handled}");
    assert_eq!(place.server.requests_of(Operation::SendMessage).len(), 0);
}
