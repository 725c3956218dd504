//! A store on a small disk, alone or with a claim-check folder.

use std::fs::File;
use std::io::{self, Read as _};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use crate::support::service::Service;
use crate::support::{Workplace, client, has, incompressible, server_with, sqs_sink};
use crate::wait::{eventually, until};

const DISK_BYTES: usize = 32 << 20;
const BODY_BYTES: usize = 300_000;

/// Only the service sees the file system at `disk`. It starts with the files of the folder `seed`.
async fn start_on_disk(workplace: &Workplace, bytes: usize) -> Service {
    std::fs::create_dir(workplace.path("disk")).unwrap();
    std::fs::create_dir_all(workplace.path("seed")).unwrap();
    let mount = format!(
        r#"mount -t tmpfs -o size={bytes} tmpfs disk && cp -R --sparse=never seed/. disk && exec "$@""#
    );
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
         sources.github.verify.type = 'none'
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
            match found == expected {
                true => Ok(status),
                false => Err(status),
            }
        })
        .await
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
    let status = expect(json!([["info", "rejections"], ["info", "retention"]])).await;
    let problems = &status["problems"];
    assert_eq!(problems[0]["count"], 11);
    has(&problems[1].to_string(), "Delivered hooks were deleted");
    has(&problems[1].to_string(), "The store was short of space");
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

fn with_claim_folder(queue_url: &str) -> Workplace {
    let workplace = Workplace::new("");
    let disk = workplace.path("disk");
    let config = format!(
        r#"
http = {{ ip = "127.0.0.1", port = 0, prefix = "/in" }}
admin.port = 0
store.url = "sqlite:disk/hooks.db"
claim_check = {{ url = "file://{}/claims", port = 0, auth.mode = "none" }}
dispatch.retry = {{ base_ms = 10, max_ms = 200 }}
sources.github = {{ verify.type = "none", sinks = ["main"] }}
[tenants.acme]
[sinks.main]
{}"#,
        disk.display(),
        sqs_sink(queue_url),
    );
    workplace.write("dispatcher.toml", &config);
    workplace
}

async fn fill_and_deliver(body: String, copies: usize) {
    let server = server_with(&["hooks"]).await;
    let workplace = with_claim_folder(&server.queue_url("hooks"));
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

#[tokio::test]
#[ignore = "needs unshare, with user namespaces"]
async fn a_large_store_returns_its_free_space_after_the_remedy_that_the_status_names() {
    const FILLER_MIB: u64 = 40;
    let server = server_with(&["hooks"]).await;
    let workplace = with_claim_folder(&server.queue_url("hooks"));

    // The store predates the folder. It has 33 MiB of data, and 45 MiB that only it can use.
    std::fs::create_dir(workplace.path("seed")).unwrap();
    let sql = "PRAGMA synchronous = OFF;
               CREATE TABLE kept AS SELECT zeroblob(33 << 20) AS body;
               CREATE TABLE expired AS SELECT zeroblob(45 << 20) AS body;
               DROP TABLE expired";
    let db = rusqlite::Connection::open(workplace.path("seed/hooks.db"));
    db.unwrap().execute_batch(sql).unwrap();
    let filler = File::create(workplace.path("seed/filler")).unwrap();
    filler.set_len(FILLER_MIB << 20).unwrap();

    let service = start_on_disk(&workplace, 128 << 20).await;
    let disk = format!("/proc/{}/cwd/disk", service.child.id().unwrap());
    let (client, body) = (client(), incompressible(BODY_BYTES));
    let post = async |body: &str| {
        let response = client.post(&service.url).body(body.to_owned()).send().await;
        response.unwrap().status()
    };
    assert_eq!(post("small").await, 201);
    assert_eq!(post(&body).await, 503);

    let missing_mib: u64 = eventually(async || {
        let response = client
            .get(format!("{}/v1/status", service.admin))
            .send()
            .await;
        let status = response.unwrap().text().await.unwrap();
        let remedy = status.split_once("Free or add ");
        let size = remedy.and_then(|(_, rest)| rest.split_once(" MiB")?.0.parse().ok());
        size.ok_or(status)
    })
    .await;
    let mut filler = File::options()
        .append(true)
        .open(format!("{disk}/filler"))
        .unwrap();
    filler.set_len((FILLER_MIB - missing_mib) << 20).unwrap();
    until("the store has returned its free space", async || {
        let free = rustix::fs::statvfs(&disk).unwrap();
        free.f_bavail * free.f_frsize > (missing_mib + 45) << 20
    })
    .await;

    // The space was needed only once: the flag of incremental vacuum is now set.
    let database = std::fs::read(format!("{disk}/hooks.db")).unwrap();
    assert_eq!(database[64..68], [0, 0, 0, 1]);
    io::copy(&mut io::repeat(0).take(missing_mib << 20), &mut filler).unwrap();
    until("a large hook is accepted", async || {
        post(&body).await == 201
    })
    .await;
    until("both are delivered", async || {
        server.messages("hooks").unwrap().len() == 2
    })
    .await;
}
