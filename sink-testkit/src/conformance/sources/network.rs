//! Cases for a source on an imperfect network.

use std::num::NonZeroUsize;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::proxy::TransportFault;
use crate::conformance::queue::{check_same, ids_of};
use crate::conformance::{Capability, Case, Checked, Failure, check_eq};

pub(super) const CASES: &[Case] = &[case!(
    brief_stalls_cost_no_attempt,
    "on a link that stalls briefly within responses, every message arrives at its first attempt"
)
.needs(&[Capability::SourceProxy, Capability::Count])];

const MESSAGES: usize = 20;
/// The number of stalls within the bytes of all messages.
const STALLS: usize = 4;
/// About the time that TCP takes to retransmit a lost packet.
const MAX_STALL: Duration = Duration::from_millis(200);

async fn brief_stalls_cost_no_attempt(context: &Context<'_>) -> Checked {
    let of_kit = |problem: &str| Failure::of_kit("Capability::SourceProxy", problem.to_owned());
    let proxy = context.fixture.proxy();
    let proxy = proxy.ok_or_else(|| of_kit("the fixture has no proxy"))?;

    // The bodies outweigh the protocol's own bytes, so that the stalls fall within messages.
    let words = "word ".repeat(200);
    let hooks: Vec<_> = (0..MESSAGES).map(|_| context.hook_of(&words)).collect();
    let destination = context.destination().await?;
    let ids = context.put(&destination, &hooks).await?;

    // The fault begins before the subscription, which may prefetch.
    let (options, plan) = (context.long_lease(), context.plan_for(&destination));
    let stall = MAX_STALL.min(context.profile.timeout.min(options.lease) / 10);
    let bytes: usize = hooks.iter().map(|hook| hook.body.len()).sum();
    let interval = NonZeroUsize::new(bytes / STALLS).expect("the hooks have bodies");
    let fault = TransportFault::Stutter(stall, interval);
    let injected = proxy.set_fault(Some(fault)).await;
    injected.map_err(|error| of_kit(&error.to_string()))?;
    let queue = context.subscribe_with(destination, options, plan).await?;

    let mut arrived = Vec::new();
    let deadline = Instant::now() + queue.options.lease + context.profile.patience();
    while arrived.len() < MESSAGES && Instant::now() < deadline {
        let deliveries = queue.receive(MESSAGES).await?;
        for delivery in &deliveries {
            let attempt = delivery.received().redelivery_count();
            check_eq(&format!("the attempt while {fault}"), &Some(1), &attempt)?;
        }

        arrived.extend(ids_of(&deliveries));
        context.ack_all(deliveries).await?;
        sleep(Duration::from_millis(10)).await;
    }
    check_same("received messages", &ids, &arrived)?;

    match proxy.traffic().hits {
        0 => Err(of_kit(
            "no response stalled: connect the source to the proxy",
        )),
        _ => Ok(()),
    }
}
