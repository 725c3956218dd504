//! Oversized batches, queue limits, and sinks that share a batcher.

use std::sync::Arc;

use dispatch_api::plugin::{DrainReport, HostServices, InterceptedSink, Interceptor};
use dispatch_api::{DeliveryContext, Envelope, Outcome, Receipt, Sender, Sink, SinkError};
use futures_util::future::join_all;
use sink_sqs::{HttpOptions, SinkOptions, SqsSink};
use sink_testkit::sqs::{Answer, Fault, Operation, SqsServer};
use tokio::time::Instant;

use crate::bench::{
    Bench, FIFO_QUEUE, LINGER_MS, QUEUE, attempt, codes, config, hooks, is_pause, names, numbered,
    parts, sink, sink_of, ten,
};

#[tokio::test]
async fn a_batch_that_is_too_long_for_the_destination_is_cut_down_to_one_in_order() {
    let unsent = sink(config("http://127.0.0.1:1/0/hooks.fifo"));
    let size = unsent.preflight(&numbered(0), &attempt(1)).unwrap();
    for count in [2, 3, 10] {
        let server = SqsServer::builder()
            .batch_limit(size + 100)
            .start()
            .await
            .unwrap();
        let bench = Bench::at(server, FIFO_QUEUE, |_| ()).await;
        let answers = bench.deliver_all((0..count).map(numbered).collect()).await;
        assert_eq!(codes(&answers), vec!["ok"; count]);
        assert_eq!(bench.hooks(), names(0..count));
        assert_eq!(bench.sizes()[0], count, "the first try is whole");
    }
}

#[tokio::test]
async fn a_413_is_cut_in_two_and_a_lone_message_that_gets_one_is_too_large() {
    let too_large = || Fault::answer(Answer::new(http::StatusCode::PAYLOAD_TOO_LARGE));
    let bench = Bench::standard().await;
    bench.fault(too_large());
    let answers = bench.deliver_all(ten()).await;
    assert_eq!(codes(&answers), ["ok"; 10]);
    assert_eq!(bench.sizes(), [10, 5, 5]);
    bench.fault(too_large());
    let alone = bench.deliver_all(vec![numbered(10)]).await;
    assert_eq!(codes(&alone), ["MessageTooLarge"]);
}

#[tokio::test]
async fn throttled_entries_share_their_jitter_only_if_their_callers_wait() {
    /// Keeps the sender from retrying, and reports the class of the error as a text.
    struct Final;

    #[async_trait::async_trait]
    impl Interceptor for Final {
        async fn deliver(
            &self,
            inner: &dyn Sink,
            hook: &Envelope,
            ctx: &DeliveryContext,
        ) -> Result<Receipt, SinkError> {
            let class = inner.deliver(hook, ctx).await.unwrap_err().class();
            Err(SinkError::permanent("Final", format!("{class:?}")))
        }
    }

    let bench = Bench::standard().await;
    bench.fault(Fault::answer(Answer::new(http::StatusCode::TOO_MANY_REQUESTS)).always());
    let options = config(&bench.server.queue_url(QUEUE));
    let sink = Arc::new(sink_of(options, &HostServices::new().with_seed(1)));
    let sink: Arc<dyn Sink> = Arc::new(InterceptedSink::new(sink, Final));
    let (sender, hooks, ctx) = (Sender::from(Arc::clone(&sink)), ten(), attempt(1));

    let background = join_all(hooks.iter().map(|hook| sink.deliver(hook, &ctx))).await;
    let awaited = join_all(hooks.iter().map(|hook| sender.send(hook.clone()))).await;
    for (answers, distinct) in [(background, 10), (awaited, 1)] {
        let mut delays = Vec::from_iter(answers.into_iter().map(|it| it.unwrap_err().to_string()));
        delays.dedup();
        assert_eq!(delays.len(), distinct, "{delays:?}");
    }
}

