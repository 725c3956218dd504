//! `trigger`, and the commands around a test hook: `resend` and `source`.

use futures_util::{StreamExt as _, stream};
use serde_json::Value;

use super::shop::Shop;
use super::{Api, run};
use crate::support::service::Service;
use crate::support::stores::{on_both_stores, store_url};
use crate::support::{self, CANARY, Ran, Workplace, has};
use crate::test_size::sized;

const PROVIDERS: &str = include_str!("../../../src/ingest/providers/providers.toml");
const SAMPLES: &str = include_str!("../../../src/ingest/providers/samples.toml");
const VECTORS: &str = include_str!("../../../src/ingest/tests/vectors.toml");

/// Schemes that no provider has.
const CUSTOM: [(&str, &str); 6] = [
    ("unverified", "type = 'none'"),
    ("bearer", "type = 'token', secret = ['new', 'old']"),
    (
        "overridden",
        "type = 'stripe', secret = 'a$$b', hash = 'sha512', timestamp_key = 'at'",
    ),
    (
        "versions",
        "type = 'hmac', secret = 's', signature_header = 'x-sig', parse = 'space_versions', \
         version = 'v2', signed = '{method} {header:x-id} {query:a} {body}', inflate = true",
    ),
    (
        "nested",
        "type = 'hmac', secret = 's', signature_json = '/auth/0/mac', timestamp_json = 'auth[0].at', \
         timestamp_format = 'rfc3339', signed = '{ts}{json:once}', nonce_json = 'once'",
    ),
    (
        "in_query",
        "type = 'token', secret = 'a+b &c', location = 'query', param = 'key'",
    ),
];

fn config(sources: &str) -> String {
    format!(
        "http = {{ ip = '127.0.0.1', port = 0, public_url = 'https://hooks.example.com' }}
         admin.port = 0
         store.url = '{}'
         sinks.main.kind = 'log'
         {sources}",
        store_url()
    )
}

/// Runs a command in the workplace, with `DISPATCHER_URL`, and `DISPATCHER_SECRET` unless it is empty.
async fn run_in(workplace: &Workplace, service: &Service, secret: &str, line: &str) -> Ran {
    let mut command = workplace.command(&line.split(' ').collect::<Vec<_>>());
    command.env("DISPATCHER_URL", &service.admin);
    command.env("DISPATCHER_SECRET", secret);
    command.output().await.unwrap().into()
}

fn delivered_hook(ran: &Ran, name: &str) -> Value {
    assert_eq!(ran.status, 0, "{name}: {}{}", ran.stdout, ran.stderr);
    let hook = ran.json_lines().remove(0)["hook"].take();
    assert_eq!(hook["deliveries"][0]["state"], "delivered", "{name}");
    hook
}

async fn every_provider_with_a_shared_secret_accepts_its_test_hook() {
    let [providers, samples, vectors]: [toml::Table; 3] =
        [PROVIDERS, SAMPLES, VECTORS].map(|text| text.parse().unwrap());
    has(samples["stripe"]["body"].as_str().unwrap(), "api_version");
    let sources = providers.keys().map(|name| {
        let keys = &vectors[name]["keys"];
        format!(
            "sources.{name} = {{ provider = '{name}', tenant = 'default', sinks = ['main'], {}\n",
            &keys.to_string()[1..]
        )
    });
    let workplace = Workplace::new(&config(&sources.collect::<String>()));
    let service = Service::start(&workplace, &[]).await;

    let check = async |(name, row): (&String, &toml::Value)| {
        let line = format!("trigger {name} --json");
        let from_file = run_in(&workplace, &service, "", &line);
        let Some(secret) = vectors[name]["keys"].get("secret") else {
            let ran = from_file.await;
            assert_eq!(ran.status, 1, "{name}");
            has(&ran.stderr, "signs with its private key");
            return;
        };
        assert!(samples.contains_key(name), "{name} has no sample");
        let sample = delivered_hook(&from_file.await, name);
        assert_eq!(sample["verification"], "ok", "{name}");
        for (column, field) in [("dedupe", "dedupe_key"), ("event_type", "event_type")] {
            assert_eq!(
                sample[field].is_string(),
                row.get(column).is_some(),
                "{name}"
            );
        }

        // The running service describes the source, and the second hook is no duplicate.
        let event_type = row.get("event_type").map(|_| "chosen");
        let flag = event_type.map_or("", |_| " --event-type chosen");
        let ran = run_in(
            &workplace,
            &service,
            secret.as_str().unwrap(),
            &(line.clone() + flag),
        )
        .await;
        let second = delivered_hook(&ran, name);
        assert_ne!(second["id"], sample["id"], "{name}");
        assert_eq!(second["event_type"].as_str(), event_type, "{name}");
        let is_warned = ran.stderr.contains("no sample of this type");
        assert_eq!(is_warned, event_type.is_some(), "{name}");
    };
    stream::iter(providers.iter().step_by(sized(4, 1)))
        .for_each_concurrent(4, &check)
        .await;

    let line = "trigger stripe --event-type invoice.paid --json";
    let ran = run_in(&workplace, &service, "", line).await;
    assert!(!ran.stderr.contains("no sample"), "{}", ran.stderr);
    let id = delivered_hook(&ran, "invoice")["id"].take();
    let path = format!("/v1/hooks/{}/body", id.as_str().unwrap());
    let event = Api(&service, support::client()).get(&path).await;
    assert_eq!(event["data"]["object"]["amount_paid"], 2000);
}

