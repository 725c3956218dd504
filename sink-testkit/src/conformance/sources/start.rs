//! Cases for the position at which a consumer group starts.

use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::queue::{check_same, ids_of};
use crate::conformance::{Capability, Case, Checked};

pub(super) const CASES: &[Case] = &[case!(
    start_at_the_end_applies_only_once,
    "a group that starts at the end gets every later message, even if it restarts before its \
     first acknowledgement"
)
.needs(&[Capability::StartAtEnd])];

async fn start_at_the_end_applies_only_once(context: &Context<'_>) -> Checked {
    let mut options = context.long_lease();
    options.starts_at_end = true;
    let (queue, _) = context.queue_with(options, 2).await?;
    queue.nothing_comes(context.latency()).await?;
    queue.close().await?;

    // Several keys reach several partitions, if the broker has them.
    let ids = queue.put_hooks(6).await?;
    let queue = queue.another().await?;
    let received = queue.take(ids.len()).await;
    let received = received.map_err(|failure| failure.within("after a restart"))?;
    check_same("messages after a restart", &ids, &ids_of(&received))?;

    context.ack_all(received).await?;
    queue.nothing_comes(context.profile.margin()).await
}
