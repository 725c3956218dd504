//! `listen`, from a signed hook to its resend.

use std::process::Stdio;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWriteExt as _, BufReader, Lines};
use tokio::time::timeout;

use crate::support::{CANARY, Ran, Workplace, command, has, signal};
use crate::wait::HANG_TIMEOUT;

/// Returns the next line that contains `text`.
async fn line_with(lines: &mut Lines<BufReader<impl AsyncRead + Unpin>>, text: &str) -> String {
    let found = async {
        loop {
            let line = lines.next_line().await.unwrap().expect(text);
            if line.contains(text) {
                return line;
            }
        }
    };
    timeout(HANG_TIMEOUT, found).await.expect(text)
}

#[tokio::test]
async fn a_stripe_hook_reaches_a_local_handler_and_is_resent_after_a_fix() {
    let signatures = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&signatures);
    let handler = async move |headers: HeaderMap| {
        let mut seen = seen.lock().unwrap();
        seen.push(headers["stripe-signature"].clone());
        match seen.len() {
            1 => (StatusCode::INTERNAL_SERVER_ERROR, "KeyError:\n 'customer'"),
            _ => (StatusCode::OK, ""),
        }
    };
    let router = Router::new().route("/stripe", post(handler));
    let handler = dispatcher::listen(([127, 0, 0, 1], 0).into(), router).await;
    let to = format!("{}/stripe", handler.unwrap());

    let temporary = tempfile::tempdir().unwrap();
    let mut listen = command(&["listen", "--provider", "stripe", "--to", &to])
        .args(["--port", "0", "--admin-port", "0"])
        .env("DISPATCHER_SECRET", CANARY)
        .env("TMPDIR", temporary.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut events = BufReader::new(listen.stdout.take().unwrap()).lines();
    let mut notes = BufReader::new(listen.stderr.take().unwrap()).lines();
    let suggestion = line_with(&mut notes, "dispatcher trigger").await;
    line_with(&mut notes, "`stripe-signature`, which expires after 5m").await;
    let trigger = async |secret: &str| {
        let words: Vec<_> = suggestion.split_whitespace().skip(2).collect();
        let output = command(&words).env("DISPATCHER_SECRET", secret).output();
        Ran::from(output.await.unwrap())
    };

    let ran = trigger(CANARY).await;
    assert_eq!(ran.status, 3, "{}", ran.stderr);
    has(&ran.stdout, "KeyError: 'customer'");
    has(&line_with(&mut events, "received").await, "payment_intent");
    has(
        &line_with(&mut events, "failed").await,
        "KeyError: 'customer'",
    );

    let keyboard = listen.stdin.as_mut().unwrap();
    keyboard.write_all(b"\n").await.unwrap();
    line_with(&mut events, "delivered").await;
    let signatures = signatures.lock().unwrap().clone();
    assert_eq!(signatures, [&signatures[0], &signatures[0]]);

    assert_eq!(trigger("another").await.status, 1);
    has(&line_with(&mut events, "rejected").await, "401 no_match");

    // Under `nohup`, the program inherits that SIGHUP is ignored.
    let hangup = tokio::process::Command::new("sh")
        .args(["-c", "kill -HUP $$"])
        .status();
    let is_ignored = hangup.await.unwrap().success();
    signal(&listen, if is_ignored { "-TERM" } else { "-HUP" });
    assert_eq!(listen.wait().await.unwrap().code(), Some(0));
    assert_eq!(temporary.path().read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn the_printed_configuration_is_valid_and_holds_no_secret() {
    let key = "47a808bbcd794e9373d76dc422835e4007ab4b7e094777bc9e3893060715cb8c";
    for (flags, expected) in [
        ("--to 3000", r#"url = "http://localhost:3000""#),
        ("--to 4000", "port = 0"),
        ("--to :3000/${a} --provider Meta", "3000/$${a}"),
        ("--to [::1]:3000 --provider discord", "public_key ="),
        ("--to 3000 --provider adyen", r#"tenant = "default""#),
        (
            "--to 3000 --provider twilio --public-url https://a.example",
            "public_url",
        ),
    ] {
        let line = format!("listen --print-config {flags}");
        let variables = [("DISPATCHER_SECRET", key), ("DISPATCHER_VERIFY_TOKEN", key)];
        let words: Vec<_> = line.split(' ').collect();
        let printed = Ran::from(command(&words).envs(variables).output().await.unwrap());
        has(&printed.stdout, expected);
        assert!(!printed.stdout.contains(key));

        let workplace = Workplace::new(&printed.stdout);
        let check = workplace.command(&["check"]).envs(variables).output();
        let check = Ran::from(check.await.unwrap());
        assert_eq!(check.status, 0, "{flags}: {}", check.stderr);
    }
}

#[tokio::test]
async fn a_mistake_is_named_by_its_flag_or_variable() {
    for (secret, flags, message) in [
        ("", "--to 1 --provider stripe", "set DISPATCHER_SECRET"),
        ("s", "--to 1 --provider strpie", "did you mean `stripe`"),
        ("s", "--to 1 --provider meta", "set DISPATCHER_VERIFY_TOKEN"),
        ("s", "--to 1 --provider twilio", "set --public-url"),
        (
            "s",
            "--to 1 --provider adyen",
            "DISPATCHER_SECRET: expected a key in hex",
        ),
        ("s", "--to localhost:0", "--port: must differ"),
        ("s", "--to /hooks", "--to: expected a URL"),
    ] {
        let line = format!("listen --port 0 --admin-port 0 {flags}");
        let mut listen = command(&line.split(' ').collect::<Vec<_>>());
        let ran = Ran::from(
            listen
                .env("DISPATCHER_SECRET", secret)
                .output()
                .await
                .unwrap(),
        );
        assert_eq!(ran.status, 1, "{flags}");
        has(&ran.stderr, message);
    }
}
