//! Mistakes with a running service, which must name their remedy.

use reqwest::Method;
use serde_json::{Value, json};

use super::fixture::{ACME, Host, with};
use crate::support::service::Service;
use crate::support::stores::on_both_stores;
use crate::support::{Ran, Workplace, has};

async fn an_edit_is_reported_until_it_is_reloaded() {
    let mut host = Host::start("").await;
    host.edit_file("[admin]", "[tenants.acme]\n[admin]");
    host.service
        .says("dispatcher.toml has changed, but is not reloaded")
        .await;
    let level = async |host: &Host| {
        let status = host.get("/v1/status").await;
        let mut problems = status["problems"].as_array().unwrap().iter();
        let problem = problems.find(|it| it["kind"] == "reload_required");
        problem.map(|it| it["level"].clone())
    };
    assert_eq!(level(&host).await, Some(json!("info")));
    host.reload("configuration reloaded").await;
    assert_eq!(level(&host).await, None);
}

async fn a_hook_at_the_admin_listener_is_told_the_right_port() {
    let host = Host::start("").await;
    let error = host
        .call(Method::POST, "/webhooks/shop", Value::Null, 404)
        .await;
    let port = &host.get("/v1/config").await["http"]["port"];
    has(error["message"].as_str().unwrap(), &format!("port {port} "));
}

async fn a_new_tenant_that_differs_only_in_case_gets_a_warning() {
    let host = Host::start("[tenants.BigCo]").await;
    host.put_sinks(ACME, json!(["main"])).await;
    for (name, other) in [
        ("Acme", Some("acme")),
        ("bigco", Some("BigCo")),
        ("ACM", None),
        ("acme", None),
    ] {
        let path = format!("/v1/tenants/{name}/sinks");
        let change = host.put_sinks(&path, json!(["main"])).await;
        match other {
            Some(other) => has(
                &change["warnings"].to_string(),
                &format!("and `{other}` are two"),
            ),
            None => assert_eq!(change["warnings"], json!([]), "{name}"),
        }
    }
}

async fn the_external_id_of_another_tenant_gets_a_warning() {
    let host = Host::start("").await;
    let is_warned = async |tenant: &str, external_id: &str| {
        let role =
            json!({"role_arn": "arn:aws:iam::123456789012:role/a", "external_id": external_id});
        let sink = with(host.sink("out", "old"), "assume_role", role);
        let path = format!("/v1/tenants/{tenant}/sinks");
        let change = host.put_sinks(&path, json!([sink])).await.to_string();
        assert!(!change.contains("id-of"), "{change}");
        change.contains("`acme` has the same assume_role.external_id")
    };

    assert!(!is_warned("acme", "id-of-{tenant_id}").await);
    assert!(!is_warned("globex", "id-of-{tenant_id}").await);
    assert!(!is_warned("acme", "id-of-acme").await);
    assert!(is_warned("globex", "id-of-acme").await);

    assert!(!is_warned("acme", "id-of-another").await);
    assert!(!is_warned("globex", "id-of-acme").await);
}

async fn a_name_that_matches_nothing_is_quoted_with_a_suggestion() {
    let host = Host::start("").await;
    host.put_sinks(ACME, json!([host.sink("out", "old")])).await;
    host.create_source(json!({"name": "billing", "sinks": ["main"]}))
        .await;

    for (request, message) in [
        ("POST sinks/acme/pause", "`acme`; that is a tenant"),
        ("GET sinks/MAIN", "`MAIN`; did you mean `main`?"),
        ("POST tenants/acmee/pause", "`acmee`; did you mean `acme`?"),
        ("POST tenants/main/resume", "`main`; that is a sink"),
        ("DELETE tenants/x", "`x`; `dispatcher tenants list`"),
        ("GET tenants/acme/sources/biling", "mean `acme.billing`?"),
        ("GET hooks/x", "`x`; finished hooks are deleted"),
        ("GET replays/x", "`x`; `dispatcher replays`"),
        ("GET quarantine/x", "`x`; `dispatcher quarantine list`"),
    ] {
        let (method, path) = request.split_once(' ').unwrap();
        let (method, path) = (method.parse().unwrap(), format!("/v1/{path}"));
        let error = host.call(method, &path, Value::Null, 404).await;
        has(&error["message"].to_string(), message);
    }
}

#[tokio::test]
async fn a_dot_in_a_name_is_explained() {
    for table in [
        "[tenants.acme.com]",
        "[sources.acme.com]\nsinks = ['main']",
        "[sinks.acme.com]\nkind = 'log'",
    ] {
        let file = format!("[sinks.main]\nkind = 'log'\n[sources.shop]\nsinks = ['main']\n{table}");
        let workplace = Workplace::new(&file);
        let ran = workplace.check().await;
        has(&ran.stderr, "write `acme-com`");
    }
}

#[tokio::test]
async fn a_second_store_in_another_folder_is_an_error() {
    let config = "http = { ip = '127.0.0.1', port = 0 }\nadmin.port = 0\nsinks = {}\nsources = {}";
    let workplace = Workplace::new(config);
    let _first = Service::start(&workplace, &[]).await;
    let (file, other) = (workplace.path("dispatcher.toml"), workplace.path("other"));
    std::fs::create_dir(&other).unwrap();
    for (line, folder, is_rejected) in [
        ("serve", &other, true),
        ("send", &other, true),
        ("check", &other, true),
        ("backup copy.db", &other, true),
        ("send", &workplace.path(""), false),
        ("check", &workplace.path(""), false),
    ] {
        let words = line.split(' ').chain(["--config", file.to_str().unwrap()]);
        let mut command = workplace.command(&Vec::from_iter(words));
        let ran = Ran::from(command.current_dir(folder).output().await.unwrap());

        let error = "store.url: a relative path starts at the working directory";
        assert_eq!(ran.stderr.contains(error), is_rejected, "{}", ran.stderr);
        assert_eq!(ran.status != 0, is_rejected, "{line}: {}", ran.stderr);
    }
    assert!(!other.join("dispatcher.db").exists());
}

on_both_stores!(
    the_external_id_of_another_tenant_gets_a_warning,
    a_name_that_matches_nothing_is_quoted_with_a_suggestion,
    an_edit_is_reported_until_it_is_reloaded,
    a_hook_at_the_admin_listener_is_told_the_right_port,
    a_new_tenant_that_differs_only_in_case_gets_a_warning,
);
