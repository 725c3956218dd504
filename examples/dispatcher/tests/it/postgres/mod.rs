//! The store in PostgreSQL. Each test creates a database on the server that `POSTGRES_URL` names.

mod changes;
mod crashes;
mod event_ids;
mod orders;
mod rates;
mod reloads;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::postgres::{Database, connect, server};
use crate::support::service::{Service, config_on, post};
use crate::support::{self, Workplace, client_builder, run, server_with, signal, sqs_sink};
use dispatch_api::Envelope;
use dispatch_api::message::Message;
use dispatch_api::plugin::HostServices;
use dispatcher::store::{Location, NewHook, Settings, Store};
use futures_util::future::try_join_all;
use sink_testkit::outbox::{OutboxFixture, play};
use sink_testkit::sqs::{Fault, Operation};
use tokio::time::{Instant, interval, sleep};

use crate::machine::free_port;
use crate::test_size::sized;
use crate::wait::until;

struct InPostgres(Store, Database);

async fn open(url: &str) -> Store {
    let mut settings = Settings::default();
    settings.location = Location::Postgres(Box::new(url.parse().unwrap()));
    Store::open(&settings, &HostServices::new()).await.unwrap()
}

/// A configuration with a new database.
async fn config(sink: &str) -> String {
    config_on(&Database::create(&server()).await.url, sink, 0)
}

/// The URL of a service's store.
fn database_of(config: &str) -> &str {
    let mut lines = config.lines();
    let url = lines.find_map(|line| line.strip_prefix("url = "));
    url.unwrap().trim_matches('"')
}

impl OutboxFixture for InPostgres {
    type Outbox = Store;

    fn outbox(&self) -> &Store {
        &self.0
    }

    async fn push(&self, hook: &Envelope, sinks: &[&str]) {
        let sinks = sinks.iter().map(|sink| (*sink).into()).collect();
        let hook = NewHook::new(hook.clone(), sinks);
        self.0.keep(hook).await.unwrap();
    }

