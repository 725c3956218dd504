//! Every source says how it is verified, or that it has no URL.

use reqwest::Method;
use serde_json::{Value, json};

use super::fixture::{ACME, Host, with};
use crate::support::stores::{on_both_stores, on_postgres};
use crate::support::{Workplace, has, postgres};

const SOURCES: &str = "/v1/tenants/acme/sources";
const OWN: &str = "/v1/tenants/acme/sources/own";
const REQUIRED: &str = "verify: required: set `provider` and `secret`";
const INTERNAL: &str =
    "[sources.app]\nverify.type = 'internal'\ntrust_url_tenant = true\nsinks = ['main']";

#[tokio::test]
async fn a_file_for_the_service_needs_verify_but_send_does_not() {
    #[rustfmt::skip]
    let cases = [
        ("", Some(REQUIRED)),
        ("tenant = 'acme'", Some(REQUIRED)),
        ("verify.type = 'none'", None),
        ("provider = 'github'\nsecret = 's'", None),
        ("verify.type = 'internal'\ntrust_url_tenant = true", None),
        ("verify.type = 'internal'\nprovider = 'meta'", None),
        ("verify.type = 'internal'\nsecret = 's'", Some("secret: does not apply to type `internal`")),
        ("verify = { type = 'internal', secret = 's' }", Some("verify: type `internal` has no other keys")),
    ];
    for (keys, error) in cases {
        let file = format!("sinks.main.kind = 'log'\n[sources.app]\nsinks = ['main']\n{keys}");
        let workplace = Workplace::new(&file);

        let checked = workplace.check().await;
        assert_eq!(checked.status, i32::from(error.is_some()), "{keys}");
        if let Some(error) = error {
            has(&checked.stderr, &format!("sources.app.{error}"));
            let served = workplace.run(&["serve"]).await;
            has(&served.stderr, &format!("sources.app.{error}"));
        }

        let sent = workplace.send("{\"source_id\":\"app\",\"body\":\"1\"}\n", &[]);
        let sent = sent.await;
        assert_eq!(sent.status, 0, "{keys}: {}", sent.stderr);
    }
}

async fn neither_a_reload_nor_a_request_turns_verification_off_by_omission() {
    let mut host = Host::start("").await;
    host.edit_file("[store]", "[sources.open]\nsinks = ['main']\n[store]");
    host.reload("verify: required").await;
    assert_eq!(host.try_send("open", "forged").await, 404);

    host.put_sinks(ACME, json!(["main"])).await;
    host.create_source(json!({"name": "own", "provider": "stripe", "secret": "whsec_1"}))
        .await;
    for (method, path, body) in [
        (Method::POST, SOURCES, json!({"name": "other"})),
        (Method::PUT, OWN, json!({"verify": null})),
        (
            Method::PUT,
            OWN,
            json!({"sinks": [], "keep_unchanged": true}),
        ),
    ] {
        for path in [path, &format!("{path}?dry_run=true")] {
            let error = host.call(method.clone(), path, body.clone(), 400).await;
            has(error["message"].as_str().unwrap(), REQUIRED);
        }
    }
    assert_eq!(host.try_send("acme/own", "forged").await, 401);

    let explicit = json!({"verify": {"type": "none"}, "keep_unchanged": true});
    host.call(Method::PUT, OWN, explicit, 200).await;
    host.send("acme/own", "accepted").await;
}

async fn an_internal_source_has_no_url() {
    let host = Host::start(INTERNAL).await;
    let created = "source create acme own --provider internal --sink main";
    assert_eq!(
        host.operate(created).await.stdout,
        "source acme.own: created\n"
    );
    assert_eq!(host.get(OWN).await["ingest_path"], Value::Null);

    for path in ["app", "acme/app", "acme/own", "acme.own"] {
        assert_eq!(host.try_send(path, "forged").await, 404, "{path}");
    }
    let status = host.get("/v1/status").await.to_string();
    assert!(!status.contains("redeliver"), "{status}");

    let sources = host.get("/v1/sources").await;
    let listed = sources["entries"].as_array().unwrap().iter().map(|it| {
        let has_url = [&it["path"], &it["url"]].map(Value::is_string);
        json!([it["source_id"], it["verification"], has_url])
    });
    assert_eq!(
        Value::from_iter(listed),
        json!([
            ["acme.own", "internal", [false, false]],
            ["app", "internal", [false, false]],
            ["shop", "none", [true, true]],
        ])
    );

    for source in ["app", "acme.own"] {
        let trigger = ["trigger", source, "--url", &host.service.admin];
        let ran = host.workplace.run(&trigger).await;
        has(&ran.stderr, &format!("the source `{source}` has no URL"));
    }

    let hook = "{\"source_id\":\"app\",\"tenant_id\":\"any\",\"body\":\"sent\"}\n";
    let file = host.workplace.read("dispatcher.toml");
    let without_store = file.replace(&format!("[store]\nurl = \"{}\"", host.store), "");
    let sent = Workplace::new(&without_store).send(hook, &[]).await;
    assert_eq!(sent.status, 0, "{}", sent.stderr);
    host.expect("main", &["sent"]).await;
}

