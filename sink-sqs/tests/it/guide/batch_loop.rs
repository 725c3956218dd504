//! The guide's batch loop, in a child process that gets a real signal.

use std::cell::Cell;
use std::process::{Child, Command, Stdio};

use sink_sqs::{HostServices, QueueOptions};
use sink_testkit::sqs::{Answer, ErrorCode, Fault, Hold, Operation};
use tokio::time::Instant;

use crate::consuming::{Consuming, SECOND, options};
use crate::wait::{eventually, until};

include!("programs/load.rs");

const TEST: &str = "guide::batch_loop::it_survives_errors_and_finishes_its_batch_after_sigterm";

/// Set only in the child process.
const QUEUE_VARIABLE: &str = "GUIDE_QUEUE_URL";

const ORDERS: usize = 5;

#[tokio::test]
async fn it_survives_errors_and_finishes_its_batch_after_sigterm() {
    if let Ok(url) = std::env::var(QUEUE_VARIABLE) {
        return load_with_one_failed_insert(&url).await;
    }

    // `receive` does not retry this error, so the loop must.
    let sqs = Consuming::standard().await;
    let denied = Fault::answer(Answer::error(ErrorCode::AccessDenied));
    sqs.server.fault(Operation::ReceiveMessage, denied);
    let retry = sqs.server.hold(Operation::ReceiveMessage);
    let began = Instant::now();
    let mut loader = Loader::start(&sqs.url);
    loader.reaches(&retry).await;
    assert!(began.elapsed() >= SECOND, "the loop must back off");

    // A failed insert delays its message.
    let delay = sqs
        .server
        .hold_answer(Operation::ChangeMessageVisibilityBatch);
    sqs.send("first").await;
    retry.release();
    loader.reaches(&delay).await;
    assert!(sqs.hidden_for() <= 30);

    // The signal arrives during a `receive` that has already hidden messages.
    for _ in 0..ORDERS {
        sqs.send("order").await;
    }
    let response = sqs.server.hold_answer(Operation::ReceiveMessage);
    delay.release();
    loader.reaches(&response).await;
    loader.terminate();
    response.release();

    let status = eventually(async || loader.0.try_wait().unwrap().ok_or("running")).await;
    assert!(status.success(), "{status}");
    assert!(sqs.stored().iter().all(|it| it.body == "first"));
}

async fn load_with_one_failed_insert(url: &str) {
    let options = QueueOptions {
        visibility_ms: Some(3_600_000),
        ..options(url)
    };
    let queue = SqsQueue::new(options, &HostServices::new()).unwrap();
    let (has_failed, inserted) = (Cell::new(false), Cell::new(0));
    let insert = async |messages: &[Received]| {
        anyhow::ensure!(has_failed.replace(true), "the database is down");
        let orders = messages.iter().filter(|it| it.body().starts_with(b"order"));
        inserted.set(inserted.get() + orders.count());
        Ok(())
    };

    load(queue, insert).await.unwrap();

    assert_eq!(inserted.get(), ORDERS);
}

/// The child process, which is killed if the test fails.
struct Loader(Child);

impl Loader {
    fn start(url: &str) -> Self {
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", TEST])
            .env_clear()
            .env(QUEUE_VARIABLE, url)
            .stdout(Stdio::null())
            .spawn();
        Self(child.unwrap())
    }

    async fn reaches(&mut self, request: &Hold) {
        let has_exited = async || self.0.try_wait().unwrap().is_some();
        tokio::select! {
            () = request.arrived() => {}
            () = until("the loop makes its request", has_exited) => panic!("the loop has ended"),
        }
    }

    fn terminate(&self) {
        let kill = format!("kill -TERM {}", self.0.id());
        let status = Command::new("sh").args(["-c", &kill]).status();
        assert!(status.unwrap().success());
    }
}

impl Drop for Loader {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
