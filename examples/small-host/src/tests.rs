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

const FILE: &str = include_str!("../host.toml");
const ASSIGNMENT: &str = "initech = \"premium\"";

struct Service {
    app: Arc<App>,
    file: String,
    sqs: SqsServer,
    url: String,
    client: reqwest::Client,
    stop: Stop,
    task: JoinHandle<Result<()>>,
}

impl Service {
    async fn start() -> Self {
        let sqs = SqsServer::start().await.unwrap();
        for queue in ["shared", "premium", "spare", "dead"] {
            sqs.create_queue(queue, []).await.unwrap();
        }
        let file = FILE
            .replace("http://127.0.0.1:9324", &sqs.endpoint())
            .replace("region =", "timeout_ms = 30000\nregion =")
            .replace("max_attempts = 5", "max_attempts = 2");
        let config = Config::parse(&file).unwrap();
        let app = Arc::new(App::new(config.clone()).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stop = Stop::new();
        Self {
            sqs,
            url: format!("http://{}", listener.local_addr().unwrap()),
            client: reqwest::Client::builder().no_proxy().build().unwrap(),
            task: tokio::spawn(run(
                Arc::clone(&app),
                config.consumer,
                listener,
                stop.clone(),
            )),
            stop,
            app,
            file,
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

    /// Reloads the original file with these replacements.
    async fn reload(&self, edits: &[(&str, &str)]) -> Result<()> {
        let mut file = self.file.clone();
        for (old, new) in edits {
            assert!(file.contains(old), "{old}");
            file = file.replace(old, new);
        }
        self.app.routing.reload(Config::parse(&file)?).await
    }

    /// Posts a hook, and returns the queue that it was sent to.
    async fn queue_of(&self, tenant: &str) -> &'static str {
        let before = ["premium", "spare"].map(|queue| (queue, self.len(queue)));
        assert_eq!(self.post(tenant).await, 204);

        // The consumer empties the shared queue.
        let grown = before.iter().find(|(queue, len)| self.len(queue) > *len);
        grown.map_or("shared", |(queue, _)| queue)
    }

    async fn health(&self) -> reqwest::Response {
        let url = format!("{}/health", self.url);
        self.client.get(url).send().await.unwrap()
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
async fn a_reload_applies_tenants_sinks_and_the_default() {
    let service = Service::start().await;
    assert_eq!(service.queue_of("initech").await, "premium");

    for (edit, acme, initech) in [
        (("initech", "acme"), "premium", "shared"),
        (("/premium", "/spare"), "shared", "spare"),
        (("[tenants]\n", "# "), "shared", "shared"),
        (("= \"shared", "= \"premium"), "premium", "premium"),
    ] {
        service.reload(&[edit]).await.unwrap();
        assert_eq!(service.queue_of("acme").await, acme, "{edit:?}");
        assert_eq!(service.queue_of("initech").await, initech, "{edit:?}");
    }
}

#[tokio::test]
async fn a_moved_tenant_stays_at_its_sink_unless_the_file_assigns_it() {
    let service = Service::start().await;
    assert_eq!(service.swap("acme", "premium").await, 204);

    for (edit, queue) in [
        ((ASSIGNMENT, ""), "premium"),
        (("/premium", "/spare"), "spare"),
        ((ASSIGNMENT, "acme = 'shared'"), "shared"),
        ((ASSIGNMENT, ""), "shared"),
    ] {
        service.reload(&[edit]).await.unwrap();
        assert_eq!(service.queue_of("acme").await, queue, "{edit:?}");
    }
}

#[tokio::test]
async fn a_bad_edit_changes_nothing_and_is_explained() {
    let service = Service::start().await;
    assert_eq!(service.swap("acme", "premium").await, 204);

    for (edit, reason) in [
        (("key = \"test\"", "key = \"hunter2"), "line 15: "),
        (("[tenants]", "[tenant]"), "unknown field `tenant`"),
        (("\"sqs\"", "'sns'"), "sns"),
        (("= \"shared", "= \"typo"), "default_sink: no such sink"),
        (("= \"premium", "= \"typo"), "tenants.globex: no such sink"),
        (("/premium", "/missing"), "sinks.premium: "),
        (("premium", "missing"), "sinks.missing: "),
        (("premium", "spare"), "moved tenant \"acme\""),
    ] {
        let error = service.reload(&[("initech", "globex"), edit]).await;
        let error = format!("{:#}", error.unwrap_err());
        assert!(error.contains(reason), "{error}");
        assert!(!error.contains("hunter2"), "{error}");

        assert_eq!(service.queue_of("acme").await, "premium", "{edit:?}");
        assert_eq!(service.queue_of("globex").await, "shared", "{edit:?}");
    }
}

#[tokio::test]
async fn an_inconclusive_check_passes() {
    let service = Service::start().await;
    let template = ("/premium", "/{tenant_id}");
    service
        .reload(&[template, ("initech", "spare")])
        .await
        .unwrap();

    assert_eq!(service.queue_of("spare").await, "spare");
    assert_eq!(service.health().await.status(), 200);
}

#[tokio::test]
async fn a_broken_sink_fails_the_health_check_until_a_reload_moves_its_tenants() {
    let service = Service::start().await;
    assert_eq!(service.health().await.status(), 200);

    let queue = json!({"QueueUrl": service.sqs.queue_url("premium")});
    let deleted = service.sqs.call(Operation::DeleteQueue, queue).await;
    deleted.unwrap();
    let health = service.health().await;
    assert_eq!(health.status(), 503);
    assert!(health.text().await.unwrap().starts_with("sinks.premium: "));

    service.reload(&[(ASSIGNMENT, "")]).await.unwrap();
    assert_eq!(service.health().await.status(), 200);
    assert_eq!(service.post("initech").await, 204);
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
    until("the foreign message is dead", async || {
        // Skips the pause between its attempts.
        service.sqs.end_holds("shared").unwrap();
        service.len("dead") == 1
    })
    .await;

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
        let app = App::new(Config::parse(FILE).unwrap()).unwrap();
        let (routes, sinks) = (&app.routing.routes, Some(vec![sink.named("main")]));
        routes.swap_tenant("acme", sinks, Instant::now()).await;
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
    let program = words(concat!(include_str!("main.rs"), include_str!("routing.rs")));
    let guide = include_str!("../../../docs/library.md");
    let blocks = Vec::from_iter(guide.split("```rs\n").skip(1));
    assert!(!blocks.is_empty());
    for block in blocks {
        let (quote, _) = block.split_once("```").unwrap();
        assert!(program.contains(&words(quote)), "outdated:\n{quote}");
    }
}
