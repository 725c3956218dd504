//! A store and a claim-check folder on one small disk.

use std::time::Duration;

use tokio::time::sleep;

use crate::support::service::{Service, until};
use crate::support::{Workplace, client, incompressible, server_with, sqs_sink};

const DISK_BYTES: usize = 32 << 20;
const BODY_BYTES: usize = 300_000;

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn accepted_hooks_are_delivered_and_deleted_ones_make_room_for_bodies() {
    // A compressed body takes next to no space until it is written to the folder.
    tokio::join!(
        fill_and_deliver(incompressible(BODY_BYTES), 2),
        fill_and_deliver("x".repeat(BODY_BYTES), 1),
    );
}

async fn fill_and_deliver(body: String, copies: usize) {
    let server = server_with(&["hooks"]).await;
    let workplace = Workplace::new("");
    let disk = workplace.path("disk");
    std::fs::create_dir(&disk).unwrap();
    let config = format!(
        r#"
http = {{ ip = "127.0.0.1", port = 0, prefix = "/in" }}
admin.port = 0
store.url = "sqlite:disk/hooks.db"
claim_check = {{ url = "file://{}/claims", port = 0 }}
dispatch.retry = {{ base_ms = 10, max_ms = 200 }}
sources.github = {{ verify.type = "none", sinks = ["main"] }}
[tenants.acme]
[sinks.main]
{}"#,
        disk.display(),
        sqs_sink(&server.queue_url("hooks")),
    );
    workplace.write("dispatcher.toml", &config);
    // Only the service sees this mount.
    let mount = format!(r#"mount -t tmpfs -o size={DISK_BYTES} tmpfs disk && exec "$@""#);
    let unshare = [
        "unshare",
        "--map-root-user",
        "--mount",
        "sh",
        "-c",
        &mount,
        "sh",
    ];
    let service = Service::start(&workplace, &unshare).await;
    let client = client();
    let post = async |url: &str, body: String| {
        let response = client.post(url).body(body).send().await.unwrap();
        response.status().is_success()
    };
    let of_acme = service.url.replace("/in/", "/in/acme/");
    // Returns how many large hooks were accepted before the disk stayed full.
    let fill = async || {
        let mut accepted = 0;
        loop {
            let before = accepted;
            while post(&of_acme, body.clone()).await {
                accepted += 1;
            }
            if accepted == before {
                return accepted;
            }
            // The store measures the disk once a second.
            sleep(Duration::from_millis(1_500)).await;
        }
    };
    let tenant = format!("{}/v1/tenants/acme", service.admin);
    let delivered = || server.messages("hooks").unwrap().len();

    assert!(post(&format!("{tenant}/pause"), "{}".into()).await);
    let accepted = fill().await;
    let needed = copies * accepted * BODY_BYTES;
    assert!((DISK_BYTES / 2..DISK_BYTES).contains(&needed), "{accepted}");
    assert!(post(&service.url, "small".into()).await);
    assert!(post(&format!("{tenant}/resume"), "{}".into()).await);
    until("every hook is delivered", || delivered() == accepted + 1).await;

    // The bodies alone now get more than the half that is left beside their hooks.
    let mut total = accepted;
    for _ in 0..300 {
        match post(&of_acme, body.clone()).await {
            true => total += 1,
            false => sleep(Duration::from_millis(200)).await,
        }
        if total * BODY_BYTES > DISK_BYTES * 11 / 20 {
            return until("they are delivered", || delivered() == total + 1).await;
        }
    }
    unreachable!("the disk took only {total} bodies");
}
