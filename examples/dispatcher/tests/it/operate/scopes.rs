//! Every route of the OpenAPI document against every scope, and against tenant-limited tokens.

use reqwest::header::{AUTHORIZATION, HeaderMap};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::Api;
use super::shop::Shop;
use crate::support::service::Service;
use crate::support::stores::on_both_stores;
use crate::support::{self, Ran, client_builder, has, signal};
use crate::wait::HANG_TIMEOUT;

const TENANT_SCOPES: &str = "audit:read claims:read dlq:read hooks:read metrics:read \
    quarantine:read replays:read routes:read sources:read";
const GLOBAL_SCOPES: &str =
    "config:read dlq:write quarantine:write replays:write routes:write sources:write";

/// Each request with the scopes that it requires. A new route fails the test until it is listed.
const ROUTES: &str = "
    GET    /metrics                            metrics:read tenant:*
    GET    /v1/whoami
    GET    /v1/config                          config:read tenant:*
    POST   /v1/explain                         routes:read tenant:*
    GET    /v1/plugins                         routes:read
    GET    /v1/status                          metrics:read
    GET    /v1/series                          metrics:read
    GET    /v1/outages                         metrics:read
    GET    /v1/rejections                      metrics:read
    GET    /v1/nodes                           metrics:read tenant:*
    GET    /v1/lanes                           metrics:read
    GET    /v1/sinks                           metrics:read
    GET    /v1/sinks/{name}                    metrics:read
    POST   /v1/sinks/{name}/pause              routes:write tenant:*
    POST   /v1/sinks/{name}/resume             routes:write tenant:*
    POST   /v1/sinks/{name}/retry              routes:write tenant:*
    POST   /v1/sinks/{name}/probe              routes:write tenant:*
    GET    /v1/blocked-keys                    hooks:read
    GET    /v1/hooks                           hooks:read
    GET    /v1/hooks/{id}                      hooks:read
    GET    /v1/hooks/{id}/body                 hooks:read
    POST   /v1/hooks/{id}/resend               replays:write hooks:read tenant:*
    GET    /v1/dlq                             dlq:read
    GET    /v1/dlq/groups                      dlq:read
    POST   /v1/dlq                             dlq:write tenant:*
    DELETE /v1/dlq                             dlq:write tenant:*
    GET    /v1/quarantine                      quarantine:read
    GET    /v1/quarantine/{id}                 quarantine:read
    GET    /v1/quarantine/{id}/body            quarantine:read
    DELETE /v1/quarantine                      quarantine:write tenant:*
    GET    /v1/replays                         replays:read
    GET    /v1/replays/{id}                    replays:read
    POST   /v1/replays                         replays:write tenant:*
    POST   /v1/replays?kind=quarantine         replays:write quarantine:write tenant:*
    POST   /v1/replays/preview                 replays:write tenant:*
    PATCH  /v1/replays/{id}                    replays:write tenant:*
    GET    /v1/tenants                         routes:read
    GET    /v1/tenants/{tenant}/sinks          routes:read
    PUT    /v1/tenants/{tenant}/sinks          routes:write tenant:*
    POST   /v1/tenants/{tenant}/pause          routes:write tenant:*
    POST   /v1/tenants/{tenant}/resume         routes:write tenant:*
    DELETE /v1/tenants/{tenant}                routes:write sources:write tenant:*
    DELETE /v1/tenants/{tenant}?erase=true     routes:write sources:write dlq:write quarantine:write tenant:*
    GET    /v1/providers                       sources:read
    GET    /v1/sources                         sources:read
    GET    /v1/tenants/{tenant}/sources        sources:read
    POST   /v1/tenants/{tenant}/sources        sources:write tenant:*
    GET    /v1/tenants/{tenant}/sources/{name} sources:read
    PUT    /v1/tenants/{tenant}/sources/{name} sources:write tenant:*
    DELETE /v1/tenants/{tenant}/sources/{name} sources:write tenant:*";

struct Route {
    method: &'static str,
    path: &'static str,
    scopes: Vec<&'static str>,
}

fn routes() -> impl Iterator<Item = Route> {
    ROUTES.trim().lines().map(|line| {
        let mut words = line.split_whitespace();
        Route {
            method: words.next().unwrap(),
            path: words.next().unwrap(),
            scopes: words.collect(),
        }
    })
}

/// The token with these space-separated scopes. Without any, it has all rights.
fn token(scopes: &str) -> String {
    format!("a-token-with-scopes-{}", scopes.replace(' ', "+"))
}

fn tokens(section: &str, all: &[impl AsRef<str>]) -> String {
    let mut config = String::new();
    for scopes in all.iter().map(AsRef::as_ref) {
        config += &format!("[[{section}.auth.tokens]]\ntoken = '{}'\n", token(scopes));
        if !scopes.is_empty() {
            config += &format!("scopes = {:?}\n", Vec::from_iter(scopes.split(' ')));
        }
    }
    config
}

