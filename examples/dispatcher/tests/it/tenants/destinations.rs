//! Sink options that would expose a tenant's hooks or the host's network: placeholders as secrets,
//! capitals in host names, and private addresses.

use dispatch_api::consume::{BuiltSource, SourceRegistry};
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{ErrorClass, Outgoing, Sender};
use reqwest::Method;
use serde_json::{Value, json};

use super::fixture::{ACME, Host, with};
use crate::support::stores::on_both_stores;
use crate::support::{Workplace, has, server_with, sqs_sink, stored_bodies};
use crate::wait::until;

const PLACEHOLDER: &str = "contains a placeholder such as `${NAME}`";
const CAPITALS: &str = "puts the tenant id into a host name";
const PRIVATE: &str = "is a private address: use a public one, or add its host and port to \
                       managed_sinks.allow_endpoints";
const HOST_TEMPLATE: &str = "http://{tenant_id}.hooks.invalid/000000000000/new";

/// Requires that each request which could give the tenant these sinks fails with this error.
async fn assert_rejected(host: &Host, tenant: &str, sinks: &Value, error: &str) {
    let source = json!({"name": "other", "verify": {"type": "none"}, "sinks": sinks});
    for query in ["", "?dry_run=true"] {
        for (method, path, body) in [
            (Method::PUT, "sinks", json!({ "sinks": sinks })),
            (Method::POST, "sources", source.clone()),
        ] {
            let path = format!("/v1/tenants/{tenant}/{path}{query}");
            has(
                &host.call(method, &path, body, 400).await.to_string(),
                error,
            );
        }
    }
}

/// Replaces text in the stored sinks of the tenants, to obtain sinks that no request can create.
async fn edit_store(host: &mut Host, from: &str, to: &str) {
    host.stop().await;
    let sql = format!("UPDATE tenants SET spec = replace(spec, '{from}', '{to}')");
    host.execute(&sql).await;
    host.resume().await;
}

/// The advice about the stored definitions that a request could not create.
async fn hazards(host: &Host) -> String {
    let status = host.get("/v1/status").await;
    let problems = status["problems"].as_array().unwrap().iter();
    let found = problems.filter(|it| it["kind"] == "unsafe_definition");
    found.map(Value::to_string).collect()
}

/// Tables with `secret` in one option each, and the paths of those options.
fn tables_with(secret: &str) -> Vec<(Value, &'static str)> {
    let http = json!({"kind": "http", "url": "http://hooks.invalid"});
    let sqs = json!({
        "kind": "sqs", "queue_url": "arn:aws:sqs:us-east-1:123456789012:hooks",
        "access_key_id": "test", "secret_access_key": "test",
    });
    let nats = json!({"kind": "nats", "servers": ["127.0.0.1:1"], "subject": "hooks"});
    let bearer = json!({"authorization": format!("Bearer {secret}")});
    let proxy = format!("http://user:{secret}@proxy.invalid");
    let template = format!("http://hooks.invalid/{{tenant_id}}?key={secret}");

    let mut tables = vec![
        (with(http.clone(), "secret", secret), "secret"),
        (with(http.clone(), "secret", [secret]), "secret"),
        (
            with(http.clone(), "headers", bearer),
            "headers.authorization",
        ),
        (with(http.clone(), "proxy", proxy), "proxy"),
        (with(http, "url", template), "url"),
        (with(sqs.clone(), "access_key_id", secret), "access_key_id"),
        (with(sqs, "secret_access_key", secret), "secret_access_key"),
    ];
    tables.extend(cfg!(feature = "nats").then(|| (with(nats, "token", secret), "token")));
    tables
}

fn registry() -> Registry {
    Registry::with([
        &sink_http::PLUGIN,
        &sink_sqs::PLUGIN,
        #[cfg(feature = "nats")]
        &sink_nats::PLUGIN,
    ])
    .unwrap()
}

