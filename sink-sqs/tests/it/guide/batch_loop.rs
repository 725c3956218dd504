//! The guide's batch loop, in a child process that gets a real signal.

use std::cell::{Cell, RefCell};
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
        return load_only_orders(&url).await;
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

#[tokio::test]
async fn a_bad_message_delays_only_the_rest_of_its_fifo_group() {
    for (is_fifo, left) in [(false, &["bad"][..]), (true, &["bad", "2"])] {
        let sqs = match is_fifo {
            true => Consuming::fifo().await,
            false => Consuming::standard().await,
        };
        for (group, body) in [("a", "1"), ("a", "bad"), ("a", "2"), ("b", "3")] {
            match is_fifo {
                true => sqs.send_to_group(group, body).await,
                false => sqs.send(body).await,
            }
        }
        let queue = SqsQueue::new(options(&sqs.url), &HostServices::new()).unwrap();
        let inserted = RefCell::new(Vec::new());
        let insert = async |messages: &[Received]| {
            let rows: Result<Vec<u32>, _> = messages.iter().map(Received::json).collect();
            inserted.borrow_mut().extend(rows?);
            Ok(())
        };

        load_batch(&queue, insert).await.unwrap_err();

        let stored = sqs.stored();
        assert_eq!(Vec::from_iter(stored.iter().map(|it| &*it.body)), left);
        assert_eq!(inserted.borrow().len(), 4 - left.len());
    }
}

async fn load_only_orders(url: &str) {
    let options = QueueOptions {
        visibility_ms: Some(3_600_000),
        ..options(url)
    };
    let queue = SqsQueue::new(options, &HostServices::new()).unwrap();
    let inserted = Cell::new(0);
    let insert = async |messages: &[Received]| {
        anyhow::ensure!(messages.iter().all(|it| it.body().starts_with(b"order")));
        inserted.set(inserted.get() + messages.len());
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
