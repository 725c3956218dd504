//! The command line's errors and output.

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering::Relaxed};

use axum::Router;
use axum::http::StatusCode;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::{Api, serve_with};
use crate::support::service::{Service, post};
use crate::support::stores::on_both_stores;
use crate::support::{self, CANARY, Ran, Workplace, has, run, server_with};
use crate::wait::until;

async fn a_failed_command_names_the_cause() {
    let server = server_with(&["hooks"]).await;
    let with_token = &format!("[admin]\nauth.tokens = [{{ id = 'ops', token = '{CANARY}' }}]");
    let (_workplace, service) =
        serve_with(&server, |config| config.replace("[admin]", with_token)).await;
    let without_scheme = service.admin.trim_start_matches("http://");
    for (token, line, status, message) in [
        ("", "hooks", 1, "requires a token"),
        ("wrong", "hooks", 1, "rejected the token"),
        (&format!("{CANARY}\n"), "hooks", 0, "nothing matches"),
        (CANARY, "hooks --state daed", 1, "--state"),
        (CANARY, "pause mian", 1, "did you mean `main`?"),
        (CANARY, "replay --sink mian", 1, "no sink named `mian`"),
        (CANARY, "replay --source gihub", 1, "no source named"),
        (CANARY, "replay --tenant amce", 1, "no tenant named"),
        (CANARY, "hooks --source gihub", 0, "no source named `gihub`"),
        (CANARY, "dead-letters --tenant amce", 0, "no tenant named"),
        (CANARY, "quarantine list --source g", 0, "no source named"),
        (CANARY, "hooks --source github", 0, "nothing matches"),
        (CANARY, "hooks --since yesterday", 1, "an age such as 2h"),
        (CANARY, "hooks --since 22:00", 1, "2026-01-01T22:00:00Z"),
        (CANARY, "resend evt_1", 1, "no stored hook"),
        // The misspelled replays have not started.
        (CANARY, "replays", 0, "nothing matches"),
        (
            CANARY,
            "replay --sink main --source github",
            0,
            "add --delivered",
        ),
        (CANARY, "replay --dry-run", 0, "add --delivered"),
        (CANARY, "serve other.toml", 2, "use '--config <FILE>'"),
        (CANARY, "reload", 2, "run 'kill -HUP PID'"),
        (
            CANARY,
            "trigger github push",
            2,
            "use '--event-type <TYPE>'",
        ),
    ] {
        let words: Vec<&str> = line.split(' ').chain(["--url", without_scheme]).collect();
        let mut command = support::command(&words);
        command.env("DISPATCHER_TOKEN", token);
        let ran = Ran::from(command.output().await.unwrap());
        assert_eq!(ran.status, status, "{line}: {}", ran.stderr);
        has(&ran.stderr, message);
    }
}

async fn defaults_come_from_the_folder_and_the_environment() {
    let server = server_with(&["hooks"]).await;
    let (workplace, service) = serve_with(&server, |config| config).await;
    let with_flag = format!("tenants --url {} list", service.admin);
    for (variable, line, status) in [
        (&*service.admin, "check", 0),
        (&service.admin, "check -c missing.toml", 1),
        (&service.admin, "tenants list", 0),
        (
            &service.admin,
            "sources create acme own --provider none --sink main",
            0,
        ),
        (&service.admin, "sources show acme own", 0),
        (&service.admin, "sources delete acme own", 0),
        (&service.admin, "source show acme own", 1),
        // A search for this word.
        (&service.admin, "sources create", 0),
        (
            &service.admin,
            "explain -c dispatcher.toml --source github",
            0,
        ),
        (&service.admin, "explain -c a --source github --url b", 2),
        ("ftp://unused", &with_flag, 0),
        ("ftp://unused", "status", 1),
    ] {
        let mut command = workplace.command(&line.split(' ').collect::<Vec<_>>());
        command.env("DISPATCHER_URL", variable);
        let ran = Ran::from(command.output().await.unwrap());
        assert_eq!(ran.status, status, "{line}: {}", ran.stderr);
    }

    let printed: Value = serde_json::from_str(&run(&["openapi"]).await.stdout).unwrap();
    let api = Api(&service, support::client());
    assert_eq!(printed, api.get("/openapi.json").await);
    let replay = &printed["components"]["schemas"]["ReplayRequest"];
    for field in ["kind", "to", "code", "event_type", "since", "rate"] {
        assert!(replay["properties"][field].is_object(), "{field}");
    }
    has(&run(&["completions", "bash"]).await.stdout, "--event-type");
}

