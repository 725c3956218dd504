//! `serve`, as senders and an operator meet it: killed, full, stopped, and its configuration read
//! again.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::service::{Service, config, post, signed};
use crate::support::{self, Workplace, has, server_with, signal, sqs_sink};
use dispatch_api::message::{Content, Message};
use sink_testkit::sqs::{Answer, ErrorCode, Fault, Operation, SqsServer};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::interval;

use crate::machine::free_port;
use crate::test_size::sized;
use crate::wait::until;

/// How often each event is in the queue.
fn arrived(server: &SqsServer, queue: &str) -> BTreeMap<usize, usize> {
    let mut arrived = BTreeMap::new();
    for message in server.messages(queue).unwrap() {
        let message = Message::decode(message.body.as_bytes()).unwrap();
        let key = message.dedupe_key.as_deref().unwrap();
        let event = key.strip_prefix("delivery-").unwrap().parse().unwrap();
        *arrived.entry(event).or_default() += 1;
    }
    arrived
}

/// `serve` with one queue, `hooks.fifo`.
async fn serving() -> (SqsServer, Workplace, Service) {
    let server = server_with(&["hooks.fifo"]).await;
    let queue = sqs_sink(&server.queue_url("hooks.fifo"));
    let workplace = Workplace::new(&config(&queue, free_port()));
    let service = Service::start(&workplace, &[]).await;
    (server, workplace, service)
}

fn number(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |number| number.parse().unwrap())
}

/// `HOOKS` and `KILLS` override the sizes.
#[tokio::test(flavor = "multi_thread")]
async fn hooks_that_come_in_while_it_is_killed_again_and_again_arrive_once() {
    let hooks = number("HOOKS", sized(300, 20_000));
    let kills = number("KILLS", sized(2, 10));
    let server = server_with(&["hooks.fifo"]).await;
    let dice = Mutex::new(fastrand::Rng::with_seed(7));
    let faults = move || match dice.lock().unwrap().u8(..100) {
        0..3 => Some(0),
        3..6 => Some(1),
        6..9 => Some(2),
        _ => None,
    };
    let faults = Arc::new(faults);
    let throttled = Fault::answer(Answer::error(ErrorCode::RequestThrottled));
    for (kind, fault) in [Fault::reset(), Fault::reset().after_storing(), throttled]
        .into_iter()
        .enumerate()
    {
        let faults = Arc::clone(&faults);
        let fault = fault.when(move |_| faults() == Some(kind)).always();
        server.fault(Operation::SendMessageBatch, fault);
    }
    let queue = sqs_sink(&server.queue_url("hooks.fifo"));
    let workplace = Workplace::new(&config(&queue, free_port()));
    let mut service = Service::start(&workplace, &[]).await;
    let (url, accepted) = (service.url.clone(), Arc::new(AtomicUsize::new(0)));
    let client = support::client();
    let senders: Vec<_> = (0..32)
        .map(|sender| {
            let (url, client, accepted) = (url.clone(), client.clone(), Arc::clone(&accepted));
            tokio::spawn(async move {
                // About 800 a second in all.
                let mut pace = interval(Duration::from_millis(40));
                for event in (sender..hooks).step_by(32) {
                    // As GitHub's users do by hand: what was not answered is sent again.
                    loop {
                        pace.tick().await;
                        if post(&client, &url, event).await == Some(201) {
                            break;
                        }
                    }
                    accepted.fetch_add(1, Ordering::Relaxed);
                }
            })
        })
        .collect();
    for kill in 1..=kills {
        until("hooks are accepted", async || {
            accepted.load(Ordering::Relaxed) > kill * hooks / (kills + 1)
        })
        .await;
        service.child.kill().await.unwrap();
        service = Service::start(&workplace, &[]).await;
        // Recent and old duplicates, on a new connection. One that is missed arrives twice.
        let (client, sent) = (support::client(), accepted.load(Ordering::Relaxed));
        for event in (0..sent).rev().step_by(sent.div_ceil(30)) {
            assert_eq!(post(&client, &url, event).await, Some(201));
        }
    }
    for sender in senders {
        sender.await.unwrap();
    }
    let is_there = async || server.messages("hooks.fifo").unwrap().len() >= hooks;
    until("every hook arrives", is_there).await;
    let once = (0..hooks).map(|event| (event, 1)).collect();
    assert!(
        arrived(&server, "hooks.fifo") == once,
        "each event is there once"
    );
}

