//! The background tasks of a poller.

use std::time::Duration;

use futures_util::future::{OptionFuture, join_all};
use tokio::time::{sleep, sleep_until, timeout};

use super::Deliveries;
use super::state::{OpenPoll, PollResult, Shared};

/// How long a poll may continue after the poller is closed. Dropping a response that is in flight
/// would hide its messages until their leases expire.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

pub(super) async fn run_poll(poll: OpenPoll, polling: impl Future<Output = PollResult>) {
    let closed = async {
        poll.shared.closed().await;
        sleep(CLOSE_GRACE).await;
    };
    tokio::select! {
        biased;
        result = polling => poll.end(result),
        () = closed => {}
    }
}

/// Releases the messages that no call will return, until the poller is closed.
pub(super) async fn release_unclaimed(shared: &Shared, limit: Duration) {
    loop {
        let (changed, reserved) = (shared.changed.notified(), shared.reserved.notified());
        let (unclaimed, expiry) = {
            let mut state = shared.state();
            if state.is_closed {
                break;
            }
            let reservation = state.expire_reservations(&shared.changed);
            let unclaimed = state.buffer.take_unclaimed();
            let expiries = [reservation, state.buffer.expiry()];
            (unclaimed, expiries.into_iter().flatten().min())
        };

        release(unclaimed, limit).await;
        tokio::select! {
            biased;
            () = changed => {}
            () = reserved => {}
            Some(()) = OptionFuture::from(expiry.map(sleep_until)) => {}
        }
    }

    // Wait for the open polls to end first, because they would receive the released messages again.
    shared
        .wait_until(|state| state.abandoned_poll().is_none())
        .await;
    let remaining = shared.state().buffer.take_all();
    release(remaining, limit).await;
}

/// Releases the deliveries, and waits for at most `limit`. Failures are ignored, because a message
/// that cannot be released is redelivered when its lease expires.
async fn release(deliveries: Deliveries, limit: Duration) {
    let releases = deliveries.into_iter().map(|delivery| delivery.give_back());
    let _ = timeout(limit, join_all(releases)).await;
}