#[tokio::test]
async fn every_command_reads_the_folders_file_by_default() {
    let workplace = Workplace::new(
        "store.url = 'sqlite:hooks.db'
         sources.github.verify.type = 'none'
         sources.github.sinks = ['main']
         sinks.main.kind = 'log'
         [tenants.acme]",
    );
    workplace.write("hooks.jsonl", &support::hooks("acme", 2));
    let lines = [
        ("send --input hooks.jsonl", ""),
        ("backup copy.db", "copy.db: 2 hooks"),
        ("restore copy.db", "restored 2 hooks"),
    ];
    for (line, output) in lines {
        let ran = workplace.run(&Vec::from_iter(line.split(' '))).await;
        assert_eq!(ran.status, 0, "{line}: {}", ran.stderr);
        has(&ran.stdout, output);
    }

    std::fs::remove_file(workplace.path("dispatcher.toml")).unwrap();
    for (line, _) in lines {
        let ran = workplace.run(&Vec::from_iter(line.split(' '))).await;
        assert_eq!(ran.status, 2, "{line}");
        has(&ran.stderr, "this folder has no dispatcher.toml");
    }
    for (line, status) in [
        ("backup --store hooks.db second.db", 0),
        ("backup --store hooks.db -c other.toml third.db", 2),
    ] {
        let ran = workplace.run(&Vec::from_iter(line.split(' '))).await;
        assert_eq!(ran.status, status, "{line}: {}", ran.stderr);
    }
}

#[tokio::test]
async fn a_commands_own_flags_precede_the_log_format() {
    for (command, flag) in [("send", "--metrics-addr <"), ("replay", "--rate <")] {
        let help = run(&[command, "--help"]).await.stdout;
        let position = |text| help.find(text).unwrap();
        assert!(position(flag) < position("--log <"), "{help}");
    }
}

#[tokio::test]
async fn the_service_prints_the_command_that_reloads_it() {
    let workplace = Workplace::new(
        "http = { ip = '127.0.0.1', port = 0 }
         admin.port = 0
         sources.github.verify.type = 'none'
         sources.github.sinks = ['main']
         sinks.main.kind = 'log'",
    );
    let mut command = workplace.command(&["serve"]);
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let expected = format!("reload   kill -HUP {}", child.id().unwrap());
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    loop {
        let line = lines.next_line().await.unwrap().unwrap();
        assert!(!line.starts_with("store    "), "the banner has ended");
        if line == expected {
            break;
        }
    }
}