async fn a_sources_own_scheme_and_a_users_body_are_signed() {
    let sources = CUSTOM.map(|(name, verify)| {
        format!(
            "sources.{name} = {{ verify = {{ {verify} }}, event_type.header = 'x-kind', \
             dedupe.json = 'meta.id', tenant = 'default', sinks = ['main'] }}\n"
        )
    });
    let workplace = Workplace::new(&config(&sources.concat()));
    let service = Service::start(&workplace, &[]).await;
    let body = "{ \"z\": 1.0, \"a\": \"é\" }\n";
    workplace.write("body.json", body);

    for (name, _) in CUSTOM {
        let line = format!("trigger {name} --json");
        let sample = delivered_hook(&run_in(&workplace, &service, "", &line).await, name);
        assert!(sample["dedupe_key"].is_string(), "{name}");

        let line = format!("{line} --body body.json -H X-Kind:mine");
        let ran = run_in(&workplace, &service, "", &line).await;
        assert!(!ran.stdout.contains("key="), "{}", ran.stdout);
        let own = delivered_hook(&ran, name);
        assert_eq!(own["event_type"], "mine", "{name}");
        // Only a signature inside the body changes it.
        assert_eq!(own["size"] == body.len(), name != "nested", "{name}");
    }
}

async fn trigger_and_resend_exit_by_the_result_of_their_attempt() {
    let shop = Shop::start("").await;
    shop.workplace
        .write("paid.json", r#"{"id":"evt_1","type":"paid"}"#);
    shop.workplace
        .write("dead.json", r#"{"id":"evt_2","type":"dead"}"#);
    shop.workplace
        .write("late.json", r#"{"id":"evt_3","type":"blocked"}"#);
    shop.workplace.write("text", "not JSON");
    for (secret, line, status, message) in [
        ("", "trigger shop --body paid.json", 0, "main  delivered"),
        ("", "trigger shop --body paid.json", 3, "is a duplicate"),
        ("", "resend evt_1", 0, "delivered  1"),
        (
            "",
            "trigger shop --body paid.json --tenant acme",
            0,
            "/acme/shop",
        ),
        ("", "resend evt_1", 1, "several hooks have the key"),
        ("", "trigger shop --body dead.json", 3, "cannot use {"),
        ("", "resend evt_2", 3, "HTTP 422"),
        ("", "resend evt_2 --sink rejecting", 3, "rejecting  dead"),
        (
            "",
            "trigger shop --event-type blocked",
            3,
            "will be retried",
        ),
        (
            "",
            "trigger shop --body late.json --tenant b",
            3,
            "failing waiting 1",
        ),
        ("", "resend evt_3", 3, "failing waiting 2"),
        ("", "trigger shop", 3, "no sink selected"),
        (
            "",
            "trigger shop --event-type a --body text",
            1,
            "cannot set the field `type`",
        ),
        ("", "trigger shpo", 1, "did you mean `shop`"),
        (
            "",
            "trigger github --event-type push",
            1,
            "has no event type",
        ),
        ("", "trigger github --tenant nobody", 1, "unknown source"),
        (
            CANARY,
            "trigger github",
            1,
            "the secret in DISPATCHER_SECRET",
        ),
        (CANARY, "trigger held -c dispatcher.toml", 3, "quarantined"),
        ("", "tenants pause default", 0, "true"),
        ("", "resend evt_2", 0, "delivery is paused"),
        ("", "pause main", 0, "paused"),
        (
            "",
            "trigger shop --tenant acme --event-type paid",
            0,
            "delivery is paused",
        ),
        ("", "resend evt_2 --no-wait", 0, "rejecting"),
    ] {
        let ran = run_in(&shop.workplace, &shop.service, secret, line).await;
        // Tables pad their cells.
        let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        let output = words(&(ran.stdout + &ran.stderr));
        assert_eq!(ran.status, status, "{line}: {output}");
        has(&output, &words(message));
        assert!(!output.contains(CANARY), "{output}");
    }
    let ran = run(&["trigger", "github", "--url", &shop.service.admin]).await;
    has(&ran.stderr, "set DISPATCHER_SECRET");
}

async fn a_source_is_created_tested_and_deleted() {
    let workplace = Workplace::new(&config("[sources]"));
    let service = Service::start(&workplace, &[]).await;
    let create = "source create acme billing --provider stripe --sink main";
    for (secret, line, status, message) in [
        ("", create, 1, "set DISPATCHER_SECRET"),
        (CANARY, &format!("{create} --dry-run"), 0, "check of main"),
        (CANARY, &format!("{create} --sink mian"), 1, "mian"),
        (CANARY, create, 0, "POST /webhooks/acme"),
        (CANARY, create, 1, "source_exists"),
        ("", "source show acme billing", 0, r#""provider": "stripe""#),
        (
            "",
            "trigger billing --tenant acme",
            1,
            "set DISPATCHER_SECRET",
        ),
        (CANARY, "trigger billing --tenant acme", 0, "delivered"),
        (CANARY, "trigger acme.billing", 0, "delivered"),
        (
            "",
            "source delete acme billing --dry-run",
            0,
            "nothing was changed",
        ),
        ("", "source delete acme billing --dead-letter", 0, "deleted"),
        ("", "source show acme billing", 1, "source_not_found"),
    ] {
        let ran = run_in(&workplace, &service, secret, line).await;
        let output = ran.stdout + &ran.stderr;
        assert_eq!(ran.status, status, "{line}: {output}");
        has(&output, message);
        assert!(!output.contains(CANARY), "{output}");
    }
    // The hooks of a deleted source can still be selected by its name.
    let api = Api(&service, support::client());
    api.command("hooks --source acme.billing", 0).await;
}

on_both_stores!(
    every_provider_with_a_shared_secret_accepts_its_test_hook,
    a_sources_own_scheme_and_a_users_body_are_signed,
    trigger_and_resend_exit_by_the_result_of_their_attempt,
    a_source_is_created_tested_and_deleted,
);
