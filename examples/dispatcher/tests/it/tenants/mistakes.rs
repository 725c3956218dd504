//! Mistakes with a running service, which must name their remedy.

use reqwest::Method;
use serde_json::{Value, json};

use super::fixture::{ACME, Host};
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

#[tokio::test]
async fn a_second_store_in_another_folder_gets_a_warning() {
    let config = "http = { ip = '127.0.0.1', port = 0 }\nadmin.port = 0\nsinks = {}\nsources = {}";
    let workplace = Workplace::new(config);
    let _first = Service::start(&workplace, &[]).await;
    // The first store is locked, and the second one cannot be opened, so both runs end.
    std::fs::create_dir_all(workplace.path("other/dispatcher.db")).unwrap();
    let file = workplace.path("dispatcher.toml");
    for (folder, is_warned) in [("", false), ("other", true)] {
        let mut serve = workplace.command(&["serve", "--config", file.to_str().unwrap()]);
        let ran = Ran::from(
            serve
                .current_dir(workplace.path(folder))
                .output()
                .await
                .unwrap(),
        );
        let warning = "store.url: a relative path starts at the working directory";
        assert_eq!(ran.stderr.contains(warning), is_warned, "{}", ran.stderr);
    }
}

on_both_stores!(
    an_edit_is_reported_until_it_is_reloaded,
    a_hook_at_the_admin_listener_is_told_the_right_port,
    a_new_tenant_that_differs_only_in_case_gets_a_warning,
);