async fn a_swap_names_the_sources_that_do_not_follow_it() {
    let server = server_with(&["hooks"]).await;
    let (workplace, service) = serve_with(&server, |config| config).await;
    let api = Api(&service, support::client());
    api.command("source create acme billing --provider none --sink main", 0)
        .await;
    workplace.write("sinks.json", r#"{"sinks":[{"name":"out","kind":"log"}]}"#);
    let file = workplace.path("sinks.json");
    for (tenant, flag, is_named) in [
        ("acme", " --dry-run", true),
        ("acme", "", true),
        // The sinks stay as they are.
        ("acme", "", false),
        ("acm", "", false),
    ] {
        let line = format!("tenants set {tenant} {}{flag}", file.display());
        let stderr = api.command(&line, 0).await.stderr;
        let warning = "follow the tenant's only if you remove theirs: `acme.billing`";
        assert_eq!(stderr.contains(warning), is_named, "{line}: {stderr}");
    }
}

/// Each hook goes to two sinks, so the first success already makes the replay's counts add up.
async fn a_replay_of_hooks_waits_for_each_of_their_deliveries() {
    struct Case {
        name: &'static str,
        secret: &'static str,
        selected: &'static str,
        line: &'static str,
        last_status: u16,
        exit_code: i32,
        delivered: u64,
        dead: u64,
    }

    let (status, requests) = (Arc::new(AtomicU16::new(0)), Arc::new(AtomicUsize::new(0)));
    let (answer, count) = (Arc::clone(&status), Arc::clone(&requests));
    let endpoint = Router::new().fallback(async move || {
        count.fetch_add(1, Relaxed);
        StatusCode::from_u16(answer.load(Relaxed)).unwrap()
    });
    let endpoint = dispatcher::listen(([127, 0, 0, 1], 0).into(), endpoint).await;
    let server = server_with(&["hooks"]).await;
    let (_workplace, service) = serve_with(&server, |config| config).await;
    let api = Api(&service, support::client());
    let url = format!("http://{}", endpoint.unwrap());
    let source = |name: &str, secret: &str, selected: &str| {
        let filter = json!({"header.x-github-delivery": selected});
        json!({
            "name": name,
            "verify": {"type": "github", "secret": secret},
            "on_verify_failure": "quarantine",
            "sinks": [
                {"kind": "log", "filter": filter},
                {"kind": "http", "url": url, "allow_private": true, "filter": filter},
            ],
        })
    };
    let filtered = "replay --filtered --since 1h";
    let cases = [
        Case {
            name: "a",
            secret: "github-demo",
            selected: "none",
            line: filtered,
            last_status: 200,
            exit_code: 0,
            delivered: 2,
            dead: 0,
        },
        Case {
            name: "b",
            secret: "github-demo",
            selected: "none",
            line: filtered,
            last_status: 422,
            exit_code: 3,
            delivered: 1,
            dead: 1,
        },
        Case {
            name: "c",
            secret: "mistyped",
            selected: "delivery-0",
            line: "quarantine release",
            last_status: 200,
            exit_code: 0,
            delivered: 2,
            dead: 0,
        },
    ];

    for case in cases {
        let Case { name, line, .. } = case;
        let sources = "/v1/tenants/acme/sources";
        let created = api
            .post(sources, source(name, case.secret, case.selected))
            .await;
        assert_eq!(created.0, 201, "{}", created.1);
        let id = format!("acme.{name}");
        post(&api.1, &service.url.replace("github", &id), 0).await;
        let corrected = source(name, "github-demo", "delivery-0");
        api.ask(Method::PUT, &format!("{sources}/{name}"), corrected)
            .await;

        status.store(503, Relaxed);
        requests.store(0, Relaxed);
        let flags = ["--json", "--source", &id, "--url", &service.admin];
        let mut command = support::command(&Vec::from_iter(line.split(' ').chain(flags)));
        let child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        until("the delivery is retried", async || {
            requests.load(Relaxed) >= 12
        })
        .await;
        status.store(case.last_status, Relaxed);
        let ran = Ran::from(child.unwrap().wait_with_output().await.unwrap());
        let replay = &ran.json_lines()[0];
        assert_eq!(
            [&replay["delivered"], &replay["dead"]],
            [case.delivered, case.dead],
            "{line}"
        );
        assert_eq!(ran.status, case.exit_code, "{line}: {}", ran.stderr);
    }
}

#[tokio::test]
async fn a_response_of_another_service_is_no_success() {
    for body in ["<html>", "{}"] {
        let other = Router::new().fallback(body);
        let address = dispatcher::listen(([127, 0, 0, 1], 0).into(), other).await;
        let url = format!("http://:{CANARY}@{}", address.unwrap());
        for line in ["pause main", "hooks", "replay", "tenants delete acme"] {
            let words: Vec<&str> = line.split(' ').chain(["--url", &url]).collect();
            let ran = run(&words).await;
            assert_eq!(ran.status, 1, "{line}");
            has(&ran.stderr, "is not from a dispatcher");
            assert!(!ran.stderr.contains(CANARY));
        }
    }
}

#[tokio::test]
async fn any_stored_time_and_text_is_printed_safely() {
    let workplace = Workplace::new(
        "http = { ip = '127.0.0.1', port = 0 }
         admin.port = 0
         store.url = 'sqlite:hooks.db'
         sources.github.verify.type = 'none'
         sources.github.sinks = ['main']
         sinks.main.kind = 'log'
         [tenants.acme]",
    );
    assert_eq!(
        workplace.send(&support::hooks("acme", 1), &[]).await.status,
        0
    );
    // Older releases accepted both values.
    let corrupt = "UPDATE hooks SET tenant = ?, request = json_set(request, '$.received_at', 1767225600000000)";
    rusqlite::Connection::open(workplace.path("hooks.db"))
        .and_then(|db| db.execute(corrupt, ["e\u{1b}[31m\nFAKE"]))
        .unwrap();

    let service = Service::start(&workplace, &[]).await;
    let listed = Api(&service, support::client()).command("hooks", 0).await;
    has(&listed.stdout, r"e\u{1b}[31m\nFAKE  1767225600000000");
}

on_both_stores!(
    a_failed_command_names_the_cause,
    defaults_come_from_the_folder_and_the_environment,
    a_swap_names_the_sources_that_do_not_follow_it,
    a_replay_of_hooks_waits_for_each_of_their_deliveries,
);
