//! Subscriptions to the queues of many tenants, which share the host's threads.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use aws_credential_types::Credentials;
use aws_credential_types::credential_fn::provide_credentials_fn;
use dispatch_api::consume::{Source as _, Subscription, SubscriptionPlan};
use dispatch_api::plugin::HostServices;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use serde_json::json;
use sink_sqs::{HostIdentity, QueueOptions, SqsQueue};
use sink_testkit::sqs::Operation;
use tokio::sync::Semaphore;

use crate::consuming::{Consuming, SECOND, make, receive, receive_one};
use crate::threads::Threads;
use crate::wait::{eventually, until};

async fn open(queue: &SqsQueue) -> Arc<dyn Subscription> {
    queue.open(&SubscriptionPlan::new()).await.unwrap()
}

#[tokio::test]
async fn subscriptions_share_the_threads_and_need_one_connection_each() {
    const TENANTS: usize = 6;
    let (queue, services) = (Consuming::standard().await, HostServices::new());
    let threads = Threads::of(&services);
    let first = SqsQueue::new(queue.queue(), &services).unwrap();
    let mut siblings = Vec::new();
    for number in 0..TENANTS {
        let url = make(&queue.server, &format!("tenant-{number}")).await;
        siblings.push(first.sibling(url).unwrap());
    }

    let subscriptions = join_all(siblings.iter().map(open)).await;
    join_all(subscriptions.iter().map(|it| receive(it, 1))).await;

    assert_eq!(threads.users().iter().sum::<usize>(), TENANTS);
    assert_eq!(queue.server.connections(), TENANTS as u64);

    // The handles and the threads remain.
    drop(subscriptions);
    until("the end of the sockets", async || {
        queue
            .server
            .all_connections_closed()
            .now_or_never()
            .is_some()
    })
    .await;
    threads.released().await;
}

#[tokio::test]
async fn two_subscriptions_get_different_threads_however_many_handles_exist() {
    let queue = Consuming::standard().await;
    for unused in 0..4 {
        let services = HostServices::new();
        let threads = Threads::of(&services);
        let first = SqsQueue::new(queue.queue(), &services).unwrap();

        let _one = open(&first).await;
        let _handles = Vec::from_iter((0..unused).map(|_| first.sibling("unused").unwrap()));
        let _other = open(&first.sibling(&queue.url).unwrap()).await;

        let mut users = threads.users();
        users.retain(|users| *users > 0);
        assert_eq!(users, [1, 1]);
    }
}

#[tokio::test]
async fn the_tasks_of_a_subscription_end_with_it_while_a_neighbour_continues() {
    let (queue, services) = (Consuming::standard().await, HostServices::new());
    let threads = Threads::of(&services);
    // A task that waited for the first extension would outlast the test.
    let options = QueueOptions {
        visibility_ms: Some(3_600_000),
        batch_settlement: Some(true),
        ..queue.queue()
    };
    let handle = SqsQueue::new(options, &services).unwrap();
    let (leaving, neighbour) = (open(&handle).await, open(&handle).await);
    let runtimes = threads.in_use();

    // Start the tasks that settle, extend and poll.
    queue.send("acknowledged").await;
    receive_one(&leaving).await.ack().await.unwrap();
    queue.send("unsettled").await;
    let unsettled = receive_one(&leaving).await;
    queue.server.clear_requests();
    let hold = queue.server.hold_answer(Operation::ReceiveMessage);
    leaving.receive(NonZeroUsize::MIN).now_or_never();
    until("the poll", async || {
        queue.count(Operation::ReceiveMessage) == 1
    })
    .await;

    drop((leaving, unsettled));
    let users = || threads.users().iter().sum::<usize>();
    until("the end of the poll", async || users() == 1).await;
    drop(hold);
    queue.send("for the neighbour").await;
    receive_one(&neighbour).await.ack().await.unwrap();

    drop((neighbour, handle));
    until("the end of the tasks", async || runtimes.tasks() == 0).await;
    threads.released().await;
}

#[tokio::test]
async fn a_slow_load_of_credentials_outlives_the_opening_that_began_it() {
    let (calls, gate) = (Arc::new(AtomicUsize::new(0)), Arc::new(Semaphore::new(0)));
    let provider = provide_credentials_fn({
        let (calls, gate) = (Arc::clone(&calls), Arc::clone(&gate));
        move || {
            calls.fetch_add(1, SeqCst);
            let opened = Arc::clone(&gate).acquire_owned();
            opened.map(|_| Ok(Credentials::new("test", "test", None, None, "slow")))
        }
    });
    let services = HostServices::new().with_extension(HostIdentity::new(provider));
    let queue = Consuming::standard().await;
    let options = json!({"queue": queue.url, "region": "us-east-1", "timeout_ms": 200});
    let handle = SqsQueue::from_options(&options, &services).unwrap();
    let plan = SubscriptionPlan::new();

    handle.open(&plan).await.unwrap_err();
    // This gives the unused thread time to end.
    tokio::time::sleep(SECOND / 5).await;
    gate.add_permits(1);

    eventually(async || handle.open(&plan).await).await;
    assert_eq!(calls.load(SeqCst), 1);
}

#[cfg(all(target_os = "linux", feature = "default-chain"))]
#[tokio::test]
async fn reading_a_profile_blocks_no_shared_thread() {
    let no_metadata = [("AWS_EC2_METADATA_DISABLED", "true")];
    let Some((world, pipe)) = crate::credentials::alone_with(&no_metadata).await else {
        return;
    };
    std::fs::remove_file(&pipe).unwrap();
    let made = std::process::Command::new("mkfifo").arg(&pipe).status();
    assert!(made.unwrap().success());

    let threads = Threads::of(&world.services);
    let thread = world.services.shared_thread();
    let options = json!({"queue": world.queue_url, "region": "us-east-1", "profile": "keys"});
    let handle = SqsQueue::from_options(&options, &world.services).unwrap();
    let runtime = thread.handle().unwrap();
    runtime.spawn(async move { handle.depth().await });
    // This returns once the SDK has opened the pipe, from which it then reads without end.
    let writer = tokio::task::spawn_blocking(|| std::fs::File::create(pipe));
    let _writer = writer.await.unwrap().unwrap();

    threads.in_use().assert_responsive().await;
}
