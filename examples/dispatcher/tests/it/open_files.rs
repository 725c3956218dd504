//! `serve` while it has no file to spare.

use serde_json::Value;
use tokio::net::TcpStream;

use crate::machine::free_port;
use crate::support::service::{Service, config, post};
use crate::support::{self, Workplace, server_with, sqs_sink};
use crate::wait::until;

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