#[tokio::test]
async fn a_hook_that_a_failing_disk_did_not_take_is_refused_and_what_was_accepted_arrives() {
    // Files of this process end at 1,000 blocks of 512 bytes.
    let full = "trap '' XFSZ; ulimit -f 1000; exec \"$@\"";
    assert_accepted_hooks_survive(&["sh", "-c", full, "sh"]).await;
}

#[tokio::test]
#[ignore = "needs strace"]
async fn a_hook_whose_sync_fails_is_rejected_and_accepted_hooks_arrive() {
    let version = std::process::Command::new("strace").arg("-V").output();
    version.expect("strace is not on the PATH: install it");
    let strace = "strace -D -f -qq -o /dev/null -e trace=fsync,fdatasync \
                  -e inject=fsync,fdatasync:error=EIO:when=20+";
    assert_accepted_hooks_survive(&Vec::from_iter(strace.split(' '))).await;
}

/// Posts hooks to a service whose disk fails because of the wrapper `under`, and restarts it without.
async fn assert_accepted_hooks_survive(under: &[&str]) {
    let server = server_with(&["hooks.fifo"]).await;
    let queue = sqs_sink(&server.queue_url("hooks.fifo"));
    let workplace = Workplace::new(&config(&queue, free_port()));
    let service = Service::start(&workplace, under).await;
    let client = support::client();
    let mut answers = Vec::new();
    while answers.iter().filter(|status| **status != 201).count() < 20 {
        assert!(answers.len() < 10_000, "nothing fails");
        answers.push(post(&client, &service.url, answers.len()).await.unwrap());
    }
    // Between failures it may find that it can write again.
    let accepted = (0..answers.len()).filter(|event| answers[*event] == 201);
    let accepted: Vec<usize> = accepted.chain([1_000_000]).collect();
    assert!(accepted.len() > 1);
    assert!(answers.iter().all(|status| [201, 503].contains(status)));
    drop(service);

    let service = Service::start(&workplace, &[]).await;
    assert_eq!(post(&client, &service.url, 1_000_000).await, Some(201));
    until("what was accepted arrives", async || {
        let arrived = arrived(&server, "hooks.fifo");
        accepted.iter().all(|event| arrived.get(event) == Some(&1))
    })
    .await;
}

#[tokio::test]
async fn a_configuration_that_is_read_again_moves_what_waits_and_a_wrong_one_changes_nothing() {
    let server = server_with(&["new.fifo"]).await;
    let port = free_port();
    let missing = sqs_sink(&server.queue_url("new.fifo")).replace("new.fifo", "old.fifo");
    // Throttled for long: the hooks wait.
    let throttled = Fault::answer(Answer::error(ErrorCode::RequestThrottled));
    let is_old = |request: &serde_json::Value| {
        let url = request["QueueUrl"].as_str().unwrap();
        url.ends_with("/old.fifo")
    };
    server
        .create_queue("old.fifo", [("FifoQueue", "true")])
        .await
        .unwrap();
    let throttled = throttled.when(is_old).always();
    server.fault(Operation::SendMessageBatch, throttled);
    let workplace = Workplace::new(&config(&missing, port));
    let mut service = Service::start(&workplace, &[]).await;
    let client = support::client();
    for event in 0..50 {
        assert_eq!(post(&client, &service.url, event).await, Some(201));
    }
    workplace.write("dispatcher.toml", "[sinks.main]\nkind = \"sqss\"\n");
    signal(&service.child, "-HUP");
    service.says("reload failed").await;
    assert_eq!(post(&client, &service.url, 50).await, Some(201));

    let moved = config(&sqs_sink(&server.queue_url("new.fifo")), port).replace("main", "other");
    workplace.write("dispatcher.toml", &moved);
    signal(&service.child, "-HUP");
    service.says("configuration reloaded").await;
    until("all hooks are in the new queue", async || {
        arrived(&server, "new.fifo").len() == 51
    })
    .await;
    assert_eq!(server.messages("old.fifo").unwrap().len(), 0);
}