fn api<'a>(shop: &'a Shop, scopes: &str) -> Api<'a> {
    let bearer = format!("Bearer {}", token(scopes)).parse().unwrap();
    let headers = HeaderMap::from_iter([(AUTHORIZATION, bearer)]);
    let client = client_builder().default_headers(headers);
    Api(&shop.service, client.build().unwrap())
}

async fn every_route_requires_exactly_its_scopes() {
    // Each scope alone, and all scopes but each one.
    let all: Vec<&str> = TENANT_SCOPES
        .split(' ')
        .chain(GLOBAL_SCOPES.split(' '))
        .collect();
    let mut grants = vec![String::new()];
    for scope in &all {
        let others: Vec<&str> = all.iter().copied().filter(|other| other != scope).collect();
        grants.extend([(*scope).to_owned(), others.join(" ") + " tenant:*"]);
    }
    let shop = Shop::start(&tokens("admin", &grants)).await;

    let document = api(&shop, "").get("/openapi.json").await;
    for (path, operations) in document["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            let route = routes()
                .find(|route| route.path == path && route.method.eq_ignore_ascii_case(method));
            assert_eq!(
                operation["security"][1]["bearer"],
                json!(route.expect(path).scopes),
                "{method} {path}"
            );
        }
    }
    for grant in &grants {
        let api = api(&shop, grant);
        for Route {
            method,
            path,
            scopes,
        } in routes()
        {
            let (status, body) = api.ask(method.parse().unwrap(), path, Value::Null).await;
            let is_missing =
                |scope: &&str| *scope != "tenant:*" && !grant.is_empty() && !grant.contains(scope);
            let missing = scopes.into_iter().find(is_missing);
            let context = format!("{method} {path} with {grant}: {status} {body}");
            assert_eq!(body["scope"].as_str(), missing, "{context}");
            assert_eq!(status == 403, missing.is_some(), "{context}");
            assert!(status != 401 && status < 500, "{context}");
        }
    }
    let stranger = api(&shop, "unknown");
    for Route { method, path, .. } in routes() {
        assert_eq!(
            stranger
                .ask(method.parse().unwrap(), path, Value::Null)
                .await
                .0,
            401,
            "{path}"
        );
    }
}

/// Gives the tenant a record of every kind. Returns a function that fills their ids into a path.
async fn seed(shop: &Shop, tenant: &str) -> impl Fn(&str) -> String + use<> {
    let api = api(shop, "");
    let source = json!({"name": "own", "verify": {"type": "none"}, "sinks": [{"name": "out", "kind": "log"}]});
    assert_eq!(
        api.post(&format!("/v1/tenants/{tenant}/sources"), source)
            .await
            .0,
        201
    );
    let replay = api
        .replay(json!({"kind": "filtered", "since": "1h", "tenant": tenant}))
        .await;
    let shared = format!("{tenant}/shop");
    let hook = shop.send(&shared, "dead", "4711").await;
    shop.send(&shared, "blocked", "1").await;
    shop.send(&shared, "blocked", "2").await;
    shop.send(&format!("{tenant}/held"), "paid", "3").await;
    let listed = async |list: &str| {
        let path = format!("/v1/{list}?tenant={tenant}");
        api.until(&path, "/entries/0/tenant_id", json!(tenant))
            .await
    };
    for list in ["dlq", "blocked-keys", "rejections"] {
        listed(list).await;
    }
    let held = listed("quarantine").await;
    api.post(&format!("/v1/tenants/{tenant}/pause"), Value::Null)
        .await;

    let id = |record: &Value| record["id"].as_str().unwrap().to_owned();
    let values = [
        ("{tenant}", tenant.to_owned()),
        ("sources/{name}", "sources/own".to_owned()),
        ("sinks/{name}", format!("sinks/{tenant}.own.out")),
        ("series", format!("series?sink={tenant}.own.out")),
        ("hooks/{id}", format!("hooks/{}", id(&hook))),
        (
            "quarantine/{id}",
            format!("quarantine/{}", id(&held["entries"][0])),
        ),
        ("/v1/replays/{id}", replay),
    ];
    move |path: &str| {
        values.iter().fold(path.to_owned(), |path, (name, value)| {
            path.replace(name, value)
        })
    }
}

