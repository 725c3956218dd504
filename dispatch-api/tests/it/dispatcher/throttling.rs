//! Tells a throttle that concerns single hooks from the rate limit of a destination.

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::routes::DeliveryOptions;
use dispatch_api::{Outcome, SinkError};
use tokio::time::sleep;

use crate::support::{Call, SECOND, Scripted, hook, named, outbox, start, stored, table};

/// The number of the first hook that arrives after the backlog.
const FIRST_NEW: u64 = 1_000;
/// New hooks arrive for this long, and the test runs for twice as long.
const TRAFFIC: Duration = Duration::from_secs(900);

#[derive(Clone, Copy, Debug)]
enum Throttles {
    /// Every hook of the backlog, on every attempt.
    Backlog,
    /// Every request beyond this number in a second.
    Above(usize),
    /// Like `Above`, and also the first attempt of every hook of the backlog.
    FirstAttemptsAndAbove(usize),
}

#[derive(Clone, Copy, Debug)]
enum Expected {
    /// The median wait of the new hooks is at most this number of seconds.
    NewHooksWait(u64),
    /// Every hook is delivered, and at most this number of requests ignore a `Retry-After`.
    EarlyRequests(usize),
}

#[derive(Clone, Copy, Debug)]
struct Case {
    throttles: Throttles,
    retry_after_secs: u32,
    concurrency: usize,
    backlog: u64,
    /// The interval of the new hooks, if there are any.
    interval_secs: Option<u32>,
    expected: Expected,
}

struct Request {
    call: Call,
    is_throttled: bool,
}

/// Varies between hooks, so that the requests do not run in lockstep.
fn latency(call: &Call) -> Duration {
    Duration::from_millis(20 + call.number * 7 % 13)
}

impl Case {
    fn is_throttled(self, call: &Call, earlier: &[Request]) -> bool {
        let latest = earlier.iter().rev();
        let this_second = latest.take_while(|it| it.call.at.as_secs() == call.at.as_secs());
        let accepted = this_second.filter(|it| !it.is_throttled).count();

        let is_backlog = call.number < FIRST_NEW;
        match self.throttles {
            Throttles::Backlog => is_backlog,
            Throttles::FirstAttemptsAndAbove(_) if is_backlog && call.attempt == 1 => true,
            Throttles::Above(limit) | Throttles::FirstAttemptsAndAbove(limit) => accepted >= limit,
        }
    }

    fn arrivals(self) -> Vec<Duration> {
        let Some(interval) = self.interval_secs else {
            return Vec::new();
        };
        let arrivals = (1..).map(|count| count * interval * SECOND);
        arrivals.take_while(|at| *at <= TRAFFIC).collect()
    }

    async fn run(self) -> Vec<Request> {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&requests);
        let sink = Scripted::new(move |call| {
            let requests = &mut *recorded.lock().unwrap();
            let is_throttled = self.is_throttled(call, requests);
            requests.push(Request {
                call: call.clone(),
                is_throttled,
            });

            let delay = self.retry_after_secs * SECOND;
            let throttle = SinkError::retry_after(delay, Outcome::NotStored, "Throttled", "");
            (
                latency(call),
                if is_throttled {
                    Err(throttle)
                } else {
                    stored()
                },
            )
        });

        let mut options = DeliveryOptions::default();
        options.concurrency = NonZeroUsize::new(self.concurrency);
        let routes = table([named("main", &sink).with_options(options)]);
        let backlog = outbox(0..self.backlog, "acme", "main");
        let running = start(backlog, Default::default(), routes);
        let mut now = Duration::ZERO;
        for (number, at) in (FIRST_NEW..).zip(self.arrivals()) {
            sleep(at - std::mem::replace(&mut now, at)).await;
            running.outbox.push(&hook(number, "acme"), ["main"]);
        }
        sleep(2 * TRAFFIC - now).await;

        running.run.abort();
        std::mem::take(&mut *requests.lock().unwrap())
    }

    /// A hook that was never delivered has waited until the end.
    fn median_wait_of_new_hooks(self, requests: &[Request]) -> Duration {
        let arrivals = self.arrivals();
        let mut waits = Vec::from_iter(arrivals.iter().map(|at| 2 * TRAFFIC - *at));
        for request in requests.iter().filter(|it| !it.is_throttled) {
            let index = (request.call.number - FIRST_NEW) as usize;
            waits[index] = request.call.at - arrivals[index];
        }

        waits.sort();
        waits[waits.len() / 2]
    }

    /// Counts the requests that began after a throttle's response, and before the end of its delay.
    fn early_requests(self, requests: &[Request]) -> usize {
        let throttled = requests.iter().filter(|it| it.is_throttled);
        let mut responses = Vec::from_iter(throttled.map(|it| it.call.at + latency(&it.call)));
        responses.sort();

        let is_early = |request: &&Request| {
            let at = request.call.at;
            let latest = responses[..responses.partition_point(|it| *it < at)].last();
            latest.is_some_and(|latest| at < *latest + self.retry_after_secs * SECOND)
        };
        requests.iter().filter(is_early).count()
    }
}

#[tokio::test(start_paused = true)]
async fn throttled_hooks_do_not_pause_their_tenant_but_a_rate_limit_does() {
    use Expected::{EarlyRequests, NewHooksWait};
    use Throttles::{Above, Backlog, FirstAttemptsAndAbove};

    let mut missed = Vec::new();
    for (throttles, retry_after_secs, concurrency, backlog, interval_secs, expected) in [
        (Backlog, 60, 8, 1, Some(2), NewHooksWait(0)),
        (Backlog, 60, 8, 2, Some(2), NewHooksWait(0)),
        (Backlog, 60, 8, 10, Some(2), NewHooksWait(0)),
        (Backlog, 60, 20, 10, Some(2), NewHooksWait(0)),
        // A quiet tenant has too few successes to excuse every throttle.
        (Backlog, 60, 8, 10, Some(97), NewHooksWait(60)),
        (Above(10), 1, 4, 500, None, EarlyRequests(0)),
        (FirstAttemptsAndAbove(5), 1, 4, 100, None, EarlyRequests(0)),
        // New hooks that succeed among the retries make the limit look like one of single hooks.
        (Above(5), 5, 4, 300, Some(2), EarlyRequests(15)),
        (Above(1), 1, 8, 100, Some(2), EarlyRequests(15)),
    ] {
        let case = Case {
            throttles,
            retry_after_secs,
            concurrency,
            backlog,
            interval_secs,
            expected,
        };

        let requests = case.run().await;

        let is_met = match case.expected {
            NewHooksWait(seconds) => {
                let wait = case.median_wait_of_new_hooks(&requests);
                println!("{case:?}: new hooks waited for {wait:?}");
                wait.as_secs() <= seconds
            }
            EarlyRequests(limit) => {
                let early = case.early_requests(&requests);
                let delivered = requests.iter().filter(|it| !it.is_throttled).count();
                println!(
                    "{case:?}: {early} of {} requests were early",
                    requests.len()
                );
                early <= limit && delivered == backlog as usize + case.arrivals().len()
            }
        };
        missed.extend((!is_met).then_some(case));
    }
    assert!(missed.is_empty(), "{missed:#?}");
}
