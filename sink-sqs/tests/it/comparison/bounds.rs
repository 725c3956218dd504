//! How much worse than the loop the library may be. No bound is changed to let one seed pass.

use std::fmt;
use std::time::Duration;

use super::outcome::Outcome;
use super::situation::{Api, Failure, Role, Situation, Sqs, millis, seconds};

/// An open breaker probes at least this often.
const PROBE_INTERVAL: Duration = seconds(60);
const BREAKER_LIMIT: Duration = seconds(900);

/// Why a row of the table has wider bounds. It replaces only the bounds that it explains.
#[derive(Clone, Copy, Debug)]
pub(super) enum TradeOff {
    /// A free handler does not wait for nine slow ones, so requests are less full.
    SlowHandlers,
    /// A stopping consumer deletes each message at once, for up to one batch per handler.
    DeletesWhileStopping,
    /// An open breaker saves attempts by holding messages.
    Breaker,
    /// Chance or an accepted cost dominates, so the bounds of the draw apply.
    AsDrawn,
}

#[derive(Clone)]
pub(super) struct Violation {
    pub(super) name: &'static str,
    pub(super) is_guarantee: bool,
    value: usize,
    limit: usize,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} > {}", self.name, self.value, self.limit)
    }
}

pub(super) fn violations(outcome: &Outcome, limits: &Outcome) -> Vec<Violation> {
    let measures = outcome.measures().into_iter().zip(limits.measures());
    measures
        .filter(|(actual, limit)| actual.value > limit.value)
        .map(|(actual, limit)| Violation {
            name: actual.name,
            is_guarantee: actual.is_guarantee,
            value: actual.value,
            limit: limit.value,
        })
        .collect()
}

pub(super) fn of_table(row: &Situation, library: &Outcome, plain: &Outcome) -> Outcome {
    let drawn = of_draw(row, library, plain);
    let mut limits = Outcome {
        mean_wait: drawn.mean_wait,
        longest_wait: plain.longest_wait * 5 / 4 + row.round_trip * 2,
        requests: plain.requests * 5 / 4,
        ..*plain
    };

    match row.trade_off {
        None => {}
        Some(TradeOff::SlowHandlers) => limits.requests = plain.requests * 5 / 2,
        Some(TradeOff::DeletesWhileStopping) => limits.requests += 10 * row.concurrency as usize,
        Some(TradeOff::Breaker) => limits.longest_wait = PROBE_INTERVAL,
        Some(TradeOff::AsDrawn) => limits = drawn,
    }

    // A slow uplink defeats the loop, which does not adapt its concurrency.
    let has_stalled = plain.unfinished > 0 && row.uplink_kbit.is_none();
    assert!(!has_stalled, "the loop itself stalls in {}", row.name);
    limits.unfinished = 0;
    limits
}

pub(super) fn of_draw(row: &Situation, library: &Outcome, plain: &Outcome) -> Outcome {
    let delay = holding_time(row) + backoff_after_outage(row) + wait_of_saved(row, library, plain);
    Outcome {
        mean_wait: plain.mean_wait * 2 + row.round_trip * 2 + millis(10) + delay,
        longest_wait: plain.longest_wait * 2 + seconds(2) + delay,
        requests: plain.requests * 5 / 2 + 20 + accepted_requests(row, library, plain),
        dead_letters: plain.dead_letters * 3 / 2 + 5,
        duplicates: plain.duplicates + 10,
        // Every drawn uplink can carry all the messages in time, even where it defeats the loop.
        unfinished: match row.role {
            Role::Send { .. } => 0,
            Role::Consume(_) => plain.unfinished,
        },
        ..*plain
    }
}

/// A dead letter has no wait, whereas a message that survives an outage must wait for its end.
fn wait_of_saved(row: &Situation, library: &Outcome, plain: &Outcome) -> Duration {
    match row.consumers().and_then(|it| it.failure) {
        Some(Failure::Outage { from, until }) if library.dead_letters < plain.dead_letters => {
            until - from
        }
        _ => Duration::ZERO,
    }
}

/// A failing message uses the attempts of up to nine behind it, but must not defeat the breaker.
pub(super) fn limit_cost_of_batches(limits: &mut Outcome, unbatched: &Outcome) {
    limits.dead_letters = limits.dead_letters.min(unbatched.dead_letters * 10 + 10);
}

/// An accepted cost: the time for which an open breaker may hold a message that could succeed.
pub(super) fn holding_time(row: &Situation) -> Duration {
    let consumers = row.consumers().filter(|it| it.has_breaker());
    match consumers.and_then(|it| it.failure) {
        Some(Failure::Outage { .. }) => PROBE_INTERVAL,
        Some(Failure::FirstConsumer | Failure::BadMessages { count: 5.., .. }) => BREAKER_LIMIT,
        _ => Duration::ZERO,
    }
}

/// An accepted cost: one backoff. The loop has many, of which the first to end resumes the work.
fn backoff_after_outage(row: &Situation) -> Duration {
    match (row.sqs, row.role) {
        (Sqs::Outage { .. }, Role::Send { .. }) => seconds(5),
        (Sqs::Outage { from, until }, Role::Consume(_)) => (until - from).min(seconds(30)),
        _ => Duration::ZERO,
    }
}

/// The accepted costs of a consumer in requests.
fn accepted_requests(row: &Situation, library: &Outcome, plain: &Outcome) -> usize {
    let Some(consumers) = row.consumers().filter(|it| it.api == Api::Consumer) else {
        return 0;
    };
    let handlers = (row.concurrency * consumers.count) as usize;

    // A failed or released message has its own request, and so may each extension of a held one.
    let held = holding_time(row).min(library.duration);
    let extensions = (2 * held.as_secs() / row.visibility.as_secs()) as usize;
    let unsuccessful = library.unsuccessful_deliveries * (1 + extensions);

    // Requests are less full with few handlers, and during a stop.
    let few_handlers = usize::from(row.concurrency <= 10) * plain.requests * 5 / 2;
    let stop = usize::from(consumers.restart.is_some()) * 10 * handlers;

    unsuccessful + few_handlers + stop
}
