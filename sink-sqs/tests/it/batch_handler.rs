//! The batch handler on the realistic server, in simulated time.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::json;
use sink_sqs::{
    Consumer, ConsumerSettings, HostServices, QueueOptions, Received, SourceExt as _, SqsQueue,
};
use sink_testkit::sqs::{Fault, Operation, RecordLimit, SqsServer};
use tokio::time::{Instant, sleep, timeout};

use crate::clock::runtime_that_skips_idle_time;
use crate::consuming::{SECOND, options};
use crate::test_size::sized;

const MESSAGES: u32 = 500;
const FIFO_GROUPS: u32 = 50;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Standard,
    Fair,
    Fifo,
    FifoBatches,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Trouble {
    OneBad,
    TwentyBad,
    Outage,
}

impl Trouble {
    fn bad_rows(self) -> Range<u32> {
        match self {
            Self::OneBad => 0..1,
            Self::TwentyBad => 10..30,
            Self::Outage => 0..0,
        }
    }
}

#[test]
fn only_bad_messages_are_dead_lettered() {
    use Kind::{Fair, Fifo, FifoBatches, Standard};
    use Trouble::{OneBad, Outage, TwentyBad};

    let few = vec![
        (Fair, TwentyBad, false),
        (FifoBatches, OneBad, false),
        (Standard, Outage, true),
    ];
    let mut all = Vec::new();
    for kind in [Standard, Fair, Fifo, FifoBatches] {
        for trouble in [OneBad, TwentyBad, Outage] {
            all.extend([(kind, trouble, false), (kind, trouble, true)]);
        }
    }

    for (kind, trouble, has_breaker) in sized(few, all) {
        println!("{kind:?}, {trouble:?}, breaker: {has_breaker}");
        fastrand::seed(1);
        runtime_that_skips_idle_time().block_on(load(kind, trouble, has_breaker));
    }
}

async fn load(kind: Kind, trouble: Trouble, has_breaker: bool) {
    let server = SqsServer::builder().realistic(1).verify_signatures(false);
    let server = server
        .record_limit(RecordLimit::new(0, 0))
        .start()
        .await
        .unwrap();
    let is_fifo = matches!(kind, Kind::Fifo | Kind::FifoBatches);
    let [name, dead] = if is_fifo {
        ["rows.fifo", "dead.fifo"]
    } else {
        ["rows", "dead"]
    };
    for queue in [name, dead] {
        server
            .create_queue(queue, is_fifo.then_some(("FifoQueue", "true")))
            .await
            .unwrap();
    }
    fill(&server, name, kind).await;
    server.fault(
        None,
        Fault::delay_before_storing(Duration::from_millis(20)).always(),
    );

    let (began, inserted) = (Instant::now(), Arc::new(Mutex::new(Vec::new())));
    let table = Arc::clone(&inserted);
    let insert = async move |all: Vec<Received>| {
        sleep(Duration::from_millis(50)).await;
        let rows: Vec<u32> = all.iter().map(Received::json).collect::<Result<_, _>>()?;
        let is_down = trouble == Trouble::Outage && began.elapsed() < 180 * SECOND;
        if is_down || rows.iter().any(|it| trouble.bad_rows().contains(it)) {
            return Err("the insert failed".into());
        }
        // Only a FIFO group makes good messages wait for the retries of bad ones.
        let may_wait = is_fifo || trouble == Trouble::Outage;
        let is_new = |row| !table.lock().unwrap().contains(row);
        assert!(may_wait || began.elapsed() < 20 * SECOND || !rows.iter().any(is_new));
        table.lock().unwrap().extend(rows);
        Ok(())
    };
    let emptied = timeout(3_600 * SECOND, async {
        while !server.messages(name).unwrap().is_empty() {
            sleep(10 * SECOND).await;
        }
    });

    let options = QueueOptions {
        wait_ms: None,
        batch_settlement: Some(true),
        ..options(&server.queue_url(name))
    };
    let queue = SqsQueue::new(options, &HostServices::new()).unwrap();
    let queue = queue
        .fifo_batches(matches!(kind, Kind::FifoBatches))
        .max_attempts(5)
        .dead_letter(dead);
    let settings = ConsumerSettings::default();
    let consumer = Consumer::new(if has_breaker {
        settings.with_breaker()
    } else {
        settings
    });
    let running = consumer
        .retry_pause(30 * SECOND)
        .run_batches_until(queue, 500, SECOND, insert, emptied);
    println!("{:?} after {:?}", running.await.unwrap(), began.elapsed());

    let letters = server.messages(dead).unwrap();
    let letters = BTreeSet::from_iter(letters.iter().map(|it| it.body.parse::<u32>().unwrap()));
    assert_eq!(letters, trouble.bad_rows().collect());
    let inserted = inserted.lock().unwrap();
    assert_eq!(
        BTreeSet::from_iter(&*inserted).len() + letters.len(),
        MESSAGES as usize
    );
    for group in (0..FIFO_GROUPS).filter(|_| is_fifo) {
        assert!(
            inserted
                .iter()
                .filter(|row| *row % FIFO_GROUPS == group)
                .is_sorted()
        );
    }
}

async fn fill(server: &SqsServer, name: &str, kind: Kind) {
    for row in 0..MESSAGES {
        let mut request =
            json!({"QueueUrl": server.queue_url(name), "MessageBody": row.to_string()});
        match kind {
            Kind::Standard => {}
            Kind::Fair => request["MessageGroupId"] = "acme".into(),
            Kind::Fifo | Kind::FifoBatches => {
                request["MessageGroupId"] = (row % FIFO_GROUPS).to_string().into();
                request["MessageDeduplicationId"] = row.to_string().into();
            }
        }
        server.call(Operation::SendMessage, request).await.unwrap();
    }
}