async fn a_tenant_limited_token_reads_only_its_tenants() {
    let one = format!("{TENANT_SCOPES} tenant:acme");
    let two = format!("{one} tenant:initech");
    let shop = Shop::start(&tokens(
        "admin",
        &["", &one, &two, "dlq:read", "sources:read"],
    ))
    .await;
    let (own, foreign) = (seed(&shop, "acme").await, seed(&shop, "globex").await);
    let (full, limited, several) = (api(&shop, ""), api(&shop, &one), api(&shop, &two));
    for api in [&full, &limited] {
        let (_, hook) = api
            .ask(reqwest::Method::GET, &own("/v1/hooks/{id}"), Value::Null)
            .await;
        assert!(!hook.to_string().contains("secret-of-the-proxy"), "{hook}");
    }

    for Route {
        method,
        path,
        scopes,
    } in routes()
    {
        let ask = async |api: &Api<'_>, path: &str| {
            api.ask(method.parse().unwrap(), path, Value::Null).await
        };
        let (own, foreign) = (own(path), foreign(path));
        let (status, body) = ask(&limited, &own).await;
        if scopes.contains(&"tenant:*") {
            assert_eq!(status, 403, "{method} {own}");
            continue;
        }
        assert_eq!((method, status), ("GET", 200), "{own}: {body}");
        let (status, unlimited) = ask(&full, &foreign).await;
        assert_eq!(status, 200, "{foreign}");
        if unlimited.to_string().contains("globex") {
            has(&body.to_string(), "acme");
        }
        for api in [&limited, &several] {
            for query in [
                "",
                "?tenant=globex",
                "?tenant_id=globex",
                "?limit=1",
                "?search=4711",
                "?text=order",
            ] {
                let query = query.replace('?', if own.contains('?') { "&" } else { "?" });
                let (status, body) = ask(api, &format!("{own}{query}")).await;
                assert!(
                    status == 403 || !body.to_string().contains("globex"),
                    "{own}{query}: {body}"
                );
            }
            if own != foreign {
                assert!(
                    matches!(ask(api, &foreign).await.0, 400 | 403 | 404),
                    "{foreign}"
                );
            }
        }
    }

    // Numbers can reveal other tenants too.
    let foreign_id = foreign("/v1/hooks/{id}").replace("hooks/", "hooks?search=");
    for (path, pointer, expected) in [
        ("/v1/whoami", "/tenants", json!(["acme"])),
        ("/v1/dlq", "/total", json!(1)),
        ("/v1/dlq/groups", "/total", json!(1)),
        ("/v1/dlq?tenant=globex", "/scope", json!("tenant:globex")),
        ("/v1/hooks?text=globex", "/scan/examined", json!(3)),
        (&foreign_id, "/entries", json!([])),
        ("/v1/sources?search=shop", "/entries/0/route", Value::Null),
        ("/v1/series", "/field", json!("sink")),
        ("/v1/sinks/rejecting", "/error", json!("forbidden")),
        ("/v1/sinks", "/accepted", json!([])),
        ("/v1/sinks", "/waiting", json!(2)),
        ("/v1/sinks", "/dead_letters", json!(1)),
        ("/v1/sinks", "/quarantined", json!(1)),
        ("/v1/sinks", "/sinks_total", json!(1)),
    ] {
        assert_eq!(
            limited.get(path).await.pointer(pointer),
            Some(&expected),
            "{path}{pointer}"
        );
    }
    assert_eq!(several.get("/v1/dlq").await["field"], "tenant");
    assert_eq!(several.get("/v1/dlq?tenant=acme").await["total"], 1);

    let request = limited.1.get(format!("{}/v1/sinks", shop.service.admin));
    let mut stream = request
        .header("accept", "text/event-stream")
        .send()
        .await
        .unwrap();
    let mut event = String::new();
    while !event.ends_with("\n\n") {
        event += &String::from_utf8_lossy(&stream.chunk().await.unwrap().unwrap());
    }
    assert!(
        event.contains("acme") && !event.contains("globex"),
        "{event}"
    );

    for (api, has_route) in [(&full, true), (&api(&shop, "sources:read"), false)] {
        let page = api.get("/v1/sources?search=shop").await;
        assert_eq!(page["entries"][0]["route"].is_object(), has_route);
    }

    // The destination's response quotes the body.
    has(&limited.get("/v1/dlq").await.to_string(), "Order of");
    let without_bodies = api(&shop, "dlq:read").get("/v1/dlq").await;
    assert_eq!(without_bodies["entries"][0]["status"], 422);
    assert!(!without_bodies.to_string().contains("Order of"));
}

