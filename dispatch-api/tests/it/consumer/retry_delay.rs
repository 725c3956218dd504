//! The delay before a failed message's second attempt.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::consume::{Consumer, ConsumerSettings};
use tokio::time::{Instant, sleep};

use super::redrive_queue::{Kind, RedriveQueue};
use super::support::SECOND;

#[tokio::test(start_paused = true)]
async fn the_default_delay_suits_the_attempts_and_never_replaces_a_setting() {
    let until_empty = {
        let mut settings = ConsumerSettings::default();
        (settings.until_empty, settings.extends_retry_pause) = (true, true);
        settings
    };

    for (consumer, attempts, seconds) in [
        (Consumer::default(), 2, 60),
        (Consumer::default(), 3, 30),
        (Consumer::default(), 6, 30),
        (Consumer::default().with_breaker(), 5, 30),
        (Consumer::default(), 7, 1),
        (Consumer::default(), 1_000, 1),
        (Consumer::default().retry_pause(SECOND), 5, 1),
        (Consumer::new(ConsumerSettings::default()), 5, 1),
        (Consumer::new(until_empty), 5, 1),
    ] {
        let queue = RedriveQueue::new(Kind::OldestFirst, attempts, &[Duration::ZERO], 0);
        let times = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&times);
        let handler = async move |_| {
            recorded.lock().unwrap().push(Instant::now());
            Err("the service is down".into())
        };
        let running = consumer.run_until(queue, handler, sleep(100 * SECOND));
        running.await.unwrap();

        let times = times.lock().unwrap();
        let ratio = (times[1] - times[0]).div_duration_f64(SECOND * seconds);
        assert!(
            (0.75..1.5).contains(&ratio),
            "{attempts} attempts: {ratio} × {seconds} s"
        );
    }
}
