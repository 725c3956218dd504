//! Runs the replays that release quarantined requests.

use tokio::time::Instant;

use super::pace::Pace;
use crate::model::{Order, QuarantinedRequest, Replay};
use crate::store::{Backend, StoreError};

/// Each release is a commit, and the other replays wait for the step.
const MAX_RELEASES: usize = 50;

/// The in-memory state of a running replay. After a restart it examines the remaining entries again.
pub(super) struct Run {
    pace: Pace,
    cursor: Option<i64>,
    /// How many entries it may still examine, so that it ends even while forged requests arrive.
    remaining: Option<usize>,
}

impl Run {
    pub(super) fn new() -> Self {
        Self {
            pace: Pace::new(Instant::now()),
            cursor: None,
            remaining: None,
        }
    }

    pub(super) async fn step<T, F>(
        &mut self,
        store: &dyn Backend,
        replay: &Replay,
        release: impl Fn(QuarantinedRequest, String) -> F,
    ) -> Result<(), StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let remaining = match self.remaining {
            Some(remaining) => remaining,
            None => store.count_replayable(replay.kind, &replay.filter).await? as usize,
        };
        self.remaining = Some(remaining);
        if remaining == 0 {
            return store.complete_replay(replay).await;
        }

        let count = self
            .pace
            .available(replay.rate, Instant::now())
            .min(remaining)
            .min(MAX_RELEASES);
        if count == 0 {
            return Ok(());
        }

        let page = store
            .list_quarantined(&replay.filter, Order::OldestFirst, self.cursor, count)
            .await?;
        // One at a time, which keeps their order.
        for entry in page.entries {
            if let Some(request) = store.quarantined(entry.id).await? {
                release(request, replay.id.clone()).await?;
            }
        }

        self.pace.spend(count);
        self.cursor = page.next;
        self.remaining = Some(page.next.map_or(0, |_| remaining - count));
        Ok(())
    }
}
