//! `MemoryOutbox` with the latency, the pauses and the crash recovery of a real store.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dispatch_api::Envelope;
use dispatch_api::dispatch::{Claim, End, Ended, MemoryOutbox, Outbox, OutboxError, UNROUTED};
use dispatch_api::message::EnvelopeId;
use tokio::sync::Notify;
use tokio::time::{sleep, sleep_until};

use super::trace::{Recorder, Settlement};

pub(super) const SHARED: &str = "shared";
pub(super) const RENAMED: &str = "renamed";
pub(super) const OWN: &str = "own";
/// The source and the sink of a routing flood. Its hooks are not traced.
pub(super) const BULK: &str = "bulk";
const FLOOD_CLAIMS: u64 = 150;

type Key = <MemoryOutbox as Outbox>::Key;

pub(super) struct SimulatedOutbox {
    pub(super) memory: MemoryOutbox,
    recorder: Arc<Recorder>,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    claimed: BTreeMap<Key, Ended<Key>>,
    paused_until: Duration,
    flood_left: u64,
    order_revision: Option<u64>,
    unordered: Vec<&'static str>,
}

impl State {
    fn check_order_revision(&mut self, claim: &Claim<Key>) {
        let revision = Some(claim.order_revision());
        if revision == self.order_revision {
            assert!(!self.unordered.iter().any(|sink| claim.is_ordered(sink)));
        }
        self.order_revision = revision;
        self.unordered = vec![SHARED, RENAMED, OWN];
        self.unordered.retain(|sink| !claim.is_ordered(sink));
    }
}

impl SimulatedOutbox {
    pub(super) fn new(recorder: Arc<Recorder>) -> Self {
        Self {
            memory: MemoryOutbox::new(),
            recorder,
            state: Mutex::default(),
            changed: Notify::new(),
        }
    }

    pub(super) fn pause(&self, duration: Duration) {
        self.state().paused_until = self.recorder.now() + duration;
        self.changed.notify_one();
    }

    pub(super) fn flood(&self) {
        self.state().flood_left = FLOOD_CLAIMS;
        self.changed.notify_one();
    }

    /// Releases the deliveries that a crashed dispatcher had claimed.
    pub(super) async fn recover(&self) {
        let claimed: Vec<_> = std::mem::take(&mut self.state().claimed)
            .into_values()
            .collect();
        self.memory.settle(&claimed).await.unwrap();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Sleeps for the latency of a request to the store, or of its response.
    async fn one_way_delay(&self, is_return: bool) {
        let millis =
            (self.recorder.scenario.store_latency.as_millis() as u64 + u64::from(is_return)) / 2;
        if millis > 0 {
            sleep(Duration::from_millis(millis)).await;
        }
    }

    fn feed_flood(&self) {
        let mut state = self.state();
        if state.flood_left > 0 {
            state.flood_left -= 1;
            let id = EnvelopeId::v7(state.flood_left, &[1; 10]);
            self.memory
                .push(&Envelope::new(id, BULK, 0, ""), [UNROUTED]);
        }
    }

    fn record(&self, Ended { delivery, end, .. }: &Ended<Key>) {
        if delivery.envelope.source_id() != BULK && !matches!(end, End::NotTried | End::Moved(..)) {
            let settlement = Settlement {
                at: self.recorder.now(),
                attempts: delivery.tries.attempts,
                end: end.clone(),
            };
            let number = delivery.envelope.received_at() as usize;
            self.recorder.trace().hooks[number]
                .settlements
                .push(settlement);
        }
    }
}

impl Outbox for SimulatedOutbox {
    type Key = Key;

    async fn claim(&self, claim: &mut Claim<Key>) -> Result<(), OutboxError> {
        self.state().check_order_revision(claim);
        self.one_way_delay(false).await;
        let is_paused = self.recorder.now() < self.state().paused_until;
        if is_paused {
            for sink in [SHARED, RENAMED, OWN] {
                claim.mark_paused(&sink.into());
            }
        } else {
            self.feed_flood();
            self.memory.claim(claim).await?;
            let claimed = claim
                .deliveries()
                .iter()
                .map(|due| (due.key, Ended::new(due.clone(), End::NotTried)));
            self.state().claimed.extend(claimed);
        }
        self.one_way_delay(true).await;
        if is_paused && self.recorder.now() >= self.state().paused_until {
            self.changed.notify_one();
        }
        Ok(())
    }

    async fn settle(&self, ended: &[Ended<Key>]) -> Result<(), OutboxError> {
        self.one_way_delay(false).await;
        self.memory.settle(ended).await?;
        for ended in ended {
            let claimed = self.state().claimed.remove(&ended.delivery.key);
            assert!(claimed.is_some(), "settled twice: {ended:?}");
            self.record(ended);
        }
        self.one_way_delay(true).await;
        Ok(())
    }

    async fn wait(&self) {
        let paused_until = self.state().paused_until;
        let is_paused = self.recorder.now() < paused_until;
        tokio::select! {
            biased;
            () = self.changed.notified() => {}
            () = sleep_until(self.recorder.started + paused_until), if is_paused => {}
            () = self.memory.wait(), if !is_paused => {}
        }
    }

    fn supports_strict_order(&self) -> bool {
        true
    }
}
