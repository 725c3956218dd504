//! Decides when a producer that still works must be replaced.

use std::collections::{BTreeMap, HashSet};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::topic_key::TopicKey;

/// A failed record can increment the producer's epoch, which wraps at 32,768. The brokers would then
/// reject the records of every topic.
const MAX_FAILURES: usize = 16_384;

/// librdkafka never forgets a topic, and keeps requesting its metadata. A producer may know twice
/// as many topics as it has, plus this many.
const SPARE_TOPICS: usize = 64;

/// librdkafka keeps the leader epochs of a topic that is deleted and created again, and then ignores
/// the new leaders. Only a new producer recovers, so a partition may time out for only this long
/// while the brokers report a leader.
const MAX_TIMEOUT_PERIOD: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Wear {
    failures: usize,
    known_topics: HashSet<Arc<str>>,
    /// The partitions that have stored nothing since a timeout.
    timing_out: BTreeMap<(TopicKey, i32), TimingOut>,
    has_stale_leader: bool,
}

enum TimingOut {
    Since(Instant),
    /// A new producer has not helped, so the cause is another. Each further replacement would only
    /// delay the healthy partitions.
    DespiteReplacement,
}

impl Wear {
    /// Whether a producer that has this many topics must be replaced.
    pub(super) fn is_worn(&self, topics: usize) -> bool {
        self.failures > MAX_FAILURES
            || self.known_topics.len() > 2 * topics + SPARE_TOPICS
            || self.has_stale_leader
    }

    /// Starts again for a new producer.
    pub(super) fn reset(&mut self) {
        let mut timing_out = take(&mut self.timing_out);
        for state in timing_out.values_mut() {
            *state = TimingOut::DespiteReplacement;
        }
        *self = Self {
            timing_out,
            ..Self::default()
        };
    }

    pub(super) fn record_lookup(&mut self, name: &Arc<str>) {
        self.known_topics.insert(Arc::clone(name));
    }

    /// Forgets the timeouts of a topic that has no leader, or that has left.
    pub(super) fn forget_timeouts(&mut self, topic: TopicKey) {
        self.timing_out.retain(|(other, _), _| *other != topic);
    }

    pub(super) fn record_success(&mut self, topic: TopicKey, partition: i32) {
        self.timing_out.remove(&(topic, partition));
    }

    pub(super) fn record_failure(&mut self) {
        self.failures += 1;
    }

    pub(super) fn record_timeout(&mut self, topic: TopicKey, partition: i32, now: Instant) {
        let state = self.timing_out.entry((topic, partition));
        if let TimingOut::Since(since) = state.or_insert(TimingOut::Since(now)) {
            self.has_stale_leader |= now - *since >= MAX_TIMEOUT_PERIOD;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: TopicKey = TopicKey(1);

    #[test]
    fn a_producer_is_replaced_before_its_epoch_wraps() {
        let mut wear = Wear::default();
        let failures = (1..i16::MAX).find(|_| {
            wear.record_failure();
            wear.is_worn(1)
        });
        assert!(failures.unwrap() > 10_000);
    }

    #[test]
    fn a_producer_is_replaced_when_most_of_its_topics_have_left() {
        let mut wear = Wear::default();
        for number in (0..1_000).chain(0..1_000) {
            wear.record_lookup(&number.to_string().into());
        }
        assert!(!wear.is_worn(500));
        assert!(wear.is_worn(400));
    }

    #[test]
    fn a_producer_is_replaced_when_a_partition_keeps_timing_out_despite_its_leader() {
        type Event = fn(&mut Wear);
        let cases: [(Event, bool); 5] = [
            (|_| {}, true),
            (|wear| wear.record_success(TOPIC, 1), true),
            (|wear| wear.forget_timeouts(TopicKey(2)), true),
            (|wear| wear.record_success(TOPIC, 0), false),
            (|wear| wear.forget_timeouts(TOPIC), false),
        ];
        for (index, (meanwhile, is_worn)) in cases.into_iter().enumerate() {
            let (mut wear, start) = (Wear::default(), Instant::now());
            wear.record_timeout(TOPIC, 0, start);
            wear.record_timeout(TOPIC, 0, start + MAX_TIMEOUT_PERIOD / 2);
            assert!(!wear.is_worn(1));

            meanwhile(&mut wear);
            wear.record_timeout(TOPIC, 0, start + MAX_TIMEOUT_PERIOD);
            assert_eq!(wear.is_worn(1), is_worn, "case {index}");
        }
    }

    #[test]
    fn a_partition_that_stays_broken_causes_only_one_replacement_until_it_has_worked() {
        let (mut wear, start) = (Wear::default(), Instant::now());
        let replacements = (0..20).filter(|minute| {
            if *minute == 10 {
                wear.record_success(TOPIC, 0);
            }
            wear.record_timeout(TOPIC, 0, start + MAX_TIMEOUT_PERIOD * *minute);
            wear.is_worn(1).then(|| wear.reset()).is_some()
        });
        assert_eq!(Vec::from_iter(replacements), [1, 11]);
    }
}