#[test]
fn the_library_rejects_a_placeholder_as_a_secret() {
    let services = HostServices::new().with_environment(|name| (name == "KEY").then(|| "k".into()));
    let (sinks, sources) = (registry(), SourceRegistry::linked().unwrap());
    for (secret, is_valid) in [("${KEY}", false), ("$KEY", true)] {
        let source = json!({
            "kind": "sqs", "queue": "hooks", "region": "us-east-1",
            "access_key_id": "test", "secret_access_key": secret,
        });
        let built = BuiltSource::from_table(&source, &sources, &services);
        let mut errors = vec![(built.err(), "secret_access_key")];
        for (table, path) in tables_with(secret) {
            let built = NamedSink::from_table("main", &table, &sinks, &services);
            errors.push((built.err(), path));
        }

        for (error, path) in errors {
            let error = error.map(|it| it.to_string()).unwrap_or_default();
            assert_eq!(error.is_empty(), is_valid, "{path}: {error}");
            assert!(is_valid || error.starts_with(&format!("{path}: {PLACEHOLDER}")));
            assert!(!error.contains('\n') && !error.contains("KEY"), "{error}");
        }
    }
}

#[tokio::test]
async fn a_secret_of_the_file_may_expand_to_the_text_of_a_placeholder() {
    let workplace = Workplace::new(
        "sources = {}\n[sinks.main]\nkind = 'http'\nurl = 'http://hooks.invalid'\n\
         secret = ['$${ESCAPED}', '${file:secret}']",
    );
    workplace.write("secret", "${READ}");
    let ran = workplace.check().await;
    assert_eq!(ran.status, 0, "{}", ran.stderr);
}

async fn a_placeholder_as_a_secret_is_rejected_unless_it_is_stored() {
    let mut host = Host::start("").await;
    for (table, path) in tables_with("${KEY}") {
        let error = format!("{path}: {PLACEHOLDER}");
        assert_rejected(&host, "acme", &json!([table]), &error).await;
    }

    let sinks = json!([with(host.sink("out", "new"), "session_token", "$KEY")]);
    host.put_sinks(ACME, sinks.clone()).await;
    assert_eq!(hazards(&host).await, "");
    edit_store(&mut host, "$KEY", "${KEY}").await;
    host.send("acme/shop", "stored").await;
    host.expect("new", &["stored"]).await;
    has(&hazards(&host).await, "tenant acme");

    // The running sink must not stand in for the validation of an equal one.
    let same = json!([with(host.sink("out", "new"), "session_token", "${KEY}")]);
    assert_rejected(&host, "acme", &same, PLACEHOLDER).await;
    host.put_sinks(ACME, sinks).await;
    assert_eq!(hazards(&host).await, "");
}

#[tokio::test]
async fn a_sender_rejects_capitals_in_a_host_name_but_not_in_a_path() {
    let server = server_with(&["Acme"]).await;
    let send = async |url: &str| {
        let table: toml::Table = sqs_sink(url).parse().unwrap();
        let sink = NamedSink::from_table("main", &table, &registry(), &HostServices::new());
        let routes = RouteTable::new().with_source("shop", sink, Default::default());
        let sender = Sender::for_routes(TenantRoutes::new(routes), "shop");
        sender.send(Outgoing::text("hook").tenant("Acme")).await
    };

    let error = send(HOST_TEMPLATE).await.unwrap_err();
    assert_eq!(error.class(), ErrorClass::Config);
    has(&error.to_string(), CAPITALS);
    send(&server.queue_url("{tenant_id}")).await.unwrap();
    assert_eq!(stored_bodies(&server, "Acme"), ["hook"]);
}

#[tokio::test]
async fn check_reports_each_tenant_whose_capitals_would_reach_a_host_name() {
    let not_acme = "{ name = 'host', filter = { not = { tenant = 'Acme' } } }";
    for (source, tenants, is_valid) in [
        ("sinks = ['host']", "Acme = {}", false),
        ("sinks = ['host'], tenant = 'Acme'", "", false),
        ("sinks = ['path']", "Acme.sinks = ['host']", false),
        ("sinks = ['host']", "acme = {}", true),
        ("sinks = ['path']", "Acme = {}", true),
        ("sinks = ['host']", "Acme.sinks = ['path']", true),
        ("sinks = ['host'], tenant = 'globex'", "Acme = {}", true),
        (&format!("sinks = [{not_acme}]"), "Acme = {}", true),
    ] {
        let workplace = Workplace::new(&format!(
            "sinks.host = {{ kind = 'http', url = 'http://{{tenant_id}}.hooks.invalid' }}
             sinks.path = {{ kind = 'http', url = 'http://hooks.invalid/{{tenant_id}}' }}
             sources.shop = {{ verify.type = 'none', {source} }}
             tenants = {{ {tenants} }}"
        ));
        let ran = workplace.check().await;
        assert_eq!(
            ran.status == 0,
            is_valid,
            "{source}; {tenants}: {}",
            ran.stderr
        );
        let error = format!("sinks.host.url: for the tenant `Acme`, {CAPITALS}");
        assert_eq!(ran.stderr.contains(&error), !is_valid, "{}", ran.stderr);
    }
}

