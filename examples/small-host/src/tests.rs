//! The service against the in-process SQS server, and its retries against a recording sink.

#[path = "../../../sink-testkit/tests/shared/wait.rs"]
mod wait;

use dispatch_api::{Outcome, SinkError};
use serde_json::json;
use sink_testkit::doubles::RecordingSink;
use sink_testkit::sqs::{Operation, SqsServer};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use self::wait::{HANG_TIMEOUT, until};
use super::*;

struct Service {
    sqs: SqsServer,
    url: String,
    client: reqwest::Client,
    stop: Stop,
    task: JoinHandle<Result<()>>,
}

impl Service {
    async fn start() -> Self {
        let sqs = SqsServer::start().await.unwrap();
        for queue in ["shared", "premium", "dead"] {
            sqs.create_queue(queue, []).await.unwrap();
        }
        let config = include_str!("../host.toml")
            .replace("http://127.0.0.1:9324", &sqs.endpoint())
            .replace("region =", "timeout_ms = 30000\nregion =")
            .replace("max_attempts = 5", "max_attempts = 2");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stop = Stop::new();
        Self {
            sqs,
            url: format!("http://{}", listener.local_addr().unwrap()),
            client: reqwest::Client::builder().no_proxy().build().unwrap(),
            task: tokio::spawn(run(
                toml::from_str(&config).unwrap(),
                listener,
                stop.clone(),
            )),
            stop,
        }
    }

    async fn post(&self, tenant: &str) -> StatusCode {
        let request = self.client.post(format!("{}/webhooks/{tenant}", self.url));
        request.body("{}").send().await.unwrap().status()
    }

    async fn swap(&self, tenant: &str, sink: &str) -> StatusCode {
        let url = format!("{}/tenants/{tenant}/sink/{sink}", self.url);
        self.client.put(url).send().await.unwrap().status()
    }

    fn len(&self, queue: &str) -> usize {
        self.sqs.messages(queue).unwrap().len()
    }
}

#[tokio::test]
async fn a_swap_moves_one_tenant_and_can_be_repeated() {
    let service = Service::start().await;
    for (sink, expected) in [("premium", 1), ("shared", 1), ("premium", 2)] {
        assert_eq!(service.swap("acme", sink).await, 204);
        assert_eq!(service.post("acme").await, 204);
        assert_eq!(service.post("globex").await, 204);
        assert_eq!(service.len("premium"), expected);
    }
    assert_eq!(service.swap("acme", "missing").await, 404);
}

#[tokio::test]
async fn the_consumer_deletes_hooks_and_dead_letters_other_messages() {
    let service = Service::start().await;
    let foreign = json!({"QueueUrl": service.sqs.queue_url("shared"), "MessageBody": "foreign"});
    service
        .sqs
        .call(Operation::SendMessage, foreign)
        .await
        .unwrap();
    assert_eq!(service.post("acme").await, 204);
    until("the queue is consumed", async || service.len("shared") == 0).await;
    let dead = service.sqs.messages("dead").unwrap();
    assert_eq!(Vec::from_iter(dead.iter().map(|it| &*it.body)), ["foreign"]);
}

#[tokio::test]
async fn a_stop_finishes_the_request_in_flight() {
    let service = Service::start().await;
    service.swap("acme", "premium").await;
    let hold = service.sqs.hold(Operation::SendMessageBatch);
    let stopping = async {
        hold.arrived().await;
        service.stop.by(Instant::now() + HANG_TIMEOUT);
        sleep(Duration::from_millis(100)).await;
        assert!(!service.task.is_finished());
        hold.release();
    };
    assert_eq!(tokio::join!(service.post("acme"), stopping).0, 204);
    assert_eq!(service.len("premium"), 1);
    service.task.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_status_says_whether_the_hook_is_stored_after_retries() {
    let outage = SinkError::transient(Outcome::NotStored, "Down", "an outage");
    for (errors, status, stored) in [
        (vec![outage.clone(); 2], 204, 1),
        (vec![outage; 100], 503, 0),
        (vec![SinkError::config("AccessDenied", "")], 503, 0),
        (vec![SinkError::permanent("MessageTooLarge", "")], 422, 0),
    ] {
        let sink = RecordingSink::new();
        errors.into_iter().for_each(|error| sink.fail_next(error));
        let sinks = BTreeMap::from([("main".to_owned(), sink.named("main"))]);
        let app = App::new(HostServices::new(), sinks, "main").unwrap();
        let (app, tenant) = (State(Arc::new(app)), Path("acme".to_owned()));
        assert_eq!(
            accept(app, tenant, HeaderMap::new(), Bytes::new()).await,
            status
        );
        assert_eq!(sink.hooks().len(), stored);
    }
}

#[test]
fn the_library_guide_quotes_this_program() {
    let words = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
    let program = words(include_str!("main.rs"));
    let guide = include_str!("../../../docs/library.md");
    let blocks = Vec::from_iter(guide.split("```rs\n").skip(1));
    assert!(!blocks.is_empty());
    for block in blocks {
        let (quote, _) = block.split_once("```").unwrap();
        assert!(program.contains(&words(quote)), "outdated:\n{quote}");
    }
}
