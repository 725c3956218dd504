//! A subscription does not depend on the runtime that first used it.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::{Delivery, Settlement, Source, Subscription, SubscriptionPlan};
use tokio::time::sleep;

use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::other_runtime::{BoxError, on_new_runtime};
use crate::conformance::queue::Queue;
use crate::conformance::{Capability, Case, Checked, Failure};

pub(super) const CASES: &[Case] = &[case!(
    a_subscription_works_on_any_runtime,
    "after its first runtime goes idle or shuts down, a subscription receives, extends leases and \
     settles on another runtime"
)
.needs(&[Capability::AnyRuntime])];

struct InUse {
    subscription: Arc<dyn Subscription>,
    unsettled: Box<dyn Delivery>,
}

async fn a_subscription_works_on_any_runtime(context: &Context<'_>) -> Checked {
    for stays_idle in [true, false] {
        let destination = context.destination().await?;
        context.put_hooks(&destination, 2).await?;
        let (options, plan) = (context.long_lease(), context.plan_for(&destination));
        let source = context.source(&destination, &options)?;
        let consuming = start_consuming(source, plan.clone());
        let (runtime, in_use) = on_new_runtime(context, consuming).await?;
        let _runtime = stays_idle.then_some(runtime);

        let queue = Queue {
            context,
            destination,
            options,
            plan,
            subscription: in_use.subscription,
        };
        let time = match context.has(Capability::Extension) {
            true => queue.options.lease.max(context.profile.wait),
            false => context.profile.wait,
        };
        queue
            .nothing_comes(time + context.profile.margin())
            .await
            .map_err(Failure::timing)?;
        context.settle_ok(in_use.unsettled, Settlement::Ack).await?;

        let ids = queue.put_hooks(1).await?;
        queue.only_these_are_left(&ids).await?;
        queue.close().await?;
    }
    Ok(())
}

/// Acknowledges one message, holds another, and leaves a task waiting for a third.
async fn start_consuming(
    source: Arc<dyn Source>,
    plan: SubscriptionPlan,
) -> Result<InUse, BoxError> {
    let subscription = source.open(&plan).await?;
    next(Arc::clone(&subscription)).await?.ack().await?;
    let unsettled = next(Arc::clone(&subscription)).await?;
    tokio::spawn(next(Arc::clone(&subscription)));
    sleep(Duration::from_millis(50)).await;
    Ok(InUse {
        subscription,
        unsettled,
    })
}

async fn next(subscription: Arc<dyn Subscription>) -> Result<Box<dyn Delivery>, BoxError> {
    loop {
        if let Some(delivery) = subscription.receive(NonZeroUsize::MIN).await?.pop() {
            return Ok(delivery);
        }
        // Let a paused clock advance even if `receive` returns immediately.
        sleep(Duration::from_millis(10)).await;
    }
}