#[tokio::test]
async fn a_sender_that_hangs_up_before_the_answer_has_its_hook_delivered_once() {
    let (server, _workplace, service) = serving().await;
    let address = service.url.split('/').nth(2).unwrap().to_owned();
    for event in 0..50 {
        let mut stream = TcpStream::connect(&address).await.unwrap();
        let (body, signature) = signed(event);
        let request = format!(
            "POST /webhooks/github HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\
             X-GitHub-Delivery: delivery-{event}\r\nX-Hub-Signature-256: {signature}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await.unwrap();
    }
    until("all hooks are in the queue", async || {
        arrived(&server, "hooks.fifo").len() == 50
    })
    .await;
    let client = support::client();
    for event in 0..50 {
        assert_eq!(post(&client, &service.url, event).await, Some(201));
    }
    assert_eq!(post(&client, &service.url, 50).await, Some(201));
    until("the last one is there", async || {
        arrived(&server, "hooks.fifo").contains_key(&50)
    })
    .await;
    assert_eq!(server.messages("hooks.fifo").unwrap().len(), 51);
}

#[tokio::test]
async fn metrics_do_not_grow_with_what_strangers_send() {
    let server = server_with(&["hooks.fifo"]).await;
    let queue = sqs_sink(&server.queue_url("hooks.fifo"));
    let config = config(&queue, free_port());
    let config = config.replace("dedupe = ", "trust_url_tenant = true\ndedupe = ");
    let workplace = Workplace::new(&config);
    let service = Service::start(&workplace, &[]).await;
    let client = support::client();
    let forge = async |number: usize| {
        for path in [format!("{number}/github"), format!("{number}")] {
            let url = service.url.replace("github", &path);
            let sent = client.post(url).body("{}").send().await.unwrap();
            assert!([401, 404].contains(&sent.status().as_u16()));
        }
    };
    let series = async || {
        let metrics = client
            .get(format!("{}/metrics", service.admin))
            .send()
            .await
            .unwrap();
        let metrics = metrics.text().await.unwrap();
        has(&metrics, "ankusa_disk_free_bytes");
        has(&metrics, "ankusa_wal_commit_duration_seconds");
        let lines = metrics
            .lines()
            .filter(|line| line.starts_with("ankusa_ingest"));
        lines.count()
    };
    forge(0).await;
    let before = series().await;
    for number in 1..100 {
        forge(number).await;
    }
    assert_eq!(series().await, before);
}

#[tokio::test]
async fn a_store_whose_file_was_deleted_takes_no_more_hooks() {
    let (_server, workplace, mut service) = serving().await;
    std::fs::remove_file(workplace.path("hooks.db")).unwrap();
    service.says("the store's file was deleted or moved").await;
    let client = support::client();
    assert_eq!(post(&client, &service.url, 1).await, Some(503));
}

#[tokio::test]
async fn a_second_process_cannot_have_its_store() {
    let (_server, workplace, _service) = serving().await;
    let ran = workplace
        .run(&["serve", "--config", "dispatcher.toml"])
        .await;
    assert_eq!(ran.status, 1);
    let expected = "the store hooks.db: another dispatcher uses it: stop that one first";
    assert!(ran.stderr.contains(expected), "{}", ran.stderr);
}

/// `CLAIMS` names another claim store than a folder: `.ci/run moto` does.
#[tokio::test]
async fn a_large_body_can_be_redeemed_until_nobody_needs_it() {
    let server = server_with(&["hooks"]).await;
    let (capture, gateway) = (free_port(), free_port());
    let workplace = Workplace::new("");
    let folder = format!("file://{}", workplace.path("claims").display());
    let claims = std::env::var("CLAIMS").unwrap_or(folder);
    let configure = |grace: &str| {
        let main = config(&sqs_sink(&server.queue_url("hooks")), capture);
        let main = main.replace("[store]", "[store]\nkeep = \"0s\"");
        let missing = sqs_sink(&server.queue_url("missing"));
        let config = format!(
            r#"{main}inline_max_bytes = 1
[sinks.missing]
{missing}
[sources.half]
verify.type = "none"
sinks = ["main", "missing"]
[claim_check]
url = "{claims}"
port = {gateway}
auth.mode = "none"
{grace}"#
        );
        workplace.write("dispatcher.toml", &config);
    };
    configure("");
    let mut service = Service::start(&workplace, &[]).await;
    let client = support::client();
    assert_eq!(post(&client, &service.url, 1).await, Some(201));
    let half = service.url.replace("github", "half");
    assert_eq!(post(&client, &half, 2).await, Some(201));
    let messages = || server.messages("hooks").unwrap();
    until("both are in the queue", async || messages().len() == 2).await;

    let claim_of = |source: &str| {
        let mut messages = messages().into_iter();
        messages.find_map(|message| {
            let message = Message::decode(message.body.as_bytes()).unwrap();
            match message.content {
                Content::Claim(claim) if message.source_id == source => Some(format!(
                    "http://127.0.0.1:{gateway}{}",
                    claim.gateway_path()
                )),
                _ => None,
            }
        })
    };
    let (delivered, dead) = (claim_of("github").unwrap(), claim_of("half").unwrap());
    let redeem = async |claim: &str| {
        let answer = client.get(claim).send().await.unwrap();
        (answer.status().as_u16(), answer.text().await.unwrap())
    };
    assert_eq!(redeem(&delivered).await, (200, signed(1).0));
    let head = client.head(&delivered).send().await.unwrap();
    assert_eq!(head.headers()["content-length"], "11");

    service.child.kill().await.unwrap();
    configure("redeem_grace_ms = 0");
    let _service = Service::start(&workplace, &[]).await;
    until("the body of a delivered hook is deleted", async || {
        redeem(&delivered).await.0 == 404
    })
    .await;
    assert_eq!(
        redeem(&dead).await,
        (200, signed(2).0),
        "it is a dead letter at one sink"
    );
}

#[tokio::test]
async fn a_hook_that_returns_to_its_own_source_ends_as_a_dead_letter() {
    let port = free_port();
    let workplace = Workplace::new(&format!(
        "http = {{ ip = '127.0.0.1', port = {port} }}
        admin.port = 0
        sources.github.verify.type = 'none'
        sources.github.sinks = ['own']
        sinks.own = {{ kind = 'http', url = 'http://127.0.0.1:{port}/webhooks/github', allow_private = true }}"
    ));
    let mut service = Service::start(&workplace, &[]).await;
    let client = support::client();
    assert_eq!(post(&client, &service.url, 1).await, Some(201));
    service.says("loop_detected").await;
    let text = async |path| {
        let response = client.get(format!("{}{path}", service.admin)).send().await;
        response.unwrap().text().await.unwrap()
    };
    until("the hook is dead-lettered", async || {
        text("/v1/dlq").await.contains("HTTP 422")
    })
    .await;
    assert_eq!(
        text("/v1/hooks").await.matches(r#""received_at""#).count(),
        5
    );
    for path in ["/v1/dlq", "/v1/status", "/metrics"] {
        assert!(!text(path).await.contains("/webhooks/github"), "{path}");
    }
}

#[cfg(feature = "postgres")]
#[tokio::test]
async fn a_signal_ends_the_wait_for_the_store() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap();
    let workplace = Workplace::new(&format!(
        "store.url = 'postgres://ann@{address}/hooks'\n[sinks]\n[sources]"
    ));
    let mut serve = workplace.command(&["serve", "--config", "dispatcher.toml"]);
    let mut child = serve.spawn().unwrap();
    let _connection = silent.accept().await.unwrap();
    signal(&child, "-TERM");
    // A status shows that the signal was handled, which a container's first process must do.
    assert_eq!(child.wait().await.unwrap().code(), Some(0));
}
