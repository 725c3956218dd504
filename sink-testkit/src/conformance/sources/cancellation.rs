//! Checks that cancelling a receive neither uses up a message's attempt nor changes the order.

use std::num::NonZeroUsize;

use dispatch_api::consume::Settlement;
use tokio::time::timeout;

use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::queue::{check_same, id_of};
use crate::conformance::{Capability, Case, Checked, check_eq};

pub(super) const CASES: &[Case] = &[case!(
    receive_is_cancel_safe,
    "after receives are cancelled, later receives return new messages as first deliveries, and in \
     order"
)
.needs(&[Capability::CancelSafe])];

async fn receive_is_cancel_safe(context: &Context<'_>) -> Checked {
    const MAX: NonZeroUsize = NonZeroUsize::new(10).expect("10 is not zero");
    let (queue, _) = context.queue_with(context.long_lease(), 0).await?;
    // Warm up, because the first receive may have to join the consumer group.
    let _ = queue.receive(1).await?;

    let cancelled = || timeout(context.profile.wait / 10, queue.subscription.receive(MAX));
    for _ in 0..2 {
        let _ = tokio::join!(cancelled(), cancelled());
    }

    let hooks = [0; 4].map(|_| context.hook().with_key("quay-7"));
    let sent = context.put(&queue.destination, &hooks).await?;
    context.sleep(context.profile.margin()).await;

    let mut received = Vec::new();
    for _ in &sent {
        let delivery = queue.take(1).await?.remove(0);
        if context.has(Capability::Count) {
            let count = delivery.received().redelivery_count();
            check_eq("the count of deliveries", &Some(1), &count)?;
        }
        received.push(id_of(delivery.received().body()));
        context.settle_ok(delivery, Settlement::Ack).await?;
    }

    match context.has(Capability::Order) {
        true => check_eq("received messages, in order", &sent, &received),
        false => check_same("received messages", &sent, &received),
    }
}