    async fn reopen(self) -> Option<Self> {
        let Self(store, database) = self;
        drop(store);
        // As if the time of its lease had passed.
        let expire = "UPDATE dispatch.nodes SET leased_until = 0";
        database.client.execute(expire, &[]).await.unwrap();
        let store = open(&database.url).await;
        let claimed = "SELECT 1 FROM dispatch.deliveries WHERE node IS NOT NULL";
        let claimed = async || database.client.query(claimed, &[]).await.unwrap();
        until("the claims are released", async || {
            claimed().await.is_empty()
        })
        .await;
        Some(Self(store, database))
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn the_store_is_an_outbox() {
    let server = server();
    let made = play(async || {
        let database = Database::create(&server).await;
        InPostgres(open(&database.url).await, database)
    });
    made.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn all_nodes_report_an_outage_until_one_reaches_the_sink() {
    let queues = server_with(&[]).await;
    let workplace = Workplace::new(&config(&sqs_sink(&queues.queue_url("hooks"))).await);
    let first = Service::start(&workplace, &[]).await;
    let second = Service::start(&workplace, &[]).await;
    let client = support::client();
    let becomes = async |node: &Service, state: &str| {
        let sinks = format!("{}/v1/sinks", node.admin);
        let state = format!(r#""state":"{state}""#);
        let ask = async || {
            let response = client.get(&sinks).send().await.unwrap();
            response.text().await.unwrap()
        };
        until(&state, async || ask().await.contains(&state)).await;
    };
    // Hooks that share a request count as one failure, so the number needed depends on timing.
    let send = async {
        for event in 1.. {
            assert_eq!(post(&client, &first.url, event).await, Some(201));
            sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        () = send => {}
        () = becomes(&first, "down") => {}
    }
    becomes(&second, "down").await;

    queues.create_queue("hooks", []).await.unwrap();
    assert_eq!(post(&client, &second.url, 0).await, Some(201));
    let resumed = run(&["resume", "main", "--url", &second.admin]).await;
    assert_eq!(resumed.status, 0, "{}", resumed.stderr);
    // The breaker is closed, but the hooks that opened it are dead letters.
    becomes(&first, "degraded").await;
    let arrived = async || !queues.messages("hooks").unwrap().is_empty();
    until("what waited arrives", arrived).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_request_that_nobody_waits_for_any_more_holds_up_no_hook() {
    let queues = server_with(&["hooks"]).await;
    let config = config(&sqs_sink(&queues.queue_url("hooks"))).await;
    let service = Service::start(&Workplace::new(&config), &[]).await;
    let slow = "CREATE SEQUENCE dispatch.finished;
                ALTER TABLE dispatch.quarantine RENAME TO slow;
                CREATE VIEW dispatch.quarantine AS SELECT * FROM dispatch.slow
                WHERE (SELECT nextval('dispatch.finished') FROM pg_sleep(25)) IS NOT NULL";
    let database = connect(database_of(&config)).await;
    database.batch_execute(slow).await.unwrap();
    let client = support::client();
    for event in 0..20 {
        let list = client.get(format!("{}/v1/quarantine", service.admin));
        let asked = list.timeout(Duration::from_millis(50)).send().await;
        assert!(asked.unwrap_err().is_timeout());
        assert_eq!(post(&client, &service.url, event).await, Some(201));
    }
    let arrived = async || queues.messages("hooks").unwrap().len() == 20;
    until("all arrive", arrived).await;

    let finished = "SELECT FROM dispatch.finished WHERE is_called";
    let finished = database.execute(finished, &[]).await.unwrap();
    assert_eq!(finished, 0, "the hooks arrived only after a slow query");
}

const SENDERS: usize = 24;

/// Kills a node at random, or stops it for longer than its lease.
async fn trouble(workplace: Workplace, seed: u64, is_over: Arc<AtomicBool>) -> Service {
    let mut dice = fastrand::Rng::with_seed(seed);
    let mut service = Service::start(&workplace, &[]).await;
    while !is_over.load(Ordering::Relaxed) {
        sleep(Duration::from_millis(dice.u64(500..5_000))).await;
        if dice.u8(..4) == 0 {
            signal(&service.child, "-STOP");
            sleep(Duration::from_millis(dice.u64(15_500..18_000))).await;
            signal(&service.child, "-CONT");
        } else {
            service.child.kill().await.unwrap();
            service = Service::start(&workplace, &[]).await;
        }
    }
    service
}

/// `HOOKS` overrides the number of hooks.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn hooks_arrive_once_and_in_order_while_nodes_are_killed_and_stopped() {
    let hooks = std::env::var("HOOKS").map_or(sized(600, 2_000), |hooks| hooks.parse().unwrap());
    let queues = server_with(&["hooks.fifo"]).await;
    // So that batches wait in the nodes, too.
    let slow = Fault::delay_before_storing(Duration::from_millis(50));
    queues.fault(Operation::SendMessageBatch, slow.always());
    let config = config(&sqs_sink(&queues.queue_url("hooks.fifo")))
        .await
        .replace("dedupe = ", "trust_url_tenant = true\ndedupe = ")
        .replace("timeout_ms = 30000", "timeout_ms = 5000");
    let (route, _) = config.split_once("[sinks.main]").unwrap();
    let (_, route) = route.split_once("[sources.github]").unwrap();
    let config = format!("{config}[sources.gitlab]{route}");
    let (is_over, mut nodes, mut urls) = (Arc::new(AtomicBool::new(false)), Vec::new(), Vec::new());
    for seed in [8, 17, 18] {
        let port = free_port();
        let config = config.replacen("port = 0", &format!("port = {port}"), 1);
        urls.push(format!("http://127.0.0.1:{port}/webhooks"));
        let node = trouble(Workplace::new(&config), seed, Arc::clone(&is_over));
        nodes.push(tokio::spawn(node));
    }
    let client = client_builder().timeout(Duration::from_millis(300));
    let client = client.build().unwrap();
    // A loaded machine accepts few hooks in time, and its nodes may be killed before they settle any.
    // The run must end while the queue still remembers the first of them, which is for five minutes.
    let deadline = Instant::now() + Duration::from_secs(60.max(hooks as u64 / 50));
    let senders = (0..SENDERS).map(|sender| {
        let (urls, client) = (urls.clone(), client.clone());
        let path = format!("tenant-{}/{}", sender / 2, ["github", "gitlab"][sender % 2]);
        tokio::spawn(async move {
            let (mut dice, mut accepted) = (fastrand::Rng::with_seed(sender as u64), Vec::new());
            // About 300 a second in all.
            let mut pace = interval(Duration::from_millis(80));
            for event in (sender..).step_by(SENDERS) {
                if accepted.len() == hooks / SENDERS
                    || !accepted.is_empty() && Instant::now() > deadline
                {
                    break;
                }
                pace.tick().await;
                let url = format!("{}/{path}", dice.choice(&urls).unwrap());
                if post(&client, &url, event).await == Some(201) {
                    accepted.push(event);
                }
            }
            accepted
        })
    });
    let accepted = try_join_all(senders).await.unwrap();
    is_over.store(true, Ordering::Relaxed);
    let _nodes = try_join_all(nodes).await.unwrap();
    let store = open(database_of(&config)).await;
    until("all is delivered", async || store.counts().pending == 0).await;

    let (mut arrived, mut first_copies) = (vec![Vec::new(); SENDERS], HashMap::new());
    for queued in queues.messages("hooks.fifo").unwrap() {
        let message = Message::decode(queued.body.as_bytes()).unwrap();
        let key = message.dedupe_key.unwrap();
        let event: usize = key.strip_prefix("delivery-").unwrap().parse().unwrap();
        let copy = (queued.deduplication_id, queued.sent_at);
        let first = first_copies.insert(event, copy.clone());
        assert_eq!(first, None, "{key} arrived again as {copy:?}");
        arrived[event % SENDERS].push(event);
    }
    for (accepted, mut arrived) in accepted.into_iter().zip(arrived) {
        // Whoever got no answer does not know.
        arrived.retain(|event| accepted.contains(event));
        let wrong = arrived.iter().zip(&accepted).find(|(a, b)| a != b);
        assert_eq!((arrived.len(), wrong), (accepted.len(), None));
    }
}
