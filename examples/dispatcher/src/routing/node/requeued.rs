//! Moves requeued deliveries whose sinks have left their routes.
//!
//! A duplicate, resend or replay marks the deliveries that it requeues, in the same transaction.
//! The leader moves the marked deliveries, unless the resend or replay has already done so.

use super::progress::{MarkerScan, Work};
use super::router::Router;
use crate::model::RequeueMarker;
use crate::store_error::Result;

impl Router<'_> {
    /// Moves what was just requeued of these hooks now, as far as it can. The mover does the rest.
    pub(crate) async fn follow_requeued(self, hooks: &[i64]) {
        let follow = async {
            let work = &mut *self.state.work.lock().await;
            self.move_marked(work, self.db.markers_of(hooks).await?)
                .await
        };
        let has_left = follow.await.unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot move requeued deliveries");
            true
        });
        if has_left {
            self.state.hasten();
        }
    }

    /// Examines the next page of markers. It goes forwards, because no transfer holds the new sinks.
    pub(super) async fn scan_markers(self, work: &mut Work) -> Result<()> {
        let (last, is_continued) = match &work.markers {
            MarkerScan::After(last) => (last.clone(), true),
            _ => (RequeueMarker::default(), false),
        };
        let page = self.db.markers_after(&last).await?;
        let next = page.get(self.db.page_len() - 1).cloned();
        let has_left = self.move_marked(work, page).await?;
        work.markers = match next {
            Some(last) => MarkerScan::After(last),
            None if has_left || is_continued => MarkerScan::Waiting,
            None => MarkerScan::Finished,
        };
        Ok(())
    }

    /// Returns whether it has left any of the markers.
    async fn move_marked(self, work: &mut Work, mut markers: Vec<RequeueMarker>) -> Result<bool> {
        if markers.is_empty() {
            return Ok(false);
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
        Ok(!left.is_empty())
    }
}
