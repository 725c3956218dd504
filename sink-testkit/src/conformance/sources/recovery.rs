//! A consumer recovers from a queue that is missing, deleted or created again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dispatch_api::consume::{
    Consumer, ConsumerSettings, Observer, Received, Settlement, SourceError, Stop,
};
use dispatch_api::plugin::ErrorChain;
use tokio::time::{Instant, sleep};

use super::helpers::Seen;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::queue::id_of;
use crate::conformance::{Capability, Case, Checked, Destination, Failure};

pub(super) const CASES: &[Case] = &[
    case!(
        recovery_waits_for_a_missing_queue,
        "a consumer that starts before its queue exists consumes the queue once it is created"
    )
    .needs(&[Capability::Deletion]),
    case!(
        recovery_reports_a_deleted_queue_and_resumes,
        "a consumer reports that its queue was deleted, and consumes a new queue of that name"
    )
    .needs(&[Capability::Deletion]),
    case!(
        recovery_skips_nothing_in_a_replaced_queue,
        "after its queue is deleted and immediately recreated, a consumer receives and settles \
         every new message"
    )
    .needs(&[Capability::Deletion]),
];

const NAME: &str = "recovering";

async fn recovery_waits_for_a_missing_queue(context: &Context<'_>) -> Checked {
    let queue = Recovering::new(context).await?;
    queue.delete().await?;
    queue
        .consumed_during(async {
            queue.wait_for_failure().await?;
            queue.create().await?;
            queue.put_and_wait(2).await
        })
        .await
}

async fn recovery_reports_a_deleted_queue_and_resumes(context: &Context<'_>) -> Checked {
    let queue = Recovering::new(context).await?;
    queue
        .consumed_during(async {
            queue.put_and_wait(2).await?;
            queue.delete().await?;
            queue.wait_for_failure().await?;
            queue.create().await?;
            queue.put_and_wait(2).await
        })
        .await
}

async fn recovery_skips_nothing_in_a_replaced_queue(context: &Context<'_>) -> Checked {
    let queue = Recovering::new(context).await?;
    queue
        .consumed_during(async {
            queue.put_and_wait(6).await?;
            // The queue is replaced twice. The consumer's old offset lies before the end of the
            // first replacement, and beyond the end of the second.
            for hooks in [18, 3] {
                queue.delete().await?;
                queue.create().await?;
                queue.put_and_wait(hooks).await?;
            }
            Ok(())
        })
        .await
}

/// The state that the consumer has reported to its observer.
#[derive(Default)]
struct Health {
    is_consuming: AtomicBool,
    has_failed: AtomicBool,
}

impl Observer for Health {
    fn receive_failed(&self, _: &SourceError, _: u64, _: Duration) {
        self.has_failed.store(true, Ordering::SeqCst);
    }

    fn consuming(&self, is_consuming: bool) {
        self.is_consuming.store(is_consuming, Ordering::SeqCst);
    }
}

/// A destination that is deleted and created again while a consumer runs.
struct Recovering<'c> {
    context: &'c Context<'c>,
    destination: Destination,
    health: Arc<Health>,
    seen: Seen,
}

impl<'c> Recovering<'c> {
    async fn new(context: &'c Context<'c>) -> Checked<Self> {
        Ok(Self {
            context,
            destination: context.named_destination(NAME).await?,
            health: Arc::default(),
            seen: Seen::default(),
        })
    }

    async fn delete(&self) -> Checked {
        let context = self.context;
        context.delete(context.fixture, &self.destination).await
    }

    async fn create(&self) -> Checked {
        let created = self.context.fixture.create(NAME);
        let created = self.context.of_fixture("create the queue again", created);
        created.await.map(drop)
    }

    async fn consumed_during(&self, steps: impl Future<Output = Checked>) -> Checked {
        let context = self.context;
        let source = context.source(&self.destination, &context.options())?;

        let mut settings = ConsumerSettings::default();
        settings.max_pause = context.profile.margin();
        let consumer = Consumer::new(settings).with_observer(Arc::clone(&self.health) as _);
        let seen = self.seen.clone();
        let handler = move |received: Received| {
            seen.note(&id_of(received.body()));
            async { Settlement::Ack }
        };

        let (plan, stop) = (context.plan_for(&self.destination), Stop::new());
        let consuming = consumer.run_source(source, plan, handler, stop.clone());
        tokio::pin!(consuming);
        tokio::select! {
            biased;
            ended = &mut consuming => {
                let error = ended.err().map(|error| ErrorChain(&error).to_string());
                let expected = "one that keeps running";
                return Err(Failure::new("the consumer", expected, error.unwrap_or_default()));
            }
            checked = steps => checked?,
        }

        stop.by(Instant::now());
        context.ended("stop", consuming).await.map(drop)
    }

    async fn until(&self, step: &str, holds: impl AsyncFn() -> bool) -> Checked {
        let waiting = async {
            while !holds().await {
                sleep(self.context.profile.margin() / 10).await;
            }
        };
        self.context.ended(step, waiting).await
    }

    async fn wait_for_failure(&self) -> Checked {
        let is_down = async || {
            self.health.has_failed.load(Ordering::SeqCst)
                && !self.health.is_consuming.load(Ordering::SeqCst)
        };
        self.until("report the missing queue", is_down).await
    }

    /// Adds `count` hooks to the queue, and waits until all are handled and settled.
    async fn put_and_wait(&self, count: usize) -> Checked {
        let context = self.context;
        let ids = context.put_hooks(&self.destination, count).await?;
        let are_handled = async || {
            let seen = self.seen.all();
            ids.iter().all(|id| seen.contains(id))
        };
        self.until("handle the messages", are_handled).await?;
        let group = context.options().group;
        let are_settled = async || {
            let left = context.fixture.unsettled(&self.destination, &group).await;
            matches!(left, Ok(0)) && self.health.is_consuming.load(Ordering::SeqCst)
        };
        self.until("settle the messages", are_settled).await
    }
}