async fn an_internal_source_receives_enqueued_hooks() {
    let host = Host::start(INTERNAL).await;
    let db = postgres::connect(&host.store).await;
    let enqueue = "SELECT dispatch.enqueue('app', 'any', 'enqueued'::text)";
    db.batch_execute(enqueue).await.unwrap();
    host.expect("main", &["enqueued"]).await;

    // Consumers tell it from a hook that anyone may have posted.
    host.send("shop", "posted").await;
    host.expect("main", &["enqueued", "posted"]).await;
    let statuses = host
        .sqs
        .messages("main")
        .unwrap()
        .into_iter()
        .map(|stored| {
            let message: Value = serde_json::from_str(&stored.body).unwrap();
            message["verification"]["status"].clone()
        });
    assert_eq!(Value::from_iter(statuses), json!([null, "skipped"]));
}

async fn a_placeholder_is_no_secret() {
    let host = Host::start("").await;
    #[rustfmt::skip]
    let sources = |secret: &str| [
        ("secret", json!({"provider": "github", "secret": secret})),
        ("secret", json!({"provider": "github", "secret": ["new", secret]})),
        ("verify_token", json!({"provider": "meta", "secret": "s", "verify_token": secret})),
        ("verify.secret", json!({"verify": {"type": "token", "secret": secret}})),
        ("verify.alternatives", json!({"provider": "github", "secret": "s", "verify": {"alternatives": [{"secret": secret}]}})),
    ];
    let path = format!("{SOURCES}?dry_run=true");
    for (secret, status) in [("${PATH}", 400), ("pa$$word{1}", 200)] {
        for (key, source) in sources(secret) {
            let source = with(with(source, "name", "own"), "sinks", json!(["main"]));
            let response = host.call(Method::POST, &path, source, status).await;
            if let Some(message) = response["message"].as_str() {
                assert!(message.starts_with(key), "{message}");
                has(message, "contains a placeholder");
            }
        }
    }
}

async fn a_stored_source_that_a_request_could_not_create_loads_and_is_reported() {
    let mut host = Host::start("").await;
    host.create_source(json!({"name": "own", "sinks": ["main"]}))
        .await;
    let problem = async |host: &Host, query: &str| {
        let status = host.get(&format!("/v1/status{query}")).await;
        let mut problems = status["problems"].as_array().unwrap().iter();
        problems
            .find(|it| it["kind"] == "unsafe_definition")
            .cloned()
    };
    assert_eq!(problem(&host, "").await, None);

    let token = json!({"type": "token", "location": "query", "param": "t", "secret": "${PATH}"});
    for (stored, cause, status_of_resubmission) in [
        (json!({"verify": token}), "verify.secret: contains a", 400),
        (json!({}), "verify: is not set", 200),
    ] {
        let stored = with(
            stored,
            "sinks",
            json!([{"type": "configured", "name": "main"}]),
        );
        host.stop().await;
        host.execute(&format!("UPDATE sources SET spec = '{stored}'"))
            .await;
        host.resume().await;

        host.send("acme/own?t=%24%7BPATH%7D", "as before").await;
        let reported = problem(&host, "").await.unwrap();
        assert_eq!(reported["source_id"], "acme.own");
        has(reported["advice"].as_str().unwrap(), cause);
        assert_eq!(problem(&host, "?tenant=default").await, None);

        let shown = with(host.get(OWN).await, "keep_unchanged", true);
        host.call(Method::PUT, OWN, shown, status_of_resubmission)
            .await;
    }
    assert_eq!(problem(&host, "").await, None);
}

on_both_stores!(
    neither_a_reload_nor_a_request_turns_verification_off_by_omission,
    an_internal_source_has_no_url,
    a_placeholder_is_no_secret,
    a_stored_source_that_a_request_could_not_create_loads_and_is_reported,
);
on_postgres!(an_internal_source_receives_enqueued_hooks);
