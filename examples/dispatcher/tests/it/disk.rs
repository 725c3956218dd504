//! A store on a small disk, alone or with a claim-check folder.

use std::fs::File;
use std::io::{self, Read as _};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use crate::support::service::Service;
use crate::support::{Workplace, client, incompressible, server_with, sqs_sink};
use crate::wait::{eventually, until};

const DISK_BYTES: usize = 32 << 20;
const BODY_BYTES: usize = 300_000;

/// Only the service sees the file system at `disk`.
async fn start_on_disk(workplace: &Workplace, bytes: usize) -> Service {
    std::fs::create_dir(workplace.path("disk")).unwrap();
    let mount = format!(r#"mount -t tmpfs -o size={bytes} tmpfs disk && exec "$@""#);
    let unshare = [
        "unshare",
        "--map-root-user",
        "--mount",
        "sh",
        "-c",
        &mount,
        "sh",
    ];
    Service::start(workplace, &unshare).await
}

#[tokio::test]
#[ignore = "needs unshare, with user namespaces"]
async fn a_filling_disk_is_one_problem_that_precedes_deletions_and_ends_with_its_cause() {
    const BYTES: usize = 128 << 20;
    const RESERVE: u64 = BYTES as u64 / 20;
    let workplace = Workplace::new(
        "http = { ip = '127.0.0.1', port = 0, max_body_bytes = 30_000_000 }
         admin.port = 0
         store.url = 'sqlite:disk/hooks.db'
         sources.github.sinks = ['main']
         sinks.main.kind = 'log'
         tenants = { acme = {}, globex = {} }",
    );
    let service = start_on_disk(&workplace, BYTES).await;
    let disk = format!("/proc/{}/cwd/disk", service.child.id().unwrap());
    let mut filler = File::create(format!("{disk}/filler")).unwrap();
    let mut leave = |bytes: u64| {
        let free = rustix::fs::statvfs(&disk).unwrap();
        let excess = free.f_bavail * free.f_frsize - bytes;
        io::copy(&mut io::repeat(0).take(excess), &mut filler).unwrap();
    };
    let client = client();
    let get = async |path: &str| -> Value {
        let response = client.get(format!("{}{path}", service.admin)).send().await;
        response.unwrap().text().await.unwrap().parse().unwrap()
    };
    let post = async |tenant: &str| {
        let url = service.url.replace("github", &format!("{tenant}/github"));
        client.post(url).send().await.unwrap().status()
    };
    let expect = async |expected: Value| {
        eventually(async || {
            let status = get("/v1/status").await;
            let problems = status["problems"].as_array().unwrap().iter();
            let found = Value::from_iter(problems.map(|it| json!([it["level"], it["kind"]])));
            (found == expected).then_some(()).ok_or(status)
        })
        .await;
    };
    assert_eq!(post("acme").await, 201);
    expect(json!([])).await;

    leave(RESERVE * 5 / 2);
    expect(json!([["warning", "retention"]])).await;
    assert!(get("/v1/hooks").await["entries"][0].is_object());

    // The store works, but rejects a hook that does not fit. That warning outlasts an outage's.
    let large = client
        .post(&service.url)
        .body(incompressible(3 * RESERVE as usize));
    assert_eq!(large.send().await.unwrap().status(), 503);
    sleep(Duration::from_secs(12)).await;
    expect(json!([["warning", "rejections"], ["warning", "retention"]])).await;

    leave(RESERVE / 2);
    expect(json!([["critical", "store_unavailable"]])).await;
    for tenant in ["acme", "globex"].repeat(5) {
        assert_eq!(post(tenant).await, 503);
    }
    expect(json!([["critical", "store_unavailable"]])).await;

    filler.set_len(0).unwrap();
    expect(json!([["info", "rejections"], ["info", "retention"]])).await;
    assert_eq!(get("/v1/status").await["problems"][0]["count"], 11);
}

#[tokio::test]
#[ignore = "needs unshare, with user namespaces"]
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
    let service = start_on_disk(&workplace, DISK_BYTES).await;
    // Incremental vacuum must be on before hooks can fill the disk. This is its flag in the header.
    let database = format!("/proc/{}/cwd/disk/hooks.db", service.child.id().unwrap());
    assert_eq!(std::fs::read(database).unwrap()[64..68], [0, 0, 0, 1]);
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
    until("every hook is delivered", async || {
        delivered() == accepted + 1
    })
    .await;

    // The bodies alone now get more than the half that is left beside their hooks.
    let mut total = accepted;
    eventually(async || {
        total += usize::from(post(&of_acme, body.clone()).await);
        (total * BODY_BYTES > DISK_BYTES * 11 / 20)
            .then_some(())
            .ok_or(format!("the disk took only {total} bodies"))
    })
    .await;
    until("they are delivered", async || delivered() == total + 1).await;
}
