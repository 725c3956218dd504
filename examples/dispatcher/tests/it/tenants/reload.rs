//! SIGHUP.

use std::process::Stdio;

use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::timeout;

use super::fixture::{ACME, Host, with};
use crate::support::stores::on_both_stores;
use crate::wait::{HANG_TIMEOUT, until};

async fn a_reload_reads_secret_files_again() {
    let mut host =
        Host::start("[claim_check]\nurl = \"file://{dir}claims\"\nport = 0\nauth.mode = 'token'")
            .await;
    host.edit_file(
        "[admin]",
        "[admin]\nauth.tokens = [{ token = \"${file:token}\" }]",
    );
    host.edit_file(
        "verify.type = \"none\"",
        "verify = { type = \"token\", secret = \"${file:token}\" }",
    );
    let tokens = ["the-first-long-token", "the-second-long-token"];
    for current in tokens {
        host.workplace.write("token", &format!("{current}\n"));
        host.reload("configuration reloaded").await;
        let (client, service) = (&host.client, &host.service);
        for token in tokens {
            for request in [
                client.post(service.url.replace("github", "shop")),
                client.get(format!("{}/v1/sinks", service.admin)),
                client.get(format!(
                    "{}/v1/claims/a/b",
                    service.claims.as_ref().unwrap()
                )),
            ] {
                let response = request.bearer_auth(token).send().await.unwrap();
                assert_eq!(response.status() == 401, token != current, "{response:?}");
            }
        }
    }
}

async fn a_reload_reports_warnings_and_what_needs_a_restart() {
    let mut host = Host::start("").await;
    host.edit_file(
        "[admin]",
        "[dispatch]\nmax_inflight = 7\n[tenants.\"a.b\"]\n[admin]",
    );
    host.reload("warning: dispatcher.toml: tenants.a.b").await;
    host.service
        .says("the changes to [dispatch] require a restart")
        .await;
}

async fn a_change_of_the_claim_check_url_is_reported() {
    let mut host =
        Host::start("[claim_check]\nurl = \"file://{dir}before\"\nport = 0\nauth.mode = 'none'")
            .await;
    let by_claim = with(host.sink("out", "new"), "inline_max_bytes", 1);
    host.put_sinks(ACME, json!([by_claim])).await;
    host.send("acme/shop", "a large body").await;
    until("a reference", async || {
        host.sqs.messages("new").unwrap().len() == 1
    })
    .await;

    host.edit_file("/before", "/after");
    host.reload("claim_check.url has changed").await;
    host.stop().await;

    // The warning may precede the banner, which `Service::start` consumes.
    let mut serve = host
        .workplace
        .command(&["serve", "--config", "dispatcher.toml"]);
    let mut child = serve.stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(child.stderr.take().unwrap()).lines();
    let warning = "earlier bodies are missing at claim_check.url";
    let warned = async { while !log.next_line().await.unwrap().unwrap().contains(warning) {} };
    timeout(HANG_TIMEOUT, warned).await.expect(warning);
}

on_both_stores!(
    a_reload_reads_secret_files_again,
    a_reload_reports_warnings_and_what_needs_a_restart,
    a_change_of_the_claim_check_url_is_reported,
);
