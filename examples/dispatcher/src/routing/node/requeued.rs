//! Moves requeued deliveries whose sinks have left their routes.
//!
//! A duplicate, resend or replay marks the deliveries that it requeues, in the same transaction.
//! The leader moves the marked deliveries, unless the resend or replay has already done so.
//!
//! Claims move them too, and nothing holds the new sink meanwhile. A replay therefore keeps its order
//! by moving its deliveries in the transaction that requeues them.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::progress::{MarkerScan, Work};
use super::router::Router;
use super::work::Moves;
use crate::model::{Delivery, Outcome, RequeueMarker, Transition};
use crate::store_error::Result;

/// How long a requeue waits for a claim that has taken one of its deliveries at a former sink.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(1);
const CLAIM_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Router<'_> {
    /// Calls `requeue` with the moves that these finished deliveries need, and returns its count.
    pub(crate) async fn requeue_with_moves<F: Future<Output = Result<usize>>>(
        self,
        deliveries: Vec<Delivery>,
        requeue: impl FnOnce(Vec<Transition>) -> F,
    ) -> Result<usize> {
        // The transfers of a later route change must wait for this write.
        let _guard = self.state.view().write_guard();
        let outcomes = self.decide_all(deliveries, |view, decide| decide(view.judge()));
        let mut outcomes = outcomes.await?;
        outcomes.retain(|(_, outcome)| matches!(outcome, Outcome::Replace { .. }));

        let count = requeue(Transition::of_all(&outcomes)).await?;
        if count > 0 {
            self.state.report(outcomes);
        }
        Ok(count)
    }

    /// Moves what was just requeued of these hooks now, as far as it can. The mover does the rest.
    pub(crate) async fn follow_requeued(self, hooks: &[i64]) {
        let deadline = Instant::now() + CLAIM_TIMEOUT;
        loop {
            let follow = async {
                let work = &mut *self.state.work.lock().await;
                self.move_marked(work, self.db.markers_of(hooks).await?)
                    .await
            };
            match follow.await {
                Ok(moves) if !moves.has_left() => return,
                // The caller's next requeue could overtake the claimed delivery.
                Ok(moves) if !moves.claimed.is_empty() && Instant::now() < deadline => {
                    sleep(CLAIM_POLL_INTERVAL).await;
                }
                Ok(_) => break,
                Err(error) => {
                    tracing::debug!(%error, "cannot move requeued deliveries");
                    break;
                }
            }
        }
        self.state.hasten();
    }

    /// Examines the next page of markers. It goes forwards, because no transfer holds the new sinks.
    pub(super) async fn scan_markers(self, work: &mut Work) -> Result<()> {
        let (last, is_continued) = match &work.markers {
            MarkerScan::After(last) => (last.clone(), true),
            _ => (RequeueMarker::default(), false),
        };
        let page = self.db.markers_after(&last).await?;
        let next = page.get(self.db.page_len() - 1).cloned();
        let has_left = self.move_marked(work, page).await?.has_left();
        work.markers = match next {
            Some(last) => MarkerScan::After(last),
            None if has_left || is_continued => MarkerScan::Waiting,
            None => MarkerScan::Finished,
        };
        Ok(())
    }

    /// Keeps the markers of the deliveries that it cannot move yet.
    async fn move_marked(self, work: &mut Work, mut markers: Vec<RequeueMarker>) -> Result<Moves> {
        if markers.is_empty() {
            return Ok(Moves::default());
        }

        let mut deliveries = self.db.marked_deliveries(&markers).await?;
        // Claims route enqueued hooks in order, to which a replay is an exception.
        deliveries.retain(|it| !it.sink.is_unrouted() || it.replay.is_some());
        let moves = self.move_unclaimed(work, deliveries, |_, _| true).await?;

        // A claim can be released before routing has seen its delivery.
        let left = Vec::from_iter(moves.claimed.iter().chain(&moves.waiting));
        markers.retain(|marker| {
            left.iter()
                .all(|it| it.key.hook != marker.hook || it.sink != marker.sink)
        });
        if !markers.is_empty() {
            self.db.delete_markers(&markers).await?;
        }
        Ok(moves)
    }
}
