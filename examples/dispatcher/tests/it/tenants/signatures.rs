//! A tenant never gets a signature that is valid at another tenant's URL.

use dispatch_api::message::Message;
use reqwest::Method;
use serde_json::{Value, json};
use sink_testkit::sqs::SqsServer;

use super::fixture::Host;
use crate::support::service::signed;
use crate::support::stores::{on_both_stores, on_postgres};
use crate::support::{Workplace, postgres, server_with, sqs_sink};
use crate::wait::until;

const SIGNATURE: &str = "x-hub-signature-256";
const EVENT: &str = "x-github-event";
const PROXY: &str = "cf-access-client-secret";

const HUB: &str = "[sources.hub]
    provider = 'github'
    secret = 'github-demo'
    on_verify_failure = 'quarantine'
    sinks = ['main']
";

fn sources() -> String {
    let source = |name: &str, more: &str| format!("{}{more}\n", HUB.replace(".hub", name));
    [
        source(".own", "tenant = 'acme'"),
        source(".pattern", "forward_headers = ['x-*']"),
        source(".listed", "forward_headers = ['*', 'X-Hub-Signature-256']"),
        source(".proxy", "forward_headers = ['*', 'cf-access-*']"),
        "[sources.unverified]\nverify.type = 'none'\nsinks = ['main']\n".to_owned(),
        format!("[tenants.acme]\n{HUB}"),
    ]
    .concat()
}

/// Each source and tenant, with the headers that reach the sink.
const FORWARDED: [(&str, &str, &[&str]); 7] = [
    ("hub", "acme", &[EVENT]),
    ("hub", "default", &[EVENT, SIGNATURE]),
    ("own", "acme", &[EVENT, SIGNATURE]),
    ("pattern", "acme", &[EVENT]),
    ("listed", "acme", &[EVENT, SIGNATURE]),
    ("proxy", "acme", &[PROXY, EVENT]),
    ("unverified", "acme", &[EVENT, SIGNATURE]),
];

fn headers() -> Value {
    json!({PROXY: "of the proxy", EVENT: "push", SIGNATURE: signed(1).1})
}

/// Those of [`headers`] that `contains` finds.
fn among(contains: impl Fn(&str) -> bool) -> Vec<&'static str> {
    Vec::from_iter(
        [PROXY, EVENT, SIGNATURE]
            .into_iter()
            .filter(|name| contains(name)),
    )
}

/// Waits for the message with this index in the queue `main`, and returns its headers.
async fn forwarded(sqs: &SqsServer, index: usize) -> Vec<&'static str> {
    let messages = || sqs.messages("main").unwrap();
    until("the next message", async || messages().len() > index).await;
    let body = messages().swap_remove(index).body;
    let message = Message::decode(body.as_bytes()).unwrap();
    among(|name| message.headers.iter().any(|(it, _)| it == name))
}

/// Returns the receipt.
async fn post(host: &Host, source: &str, tenant: &str) -> Value {
    let url = &host.service.url;
    let mut request = host
        .client
        .post(url.replace("github", &format!("{tenant}/{source}")));
    for (name, value) in headers().as_object().unwrap() {
        request = request.header(name, value.as_str().unwrap());
    }
    let response = request.body(signed(1).0).send().await.unwrap();
    serde_json::from_str(&response.text().await.unwrap()).unwrap()
}

async fn a_signature_is_stored_but_withheld_from_the_tenants_of_a_shared_source() {
    let mut host = Host::start(&sources()).await;
    let mut paths = Vec::new();
    for (index, (source, tenant, expected)) in FORWARDED.into_iter().enumerate() {
        let receipt = post(&host, source, tenant).await;
        assert_eq!(
            forwarded(&host.sqs, index).await,
            expected,
            "{tenant}/{source}"
        );

        let path = format!("/v1/hooks/{}", receipt["id"].as_str().unwrap());
        let stored = host.get(&path).await["headers"].to_string();
        let expected = among(|name| name != PROXY || source == "proxy");
        assert_eq!(among(|name| stored.contains(name)), expected, "{source}");
        paths.push(path);
    }

    let token = "the-token-of-a-customer";
    let scopes = "['hooks:read', 'tenant:acme', 'tenant:default']";
    let auth = format!("[admin]\nauth.tokens = [{{ token = '{token}', scopes = {scopes} }}]");
    host.edit_file("[admin]", &auth);
    host.reload("configuration reloaded").await;
    let shows_signature = async |host: &Host, path: &str| {
        let request = host.client.get(format!("{}{path}", host.service.admin));
        let response = request.bearer_auth(token).send().await.unwrap();
        let text = response.error_for_status().unwrap().text().await.unwrap();
        assert!(!text.contains(PROXY), "{text}");
        text.contains(&signed(1).1)
    };
    for (path, (source, tenant, _)) in paths.iter().zip(FORWARDED) {
        let is_shown = tenant == "default" || ["own", "unverified"].contains(&source);
        assert_eq!(shows_signature(&host, path).await, is_shown, "{source}");
    }
    let search = paths[0].replace("hooks/", "hooks?tenant=acme&search=");
    for path in [
        "/v1/hooks?tenant=acme",
        "/v1/hooks?tenant=acme&text=event",
        &search,
    ] {
        assert!(!shows_signature(&host, path).await, "{path}");
    }

    host.edit_file(HUB, "");
    host.reload("configuration reloaded").await;
    assert!(!shows_signature(&host, &paths[0]).await);
}

