//! Decides by its effect whether a lane or a sink is down, whatever the class of its errors.
//!
//! It is down while it has failed for three minutes without a success, and at least two of its hooks
//! are pending or were recently dead-lettered. One hook may fail for a reason of its own. The
//! histories come from the store, so all nodes agree, and a restart changes nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::store::LastError;
use crate::store::report::{DOWN_AFTER_MS, History};

const MIN_HOOKS: i64 = 2;

/// The tenants that are down, alone or with their whole sink, and their last errors. `delivered_at`
/// is the sink's last success.
pub(super) fn tenants(
    lanes: &BTreeMap<Arc<str>, History>,
    delivered_at: i64,
    now: i64,
) -> BTreeMap<Arc<str>, LastError> {
    let successes = lanes.values().map(|lane| lane.delivered_at);
    let delivered_at = successes.fold(delivered_at, i64::max);
    let hooks = |lane: &History| lane.pending + lane.recent_dead_letters;
    // A sink's backlog can expire with only one hook in each lane.
    let has_backlog = |lane: &History| hooks(lane) > 0 || has_expired_hook(lane, delivered_at);
    let start = |lane: &History| failing_since(lane, delivered_at, now);
    let lasting = lanes
        .values()
        .filter(|lane| has_backlog(lane) && start(lane).is_some());
    let count = lanes
        .values()
        .map(hooks)
        .sum::<i64>()
        .max(lasting.count() as i64);
    let of_sink = lanes
        .values()
        .filter_map(start)
        .min()
        .filter(|_| count >= MIN_HOOKS);

    let down = lanes.iter().filter_map(|(tenant, lane)| {
        let error = lane.error.clone()?;
        let own = failing_since(lane, lane.delivered_at, now).filter(|_| hooks(lane) >= MIN_HOOKS);
        let own = own.or(dead_lettering_since(lane));
        let since = own.or(of_sink.filter(|_| has_backlog(lane) && error.at > delivered_at))?;
        Some((Arc::clone(tenant), LastError { since, ..error }))
    });
    down.collect()
}

/// Since when the lane has failed after this success, if that is long enough.
fn failing_since(lane: &History, delivered_at: i64, now: i64) -> Option<i64> {
    // Hooks that only wait for their backoff after a recovery have not failed since.
    let error = lane.error.as_ref().filter(|it| it.at > delivered_at)?;
    let of_retry = lane.retrying_since.map(|since| since.max(delivered_at));
    // Nor have the untried hooks that follow an old dead letter, as after a pause.
    let is_current = lane.pending == 0 || now - error.at < DOWN_AFTER_MS;
    let of_dead_letter = lane
        .earlier_dead_letter_at
        .filter(|at| is_current && *at > delivered_at);

    let since = of_retry.into_iter().chain(of_dead_letter).min();
    since.filter(|since| now - since >= DOWN_AFTER_MS)
}

/// Whether the lane's earlier dead letters had failed for long enough after this success.
fn has_expired_hook(lane: &History, delivered_at: i64) -> bool {
    let times = lane.dead_letter_tried_at.zip(lane.earlier_dead_letter_at);
    times.is_some_and(|(first, last)| last - first.max(delivered_at) >= DOWN_AFTER_MS)
}

/// Since when the lane has produced dead letters, if its failures span long enough. A quiet tenant
/// has too few recent ones, and its alarm would otherwise end between any two hooks.
fn dead_lettering_since(lane: &History) -> Option<i64> {
    let (first, last) = (lane.first_dead_letter_at?, lane.error.as_ref()?.at);
    (first > lane.delivered_at && last - first >= DOWN_AFTER_MS).then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_000_000;

    /// Two hooks have been failing for three minutes, most recently a second ago.
    fn failing() -> History {
        History {
            retrying_since: Some(NOW - 180_000),
            pending: 2,
            error: Some(LastError {
                class: "transient".to_owned(),
                outcome: "not_stored".to_owned(),
                code: "Busy".to_owned(),
                reason: String::new(),
                at: NOW - 1_000,
                since: 0,
                hook: String::new(),
            }),
            ..History::default()
        }
    }

    #[test]
    fn down_takes_two_hooks_and_three_minutes_without_a_success() {
        let count_down = |lanes: &[&History], delivered_at, now| {
            let names = ["acme", "globex"].map(Arc::from).into_iter();
            let lanes = names.zip(lanes.iter().copied().cloned()).collect();
            tenants(&lanes, delivered_at, now).len()
        };
        assert_eq!(count_down(&[&failing()], NOW, NOW), 1);
        assert_eq!(count_down(&[&failing()], 0, NOW - 1), 0);

        let single = History {
            pending: 1,
            ..failing()
        };
        assert_eq!(count_down(&[&single], 0, NOW), 0);
        assert_eq!(count_down(&[&single, &single], 0, NOW), 2);
        assert_eq!(count_down(&[&single, &single], NOW - 60_000, NOW), 0);

        let served_by_a_peer = History {
            delivered_at: NOW - 60_000,
            ..failing()
        };
        assert_eq!(count_down(&[&served_by_a_peer], 0, NOW), 0);

        let recovered = History {
            delivered_at: NOW,
            ..failing()
        };
        assert_eq!(count_down(&[&recovered], 0, NOW + 300_000), 0);

        let quiet = History {
            retrying_since: None,
            pending: 0,
            first_dead_letter_at: Some(NOW - 240_000),
            earlier_dead_letter_at: Some(NOW - 1_000),
            ..failing()
        };
        assert_eq!(count_down(&[&quiet], 0, NOW + 300_000), 1);
        let repaired = History {
            delivered_at: NOW,
            ..quiet
        };
        assert_eq!(count_down(&[&repaired], 0, NOW + 300_000), 0);

        let expired = History {
            retrying_since: None,
            pending: 0,
            dead_letter_tried_at: Some(NOW - 240_000),
            earlier_dead_letter_at: Some(NOW - 1_000),
            ..failing()
        };
        let recent = History {
            retrying_since: Some(NOW + 299_000),
            ..single
        };
        assert_eq!(count_down(&[&expired, &expired], 0, NOW + 300_000), 2);
        assert_eq!(count_down(&[&expired, &recent], 0, NOW + 300_000), 0);

        let untried = History {
            retrying_since: None,
            first_dead_letter_at: Some(NOW - 1_000),
            earlier_dead_letter_at: Some(NOW - 1_000),
            ..failing()
        };
        assert_eq!(count_down(&[&untried], 0, NOW + 300_000), 0);
    }
}
