//! Notices a partition whose leader does not respond. The client shows it as an empty partition.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::Shared;
use super::leaders::read_ends;

/// The leaders are asked at an interval of the source's timeout, but at least this long.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
/// An election or a busy broker can fail one or two checks.
const FAILURES_TO_REPORT: u32 = 3;

/// Checks the leaders until the subscription is closed or dropped.
pub(super) async fn watch_leaders(subscription: Weak<Shared>) {
    let Some(timeout) = subscription.upgrade().map(|it| it.settings.client.timeout) else {
        return;
    };
    let mut failures = 0_u32;
    loop {
        sleep(timeout.max(MIN_INTERVAL)).await;
        let open = subscription.upgrade();
        let Some(shared) = open.filter(|it| !it.context.offsets().is_closed) else {
            return;
        };

        failures = match shared.do_leaders_respond().await {
            true => 0,
            false => failures.saturating_add(1),
        };
        let is_unreachable = failures >= FAILURES_TO_REPORT;
        (shared.has_unreachable_partition).store(is_unreachable, Ordering::Relaxed);
    }
}

impl Shared {
    async fn do_leaders_respond(&self) -> bool {
        let assigned = self.context.offsets().buffer.assigned().clone();
        let (Ok(member), false) = (self.member(), assigned.is_empty()) else {
            return true;
        };

        let client = &self.settings.client;
        let (topic, partitions, timeout) = (client.topic.clone(), assigned.clone(), client.timeout);
        let read = move || read_ends(member.consumer(), &topic, &partitions, timeout);
        if let Ok(Ok(_)) = spawn_blocking(read).await {
            return true;
        }

        // A quota can delay the member's own requests, so another client decides.
        let responds = self.leaders.ends(client, &assigned).await.is_ok();
        self.leaders.disconnect();
        responds
    }
}
