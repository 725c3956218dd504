//! Remembers the ordering keys that are *exhausted*: a hook of the key has run out of retries, and
//! none has succeeded since.
//!
//! The hooks that waited behind it are retried only for what remains of their own schedules, counted
//! from their arrival. Otherwise each would get the whole retry policy in turn, and the key would
//! fall behind for ever.
//!
//! A configuration error can end a hook's retries early, as it does after a restart has closed the
//! breaker. That exhausts the key too, but no schedule counts from before that hook's own. An old
//! backlog therefore always has one whole retry limit.
//!
//! Forgetting a key costs at most one more retry limit, and usually nothing. The start of the next
//! hook's schedule is stored in its `Tries`, so that hook runs out on time and exhausts the key again.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::clock::RetryClock;
use super::outbox::DueDelivery;
use super::scheduler::DestinationId;

/// The most recently exhausted keys are remembered in two generations of this size.
const GENERATION: usize = 10_000;

/// An ordering key at a destination.
pub(super) type KeyId = (DestinationId, Arc<str>);

#[derive(Default)]
pub(super) struct ExhaustedKeys {
    recent: HashMap<KeyId, RanOut>,
    older: HashMap<KeyId, RanOut>,
}

/// The last hook of a key that ran out of retries.
struct RanOut {
    at: Instant,
    /// When its schedule began.
    first_at: u64,
    replay_id: Option<String>,
}

impl ExhaustedKeys {
    pub(super) fn is_empty(&self) -> bool {
        self.recent.is_empty() && self.older.is_empty()
    }

    /// Records that this delivery has run out of retries.
    pub(super) fn insert<K>(&mut self, key: KeyId, delivery: &DueDelivery<K>) {
        if self.recent.len() >= GENERATION {
            self.older = std::mem::take(&mut self.recent);
        }
        let ran_out = RanOut {
            at: Instant::now(),
            first_at: delivery.tries.first_at.unwrap_or_default(),
            replay_id: delivery.replay_id.clone(),
        };
        self.recent.insert(key, ran_out);
    }

    pub(super) fn remove(&mut self, key: &KeyId) {
        self.recent.remove(key);
        self.older.remove(key);
    }

    /// If the delivery has waited behind one that ran out of retries, returns how much of its
    /// schedule has passed.
    pub(super) fn waited<K>(
        &self,
        key: &KeyId,
        delivery: &DueDelivery<K>,
        clock: &RetryClock,
    ) -> Option<Duration> {
        let DueDelivery { tries, .. } = delivery;
        let scheduled = tries.first_at.map(|at| clock.since(at));
        if tries.attempts == 0 && scheduled.is_some() {
            // The outbox has applied `KeyEffect::Exhaust`, possibly for another dispatcher.
            return scheduled;
        }

        let last = self.recent.get(key).or_else(|| self.older.get(key))?;
        let waited = match scheduled.or(delivery.arrived_at.map(|at| at.elapsed())) {
            Some(waited) => waited,
            // The envelope does not tell when a replay arrived. Its first hook gets a fresh schedule.
            None if delivery.replay_id.is_some() && delivery.replay_id != last.replay_id => {
                return None;
            }
            None => clock.since(u64::try_from(delivery.envelope.received_at()).ok()?),
        };

        // A later hook has waited for another reason, such as a pause, and another dispatcher may
        // have seen the key succeed since.
        (waited >= last.at.elapsed()).then(|| waited.min(clock.since(last.first_at)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::envelope::{Envelope, EnvelopeId};
    use crate::routes::SinkRef;

    #[test]
    fn only_the_most_recent_keys_are_remembered() {
        let hook = Envelope::new(EnvelopeId::v7(0, &[0; 10]), "github", 0, "{}");
        let delivery = DueDelivery::new((), hook, "main");
        let destination = DestinationId {
            sink: SinkRef::unrouted("main".into()),
            tenant: None,
        };

        let mut keys = ExhaustedKeys::default();
        for number in 0..=3 * GENERATION {
            keys.insert((destination.clone(), number.to_string().into()), &delivery);
        }
        assert_eq!((keys.older.len(), keys.recent.len()), (GENERATION, 1));
    }
}
