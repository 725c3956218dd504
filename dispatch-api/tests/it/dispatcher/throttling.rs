//! Tells a throttle that concerns single hooks from the rate limit of a destination.

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::routes::DeliveryOptions;
use dispatch_api::{Outcome, SinkError};
use tokio::time::sleep;

use crate::support::{Call, SECOND, Scripted, busy, hook, named, outbox, start, stored, table};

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
    /// Every retry in the first minute. Every third first attempt fails with another error.
    Retries,
}

#[derive(Clone, Copy, Debug)]
enum Expected {
    /// Every new hook is delivered, after a median wait of at most this number of seconds.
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Response {
    Stored,
    Busy,
    Throttled,
}

struct Request {
    call: Call,
    response: Response,
}

fn calls_with(response: Response, requests: &[Request]) -> impl Iterator<Item = &Call> {
    let matching = requests.iter().filter(move |it| it.response == response);
    matching.map(|it| &it.call)
}

/// Varies between hooks, so that the requests do not run in lockstep.
fn latency(call: &Call) -> Duration {
    Duration::from_millis(20 + call.number * 7 % 13)
}

impl Case {
    fn respond(self, call: &Call, earlier: &[Request]) -> Response {
        let second = call.at.as_secs();
        let this_second = &earlier[earlier.partition_point(|it| it.call.at.as_secs() < second)..];
        let accepted = calls_with(Response::Stored, this_second).count();

        let (is_backlog, is_first) = (call.number < FIRST_NEW, call.attempt == 1);
        let is_throttled = match self.throttles {
            Throttles::Backlog => is_backlog,
            Throttles::FirstAttemptsAndAbove(_) if is_backlog && is_first => true,
            Throttles::Above(limit) | Throttles::FirstAttemptsAndAbove(limit) => accepted >= limit,
            Throttles::Retries if is_first && call.number.is_multiple_of(3) => {
                return Response::Busy;
            }
            Throttles::Retries => !is_first && second < 60,
        };
        match is_throttled {
            true => Response::Throttled,
            false => Response::Stored,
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
            let response = self.respond(call, requests);
            requests.push(Request {
                call: call.clone(),
                response,
            });

            let delay = self.retry_after_secs * SECOND;
            let throttle = SinkError::retry_after(delay, Outcome::NotStored, "Throttled", "");
            let result = match response {
                Response::Stored => stored(),
                Response::Busy => busy(),
                Response::Throttled => Err(throttle),
            };
            (latency(call), result)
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

    /// Returns the waits of the delivered hooks, in ascending order.
    fn waits(self, requests: &[Request]) -> Vec<Duration> {
        let arrivals = self.arrivals();
        let wait = |call: &Call| match call.number.checked_sub(FIRST_NEW) {
            Some(index) => call.at - arrivals[index as usize],
            None => call.at,
        };

        let mut waits = Vec::from_iter(calls_with(Response::Stored, requests).map(wait));
        waits.sort();
        waits
    }

    /// Counts the requests that began after a throttle's response, and before the end of its delay.
    fn early_requests(self, requests: &[Request]) -> usize {
        let throttled = calls_with(Response::Throttled, requests);
        let mut responses = Vec::from_iter(throttled.map(|call| call.at + latency(call)));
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
    use Throttles::{Above, Backlog, FirstAttemptsAndAbove, Retries};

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
        // However many first attempts have succeeded before.
        (Retries, 60, 4, 600, None, EarlyRequests(35)),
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

        let (waits, early) = (case.waits(&requests), case.early_requests(&requests));
        let (median, longest) = (waits[waits.len() / 2], waits[waits.len() - 1]);
        println!("{case:?}: waits of {median:.0?} and up to {longest:.0?}, {early} early requests");
        let new_hooks = case.arrivals().len();
        let is_met = match case.expected {
            NewHooksWait(seconds) => waits.len() == new_hooks && median.as_secs() <= seconds,
            EarlyRequests(limit) => waits.len() == new_hooks + backlog as usize && early <= limit,
        };
        missed.extend((!is_met).then_some(case));
    }
    assert!(missed.is_empty(), "{missed:#?}");
}