async fn a_release_a_resend_and_a_replay_withhold_it_too() {
    let mistyped = HUB.replace("github-demo", "mistyped");
    let mut host = Host::start(&format!("[tenants.acme]\n{mistyped}")).await;
    assert_eq!(post(&host, "hub", "acme").await["status"], "quarantined");
    host.edit_file(&mistyped, HUB);
    host.reload("configuration reloaded").await;

    host.operate("quarantine release").await;
    assert_eq!(forwarded(&host.sqs, 0).await, [EVENT]);

    let id = host.get("/v1/hooks").await["entries"][0]["id"].clone();
    let path = format!("/v1/hooks/{}", id.as_str().unwrap());
    let is_delivered =
        async |host: &Host| host.get(&path).await["deliveries"][0]["state"] == "delivered";
    until("the first delivery", async || is_delivered(&host).await).await;
    host.post(&format!("{path}/resend")).await;
    assert_eq!(forwarded(&host.sqs, 1).await, [EVENT]);
    until("the second delivery", async || is_delivered(&host).await).await;

    host.edit_file("[sources.hub]", "[sources.renamed]");
    host.reload("configuration reloaded").await;
    let replay = json!({"to": "main", "id": id});
    host.call(Method::POST, "/v1/replays", replay, 202).await;
    assert_eq!(forwarded(&host.sqs, 2).await, [EVENT]);
}

async fn an_enqueued_hook_follows_the_same_rules() {
    let host = Host::start(&sources()).await;
    let db = postgres::connect(&host.store).await;
    for (index, (source, tenant, expected)) in FORWARDED.into_iter().enumerate() {
        let sql = format!(
            "SELECT dispatch.enqueue('{source}', '{tenant}', 'body'::text, headers => '{}')",
            headers()
        );
        db.batch_execute(&sql).await.unwrap();
        assert_eq!(
            forwarded(&host.sqs, index).await,
            expected,
            "{tenant}/{source}"
        );
    }
}

#[tokio::test]
async fn send_follows_the_same_rules_without_the_secret() {
    let sqs = server_with(&["main"]).await;
    let sink = sqs_sink(&sqs.queue_url("main"));
    let sources = sources().replace("github-demo", "${UNSET}");
    let workplace = Workplace::new(&format!("[sinks.main]\n{sink}{sources}"));
    for (index, (source, tenant, expected)) in FORWARDED.into_iter().enumerate() {
        let hook =
            json!({"source_id": source, "tenant_id": tenant, "headers": headers(), "body": "1"});
        let ran = workplace.send(&format!("{hook}\n"), &[]).await;
        assert_eq!(ran.status, 0, "{}", ran.stderr);
        assert_eq!(forwarded(&sqs, index).await, expected, "{tenant}/{source}");
    }
}

#[tokio::test]
async fn an_ordering_key_does_not_reveal_it() {
    let sqs = server_with(&["main.fifo"]).await;
    let sink = sqs_sink(&sqs.queue_url("main.fifo"));
    let key = format!("ordering_key.header = '{SIGNATURE}'");
    let workplace = Workplace::new(&format!("[sinks.main]\n{sink}{key}\n[tenants.acme]\n{HUB}"));
    for (index, (tenant, is_revealed)) in
        [("acme", false), ("default", true)].into_iter().enumerate()
    {
        let hook =
            json!({"source_id": "hub", "tenant_id": tenant, "headers": headers(), "body": "1"});
        assert_eq!(workplace.send(&format!("{hook}\n"), &[]).await.status, 0);
        let message = sqs.messages("main.fifo").unwrap().swap_remove(index);
        let group = message.group_id.unwrap();
        assert_eq!(group.contains(&signed(1).1), is_revealed, "{group}");
    }
}

on_both_stores!(
    a_signature_is_stored_but_withheld_from_the_tenants_of_a_shared_source,
    a_release_a_resend_and_a_replay_withhold_it_too,
);
on_postgres!(an_enqueued_hook_follows_the_same_rules);