#[tokio::test]
async fn a_full_queue_refuses_with_a_pause_and_names_the_ceiling() {
    let bench = Bench::with(QUEUE, |options| options.batch_queue_tenant_max = Some(2)).await;
    let first: Vec<_> = (0..2).map(|number| bench.start(numbered(number))).collect();
    tokio::task::yield_now().await;
    let refused = bench.start(numbered(2)).await.unwrap().unwrap_err();
    assert!(is_pause(&refused));
    assert_eq!(
        (refused.code(), refused.outcome()),
        ("BatchQueueFull", Outcome::NotStored)
    );
    assert!(
        refused.text().contains("batch_queue_tenant_max"),
        "{refused}"
    );
    let neighbour = bench.start(numbered(3).with_tenant("quay-8"));
    for delivery in first.into_iter().chain([neighbour]) {
        delivery.await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn sinks_of_one_fifo_queue_that_are_set_otherwise_keep_the_order_of_a_group() {
    let server = SqsServer::start().await.unwrap();
    let fifo = [("FifoQueue", "true")];
    let queue_url = server.create_queue(FIFO_QUEUE, fifo).await.unwrap();
    let services = HostServices::new();
    let sink = |change: fn(&mut SinkOptions)| {
        let mut options = config(&queue_url);
        options.batch_linger_ms = Some(LINGER_MS);
        change(&mut options);
        Arc::new(sink_of(options, &services))
    };
    let sinks = [
        sink(|_| ()),
        sink(|options| options.timeout_ms = Some(60_000)),
        sink(|options| {
            options.http = Some(HttpOptions {
                pool_max_idle_per_host: Some(1),
                ..HttpOptions::default()
            });
        }),
    ];
    let hold = server.hold(Operation::SendMessageBatch);
    let mut started = Vec::new();
    for number in 0..15 {
        // Round-robin over the sinks, two messages at a time.
        let sink = Arc::clone(&sinks[number / 2 % sinks.len()]);
        started.push(tokio::spawn(async move {
            sink.deliver(&numbered(number), &attempt(1)).await
        }));
        tokio::task::yield_now().await;
    }
    hold.arrived().await;
    for sink in &sinks {
        sink.flush();
    }
    assert_eq!(server.requests_of(Operation::SendMessageBatch).len(), 1);
    hold.release();
    for delivery in started {
        delivery.await.unwrap().unwrap();
    }
    let stored = server.messages(FIFO_QUEUE).unwrap();
    assert_eq!(hooks(&stored), names(0..15));
}

#[tokio::test]
async fn what_waits_at_the_deadline_of_a_drain_is_answered_and_the_other_sinks_messages_are_sent() {
    let server = SqsServer::start().await.unwrap();
    let queue_url = server.create_queue(QUEUE, []).await.unwrap();
    let services = HostServices::new();
    let sink = || {
        let options = SinkOptions {
            batch_linger_ms: Some(60_000),
            batch_max_inflight: Some(1),
            ..config(&queue_url)
        };
        Arc::new(sink_of(options, &services))
    };
    let (drained, other) = (sink(), sink());
    let start = |sink: &Arc<SqsSink>, number| {
        let sink = Arc::clone(sink);
        tokio::spawn(async move { sink.deliver(&numbered(number), &attempt(1)).await })
    };
    let hold = server.hold(Operation::SendMessageBatch);
    let under_way = start(&drained, 0);
    tokio::task::yield_now().await;
    drained.flush();
    hold.arrived().await;
    let waiting = [start(&drained, 1), start(&other, 2), start(&drained, 3)];
    tokio::task::yield_now().await;

    let report = drained.drain(Instant::now()).await;

    assert_eq!(report, DrainReport::new(0, 3));
    let [one, others, three] = waiting;
    for refused in [one, three] {
        let refused = refused.await.unwrap().unwrap_err();
        assert_eq!(
            parts(&refused),
            ("transient", Outcome::NotStored, "SinkClosed")
        );
    }
    hold.release();
    under_way.await.unwrap().unwrap();
    others.await.unwrap().unwrap();
    let stored = server.messages(QUEUE).unwrap();
    assert_eq!(hooks(&stored), ["0", "2"]);
}
