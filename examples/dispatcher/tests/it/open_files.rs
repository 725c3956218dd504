//! `serve` while it has no file to spare.

use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::machine::free_port;
use crate::support::service::{Service, config, post};
use crate::support::{self, Workplace, server_with, sqs_sink};
use crate::wait::{HANG_TIMEOUT, until};

const FILE_LIMIT: usize = 96;

async fn get(client: &reqwest::Client, url: &str) -> Value {
    let response = client.get(url).send().await.unwrap();
    serde_json::from_slice(&response.bytes().await.unwrap()).unwrap()
}

#[tokio::test]
async fn a_shortage_of_files_is_reported_until_it_ends_and_dead_letters_nothing() {
    let server = server_with(&["hooks"]).await;
    let config = config(&sqs_sink(&server.queue_url("hooks")), free_port());
    let workplace = Workplace::new(&config.replace("base_ms", "max_attempts = 1\nbase_ms"));
    let limited = format!("ulimit -n {FILE_LIMIT}; exec \"$@\"");
    let mut service = Service::start(&workplace, &["sh", "-c", &limited, "sh"]).await;

    // The client opens its connections while the service can still accept them.
    let client = support::client();
    let ready = service.url.replace("/webhooks/github", "/ready");
    let status = format!("{}/v1/status", service.admin);
    let problem = async || get(&client, &status).await["problems"][0]["kind"].clone();
    assert_eq!(get(&client, &ready).await["files"], "ok");
    let before = support::complete(async || get(&client, &status).await).await;
    assert_eq!(before["level"], "ok");

    let mut held = Vec::new();
    for _ in 0..FILE_LIMIT {
        let admin = service.admin.trim_start_matches("http://");
        held.push(TcpStream::connect(admin).await.unwrap());
    }
    until("the alarm", async || problem().await == "out_of_files").await;
    assert_eq!(get(&client, &ready).await["files"], "failing");
    assert_eq!(post(&client, &service.url, 1).await, Some(201));
    service.says("TooManyOpenFiles").await;

    drop(held);
    let is_healthy = async || get(&client, &status).await["level"] == "ok";
    until("the end of the alarm", is_healthy).await;
    assert_eq!(server.messages("hooks").unwrap().len(), 1);
}

#[tokio::test]
async fn endpoints_that_hang_leave_files_for_the_listener_and_for_another_tenant() {
    const LIMIT: usize = 160;
    const TENANTS: usize = 25;
    // The kernel completes these connections, and nothing responds to them.
    let hanging = tokio::net::TcpSocket::new_v4().unwrap();
    hanging.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let hanging = hanging.listen(1_024).unwrap();
    let url = format!("http://{}", hanging.local_addr().unwrap());
    let server = server_with(&["hooks"]).await;
    let mut config = format!(
        "http = {{ ip = '127.0.0.1', port = 0 }}\nadmin.port = 0\n\
         [sources.github]\nverify.type = 'none'\nsinks = ['main']\n[sinks.main]\n{}",
        sqs_sink(&server.queue_url("hooks"))
    );
    for tenant in 0..TENANTS {
        config += &format!(
            "[sinks.s{tenant}]\nkind = 'http'\nurl = '{url}/{tenant}'\nallow_private = true\n\
             timeout_ms = 300000\n[tenants.t{tenant}]\nsinks = ['s{tenant}']\n"
        );
    }
    let workplace = Workplace::new(&config);
    let limited = format!("ulimit -n {LIMIT}; exec \"$@\"");
    let service = Service::start(&workplace, &["sh", "-c", &limited, "sh"]).await;

    // Eight requests for each tenant would need more files than the process has.
    let client = support::client();
    for event in 0..8 * TENANTS {
        let path = format!("/webhooks/t{}/github", event % TENANTS);
        let url = service.url.replace("/webhooks/github", &path);
        assert_eq!(post(&client, &url, event).await, Some(201));
    }

    let newcomer = support::client();
    let accepted = timeout(HANG_TIMEOUT, post(&newcomer, &service.url, 0)).await;
    assert_eq!(accepted, Ok(Some(201)));
    let has_arrived = async || server.messages("hooks").unwrap().len() == 1;
    until("the other tenant's hook", has_arrived).await;
}