async fn no_suggestion_or_warning_shows_another_tenant_to_a_limited_token() {
    let scopes = format!("{TENANT_SCOPES} tenant:org1 tenant:org3");
    let sqs = support::server_with(&["hooks"]).await;
    let removed = "[sinks.to-org1]\nkind = 'http'\nallow_private = true\nurl = ";
    let removed = format!("{removed}'{}'\n", sqs.endpoint());
    let tokens = tokens("admin", &["", &scopes]);
    let allowed = format!(
        "[managed_sinks]\nallow_endpoints = ['{}']\n",
        sqs.endpoint()
    );
    let more = format!("{tokens}{allowed}{removed}[sinks.to-org2]\nkind = 'log'");
    let mut shop = Shop::start(&more).await;

    let queue = json!({
        "name": "out", "kind": "sqs", "queue_url": sqs.queue_url("hooks"), "region": "us-east-1",
        "access_key_id": "test", "secret_access_key": "test",
        "assume_role": {"role_arn": "arn:aws:iam::123456789012:role/a", "external_id": "same"},
    });
    for (tenant, name) in [("org2", "sales"), ("org1", "billing")] {
        let source = json!({"name": name, "verify": {"type": "none"}, "sinks": [format!("to-{tenant}"), queue]});
        let path = format!("/v1/tenants/{tenant}/sources");
        let (status, body) = api(&shop, "").post(&path, source).await;
        assert_eq!(status, 201, "{body}");
        let is_warned = body.to_string().contains("`org2` has the same");
        assert_eq!(is_warned, tenant == "org1", "{body}");
    }

    // With `trust_url_tenant`, every tenant exists, and none is suggested.
    let file = shop.workplace.read("dispatcher.toml").replace(&removed, "");
    let file = file.replace("trust_url_tenant = true", "");
    signal(&shop.service.child, "-TERM");
    shop.service.child.wait().await.unwrap();
    shop.workplace.write("dispatcher.toml", &file);
    shop.service = Service::start(&shop.workplace, &[]).await;

    let limited = api(&shop, &scopes);
    for (path, expected) in [
        ("/v1/tenants/org1/sources/billing", "has no sink `to-org1`"),
        ("/v1/tenants", "has no sink `to-org1`"),
        ("/v1/tenants/org1/sources/sales", "source_not_found"),
        ("/v1/tenants/org3/sinks", "`dispatcher tenants list`"),
        ("/v1/sinks/to-org3", "forbidden"),
        ("/v1/series?tenant=org1&sink=to-org3", "sink_not_found"),
    ] {
        let body = limited.get(path).await.to_string();
        has(&body, expected);
        assert!(!body.contains("org2"), "{path}: {body}");
    }
}

async fn the_gateway_requires_the_scope_and_the_tenant() {
    let folder = tempfile::tempdir().unwrap();
    let config = [
        tokens("admin", &["", "metrics:read", "claims:read"]),
        format!(
            "[claim_check]\nport = 0\nurl = 'file://{}'\n",
            folder.path().display()
        ),
        tokens("claim_check", &["claims:read tenant:acme"]),
    ];
    let shop = Shop::start(&config.concat()).await;
    let gateway = shop.service.claims.as_ref().unwrap();
    for (scopes, tenant, error) in [
        ("", "acme", "not_found"),
        ("claims:read", "acme", "not_found"),
        ("claims:read tenant:acme", "acme", "not_found"),
        ("claims:read tenant:acme", "globex", "tenant:globex"),
        ("metrics:read", "acme", "claims:read"),
    ] {
        let url = format!("{gateway}/v1/claims/{tenant}/01KDVDNA3V24H36H2NCSVRG000");
        let response = api(&shop, scopes).1.get(url).send().await.unwrap();
        has(&response.text().await.unwrap(), error);
    }
}

async fn a_reload_revokes_a_scope_and_ends_its_stream() {
    let shop = Shop::start(&tokens("admin", &["metrics:read"])).await;
    let request = api(&shop, "metrics:read")
        .1
        .get(format!("{}/v1/sinks", shop.service.admin));
    let mut stream = request
        .header("accept", "text/event-stream")
        .send()
        .await
        .unwrap();
    assert!(stream.chunk().await.unwrap().unwrap().starts_with(b"data:"));
    shop.reload(r#"["metrics:read"]"#, "['dlq:read']");
    timeout(HANG_TIMEOUT, stream.text()).await.unwrap().unwrap();

    for (line, status, message) in [
        ("status", 1, "lacks the scope metrics:read"),
        ("whoami", 0, "scopes: dlq:read\n"),
        ("dead-letters --sink main", 0, "nothing matches"),
    ] {
        let words: Vec<&str> = line
            .split(' ')
            .chain(["--url", &shop.service.admin])
            .collect();
        let mut command = support::command(&words);
        command.env("DISPATCHER_TOKEN", token("metrics:read"));
        let ran = Ran::from(command.output().await.unwrap());
        assert_eq!(ran.status, status, "{line}: {}", ran.stderr);
        has(&(ran.stdout + &ran.stderr), message);
    }
}

on_both_stores!(
    every_route_requires_exactly_its_scopes,
    a_tenant_limited_token_reads_only_its_tenants,
    no_suggestion_or_warning_shows_another_tenant_to_a_limited_token,
    the_gateway_requires_the_scope_and_the_tenant,
    a_reload_revokes_a_scope_and_ends_its_stream,
);
