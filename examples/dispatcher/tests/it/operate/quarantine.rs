//! Recovering from a wrong secret.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use reqwest::Method;
use serde_json::json;

use super::{Api, serve_with};
use crate::support::service::{post, signed};
use crate::support::stores::on_both_stores;
use crate::support::{self, has, server_with};
use crate::test_size::sized;

async fn one_command_delivers_exactly_the_genuine_hooks_after_the_secret_is_corrected() {
    let server = server_with(&["hooks"]).await;
    let (workplace, service) = serve_with(&server, |config| {
        config
            .replace("github-demo", "mistyped")
            .replace("dedupe =", "on_verify_failure = 'quarantine'\ndedupe =")
    })
    .await;
    let api = Api(&service, support::client());

    // Both sizes need several steps of a release. The full one also needs two pages of the list.
    let hooks = sized(120, 1_000);
    let forged = hooks / 10;

    // Each forgery claims the event id of a genuine hook that follows it.
    let send = async |event: usize, body: String| {
        let request = api
            .1
            .post(&service.url)
            .header("x-github-delivery", event)
            .header("x-hub-signature-256", signed(event).1)
            .body(body);
        assert_eq!(request.send().await.unwrap().status(), 202);
    };
    stream::iter(0..hooks)
        .for_each_concurrent(16, async |event| {
            if event % 10 == 0 {
                send(event, "forged\u{1b}[31m".to_owned()).await;
            }
            send(event, signed(event).0).await;
        })
        .await;
    api.until("/v1/sinks", "/quarantined", json!(hooks + forged))
        .await;
    let listed = api.command("quarantine list --limit 2000", 0).await;
    assert_eq!(listed.stdout.matches("no_match").count(), hooks + forged);

    has(
        &api.command("quarantine release", 3).await.stderr,
        "nothing was released",
    );
    assert!(server.messages("hooks").unwrap().is_empty());

    // The extra tenant shows when the reload has finished.
    let corrected = workplace
        .read("dispatcher.toml")
        .replace("mistyped", "github-demo");
    workplace.write("dispatcher.toml", &(corrected + "[tenants.reloaded]\n"));
    support::signal(&service.child, "-HUP");
    api.until("/v1/tenants", "/entries/0/tenant", json!("reloaded"))
        .await;

    let released = api.command("quarantine release --json", 0).await;
    let replay = &released.json_lines()[0];
    assert_eq!([&replay["moved"], &replay["skipped"]], [hooks, forged]);
    let path = format!("/v1/replays/{}", replay["id"].as_str().unwrap());
    api.until(&path, "/delivered", json!(hooks)).await;
    let delivered = support::stored_bodies(&server, "hooks");
    assert_eq!(delivered.len(), hooks);
    let genuine: BTreeSet<String> = (0..hooks).map(|event| signed(event).0).collect();
    assert_eq!(BTreeSet::from_iter(delivered), genuine);

    let remaining = api.get("/v1/quarantine").await;
    let id = remaining["entries"][0]["id"].as_str().unwrap();
    for (command, status, output) in [
        (&*format!("show {id}"), 0, "no_match"),
        (&format!("show {id} --body"), 0, r"forged\u{1b}[31m"),
        ("discard", 2, ""),
        ("discard --until 1h --json", 1, r#""deleted":0"#),
        (&format!("discard {id} --json"), 0, r#""deleted":1}"#),
        (
            "discard --all --json",
            0,
            &format!(r#""deleted":{}"#, forged - 1),
        ),
    ] {
        let ran = api.command(&format!("quarantine {command}"), status).await;
        has(&ran.stdout, output);
    }
}

async fn a_release_finishes_although_no_sink_selects_the_hook() {
    let server = server_with(&["hooks"]).await;
    let (_workplace, service) = serve_with(&server, |config| config).await;
    let api = Api(&service, support::client());
    let mut source = json!({
        "name": "shop",
        "verify": {"type": "github", "secret": "mistyped"},
        "on_verify_failure": "quarantine",
        "sinks": [{"kind": "log", "filter": {"json.event": "other"}}],
    });
    api.post("/v1/tenants/acme/sources", source.clone()).await;
    let url = service.url.replace("github", "acme.shop");
    assert_eq!(post(&api.1, &url, 0).await, Some(202));

    source["verify"]["secret"] = json!("github-demo");
    api.ask(Method::PUT, "/v1/tenants/acme/sources/shop", source)
        .await;
    api.command("quarantine release", 0).await;
    api.until("/v1/hooks", "/entries/0/filtered", json!(true))
        .await;
}

async fn a_body_that_holds_the_senders_secret_is_not_shown() {
    let server = server_with(&["hooks"]).await;
    let source = "[sources.graph]
        provider = 'microsoft_graph'
        tenant = 'default'
        secret = 'mistyped'
        on_verify_failure = 'quarantine'
        sinks = ['main']";
    let (_workplace, service) = serve_with(&server, |config| config + source).await;
    let api = Api(&service, support::client());
    let body = json!({"value": [{"clientState": support::CANARY}]});
    let request = api.1.post(service.url.replace("github", "graph"));
    request.body(body.to_string()).send().await.unwrap();

    let page = api.get("/v1/quarantine").await;
    let id = page["entries"][0]["id"].as_str().unwrap();
    let response = api.get(&format!("/v1/quarantine/{id}/body")).await;
    assert_eq!(response["error"], "body_holds_credentials");
}

on_both_stores!(
    a_release_finishes_although_no_sink_selects_the_hook,
    a_body_that_holds_the_senders_secret_is_not_shown,
);

on_both_stores!(
    flavor = "multi_thread";
    one_command_delivers_exactly_the_genuine_hooks_after_the_secret_is_corrected,
);