async fn capitals_in_a_host_name_are_rejected_by_the_api_or_dead_lettered() {
    let mut host = Host::start(&format!(
        "[sinks.each]\n{}[sources.any]\nverify.type = 'none'\ntrust_url_tenant = true\n\
         sinks = ['each']\n[dispatch]\nretry.max_attempts = 1",
        sqs_sink(HOST_TEMPLATE)
    ))
    .await;
    let own = with(host.sink("out", "new"), "queue_url", HOST_TEMPLATE);
    for sinks in [json!([own]), json!(["each"])] {
        assert_rejected(&host, "Acme", &sinks, CAPITALS).await;
        host.put_sinks(ACME, sinks).await;
    }
    let shared = json!({"sinks": null});
    let rejection = host.call(Method::PUT, "/v1/tenants/Acme/sinks", shared, 400);
    has(&rejection.await.to_string(), CAPITALS);
    host.put_sinks(ACME, Value::Null).await;

    let in_path = json!([host.sink("out", "{tenant_id}")]);
    host.put_sinks("/v1/tenants/Globex/sinks", in_path).await;
    let url = host.sqs.queue_url("{tenant_id}");
    edit_store(&mut host, &url, HOST_TEMPLATE).await;
    has(&hazards(&host).await, "tenant Globex");

    host.send("Acme/any", "trusted").await;
    host.send("Globex/any", "stored").await;
    host.wait_for("/v1/dlq", "total", json!(2)).await;
    for letter in host.get("/v1/dlq").await["entries"].as_array().unwrap() {
        has(&letter["reason"].to_string(), CAPITALS);
    }

    for tenant in ["Acme", "Globex"] {
        let path = format!("/v1/tenants/{tenant}/sinks");
        host.put_sinks(&path, json!([host.sink("out", "new")]))
            .await;
    }
    host.call(Method::POST, "/v1/replays", json!({"kind": "dlq"}), 202)
        .await;
    host.expect("new", &["stored", "trusted"]).await;
}

async fn a_private_server_needs_the_files_consent_unless_it_is_stored() {
    let mut host = Host::start("").await;
    let private = server_with(&["hooks", "renamed"]).await;
    let template = host.sink("out", "new");
    let at = |queue| {
        json!([with(
            template.clone(),
            "queue_url",
            private.queue_url(queue)
        )])
    };
    let error = format!("queue_url: {PRIVATE}");
    assert_rejected(&host, "acme", &at("hooks"), &error).await;
    assert!(private.requests().is_empty());

    let consent = format!(
        "[managed_sinks]\nallow_endpoints = ['{}']\n[store]",
        private.endpoint()
    );
    host.edit_file("[store]", &consent);
    host.reload("configuration reloaded").await;
    host.put_sinks(ACME, at("hooks")).await;
    host.edit_file(&consent, "[store]");
    host.restart().await;

    host.send("acme/shop", "stored").await;
    until("a delivery", async || {
        stored_bodies(&private, "hooks") == ["stored"]
    })
    .await;
    host.put_sinks(ACME, at("renamed")).await;
    assert_rejected(&host, "globex", &at("hooks"), &error).await;

    // The file's own sink names this server.
    host.put_sinks(ACME, json!([template])).await;
    assert_rejected(&host, "acme", &at("hooks"), &error).await;
}

on_both_stores!(
    a_placeholder_as_a_secret_is_rejected_unless_it_is_stored,
    capitals_in_a_host_name_are_rejected_by_the_api_or_dead_lettered,
    a_private_server_needs_the_files_consent_unless_it_is_stored,
);
