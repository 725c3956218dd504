//! How much worse than the loop the library may be.

use std::time::Duration;

use super::outcome::Outcome;
use super::situation::Situation;

/// A documented cost of the library's design. It replaces only the bounds that it explains.
#[derive(Clone, Copy, Debug)]
pub(super) enum TradeOff {
    /// A free handler does not wait for nine slow ones, so requests are less full.
    SlowHandlers,
    /// Each message has its own receive and delete, and its group waits for both.
    FifoWithoutBatches,
    /// A stopping consumer deletes each message at once, for up to one batch per handler.
    DeletesWhileStopping,
    /// An open breaker saves attempts by holding messages, and probes at least once a minute.
    Breaker,
}

/// Describes each bound that the library exceeds.
pub(super) fn violations(row: &Situation, library: &Outcome, plain: &Outcome) -> Vec<String> {
    let limits = limits(row, plain);

    let measures = library.measures().into_iter().zip(limits.measures());
    let mut violations: Vec<_> = measures
        .filter(|(actual, limit)| actual.value > limit.value)
        .map(|(actual, limit)| format!("{} {} > {}", actual.name, actual.value, limit.value))
        .collect();

    if plain.unfinished > 0 || plain.inversions > 0 {
        violations.push("the loop itself is faulty".to_owned());
    }
    violations
}

fn limits(row: &Situation, plain: &Outcome) -> Outcome {
    let mut limits = Outcome {
        time: plain.time * 5 / 4 + row.round_trip * 2,
        requests: plain.requests * 5 / 4,
        ..*plain
    };

    match row.trade_off {
        None => {}
        Some(TradeOff::SlowHandlers) => limits.requests = plain.requests * 5 / 2,
        Some(TradeOff::FifoWithoutBatches) => {
            let groups_at_once = row.fifo_groups.unwrap().min(row.concurrency);
            limits.time += row.round_trip * 2 * row.messages.div_ceil(groups_at_once);
            limits.requests += 2 * row.messages as usize;
        }
        Some(TradeOff::DeletesWhileStopping) => limits.requests += 10 * row.concurrency as usize,
        Some(TradeOff::Breaker) => limits.time = Duration::from_secs(60),
    }
    limits
}
