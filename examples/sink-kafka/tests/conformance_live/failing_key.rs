//! One key of fifty always fails, and the others share its partition.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::consume::{Consumer, ConsumerHealth, Received};
use libtest_mimic::Trial;
use serde_json::json;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::topic::Topic;
use crate::topics::Topics;
use crate::wait::{HANG_TIMEOUT, until};

const KEYS: usize = 50;
const ROUNDS: usize = 100;
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
const ATTEMPTS: u32 = 5;
/// The attempts of a record last for three seconds.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub(crate) fn trial(topics: &Arc<Topics>) -> Trial {
    let topics = Arc::clone(topics);
    Trial::test("a_failing_key_keeps_up_with_its_records", move || {
        run(topics);
        Ok(())
    })
}

#[tokio::main(worker_threads = 1)]
async fn run(topics: Arc<Topics>) {
    let topic = Topic::create(Arc::clone(&topics), &[("retention.ms", "3600000")]);
    let dead = Topic::create(topics, &[]);
    let options = json!({"max_attempts": ATTEMPTS, "dead_letter": dead.name});
    let subscription = topic.source(options.clone()).open().await.unwrap();
    assert_eq!(
        subscription.properties().retention,
        Some(Duration::from_secs(3_600))
    );
    subscription.close().await;

    // The rounds that each key's handler has seen, with the time of each call.
    let calls = Arc::new(Mutex::new(BTreeMap::<usize, Vec<(usize, Instant)>>::new()));
    let seen = Arc::clone(&calls);
    let handler = async move |received: Received| {
        let key = received.group().unwrap().parse().unwrap();
        let call = (received.json().unwrap(), Instant::now());
        seen.lock().unwrap().entry(key).or_default().push(call);
        match key {
            0 => Err("the tenant is missing".into()),
            _ => Ok(()),
        }
    };

    let consumer = Consumer::default().retry_pause(RETRY_PAUSE);
    let (mut health, mut sent_at) = (consumer.health(), Vec::new());
    let producing = async {
        let producer = topic.client().create().unwrap();
        let mut rounds = interval(ROUND_INTERVAL);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for round in 0..ROUNDS {
            sent_at.push(rounds.tick().await);
            topic
                .put_with(&producer, 0..KEYS, &round.to_string(), None)
                .await;
        }

        let blocked = health.wait_for(|it| *it == ConsumerHealth::PartitionBlocked);
        timeout(HANG_TIMEOUT, blocked).await.unwrap().unwrap();
        until("the last round", async || {
            let calls = calls.lock().unwrap();
            let has_ended = |key| calls[&key].last().unwrap().0 == ROUNDS - 1;
            calls.len() == KEYS && (0..KEYS).all(has_ended)
        })
        .await;
    };
    let running = consumer.run_until(topic.source(options), handler, producing);
    running.await.unwrap();

    let calls = calls.lock().unwrap();
    for (key, calls) in &*calls {
        let mut rounds = Vec::from_iter(calls.iter().map(|(round, _)| *round));
        rounds.dedup();
        assert_eq!(rounds, Vec::from_iter(0..ROUNDS), "key {key}");
    }
    let lags = calls[&0].iter().map(|(round, at)| *at - sent_at[*round]);
    println!("the failing key's largest lag: {:?}", lags.max().unwrap());
    assert!(calls[&0].len() < ROUNDS * (ATTEMPTS as usize - 1));
}
