//! Tests a `Consumer` with a circuit breaker while its handler fails for every record.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::{Consumer, ConsumerSettings, Received, Settlement, Stop};
use dispatch_api::message::{Content, DEFAULT_INLINE_MAX_BYTES, Message};
use futures_util::future::join_all;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::consuming::put;
use crate::rejections::source;
use crate::support::{Cluster, ctx, envelope_of};
use crate::wait::HANG_TIMEOUT;

const KEYS: usize = 6;
const RECORDS: usize = 600;
/// The handler calls that fail in an outage. The breaker opens after five.
const FAILURES: usize = 10;
/// The source's limit of 80 deliveries, and those that failures release and that arrive again.
const MAX_RECEIVED_IN_OUTAGE: u64 = 320;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Input {
    WithoutCopies,
    WithCopies,
    /// Without copies. The consumer is stopped before the handler recovers.
    EndlessOutage,
}

#[derive(Default)]
struct Calls {
    failed: usize,
    handled: BTreeSet<usize>,
    /// The records that were handled before the previous one of their key.
    overtaking: usize,
}

/// Returns the number of handled records, and whether any overtook an earlier one of its key.
async fn run(input: Input) -> (usize, bool) {
    let cluster = Cluster::start(1);
    let texts = Vec::from_iter((0..RECORDS).map(|it| it.to_string()));
    // A retry sink copies only webhook messages.
    let hook =
        |it| Message::for_delivery(&envelope_of(it), &ctx(), DEFAULT_INLINE_MAX_BYTES).encode();
    let hooks = Vec::from_iter(texts.iter().map(hook));
    let record = |number: usize| (texts[number % KEYS].as_bytes(), hooks[number].as_bytes());
    put(&cluster, &Vec::from_iter((0..RECORDS).map(record)), &[]);
    let mut source = source(&cluster, json!({}));
    if input == Input::WithCopies {
        source.plan.out_retry = Some(Arc::new(cluster.sink(&json!({}))));
    }
    let subscription = source.open().await;

    let is_endless = input == Input::EndlessOutage;
    let (calls, stop) = (Arc::new(watch::Sender::new(Calls::default())), Stop::new());
    let mut progress = calls.subscribe();
    let handler = move |received: Received| {
        let Content::Inline(body) = &received.message().unwrap().content else {
            unreachable!("the bodies are small");
        };
        let number: usize = serde_json::from_slice(body).unwrap();
        let mut settlement = Settlement::Ack;
        calls.send_modify(|calls| {
            if is_endless || calls.failed < FAILURES {
                calls.failed += 1;
                settlement = Settlement::RetryAfter(Duration::from_millis(100));
            } else if calls.handled.insert(number) && number >= KEYS {
                calls.overtaking += usize::from(!calls.handled.contains(&(number - KEYS)));
            }
        });
        ready(settlement)
    };

    let consumer = Consumer::new(ConsumerSettings::default().with_breaker());
    let running = consumer.run(subscription.unwrap(), handler, stop.clone());
    let (report, ()) = tokio::join!(running, async {
        let is_over = |it: &Calls| it.handled.len() == RECORDS || it.failed > FAILURES;
        drop(timeout(HANG_TIMEOUT, progress.wait_for(is_over)).await);
        stop.by(Instant::now());
    });

    let calls = progress.borrow();
    if is_endless {
        assert!(report.received <= MAX_RECEIVED_IN_OUTAGE, "{report:?}");
    }
    (calls.handled.len(), calls.overtaking > 0)
}

#[tokio::test]
async fn a_held_record_blocks_its_key_unless_its_retry_is_a_copy() {
    let rows = [
        (Input::WithoutCopies, (600, false)),
        (Input::WithCopies, (600, true)),
        (Input::EndlessOutage, (0, false)),
    ];

    let found = join_all(rows.map(async |(input, _)| (input, run(input).await))).await;

    assert_eq!(found, rows);
}
