//! The command line's errors and output.

use axum::Router;
use serde_json::Value;

use super::{Api, serve_with};
use crate::support::service::Service;
use crate::support::stores::on_both_stores;
use crate::support::{self, CANARY, Ran, Workplace, has, run, server_with};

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
        (CANARY, "pause mian", 1, "sink not found"),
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
         sources.github.sinks = ['main']
         sinks.main.kind = 'log'",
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
);
