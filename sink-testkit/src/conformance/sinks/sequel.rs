//! What must hold after a failure that a case has provoked.
//!
//! Some brokers answer a failed check, a rejection or a denial by closing a channel or connection.
//! A sink that keeps using it fails differently from then on, and so do the sinks that share it.

use std::sync::Arc;

use dispatch_api::{DeliveryContext, ErrorClass, Sink, SinkError, deliver_contained};
use tokio::time::{Instant, sleep};

use super::helpers::check_error;
use crate::conformance::context::Context;
use crate::conformance::producer::succeeded;
use crate::conformance::{Checked, Failure};

/// A correct sink can lose a few attempts until it notices that its channel is closed.
const MIN_ATTEMPTS: usize = 3;

/// A usable sink of the case's host, which has connected before the failure.
pub(super) struct Bystander<'c> {
    context: &'c Context<'c>,
    sink: Arc<dyn Sink>,
}

impl<'c> Bystander<'c> {
    pub(super) async fn connect(context: &'c Context<'c>) -> Checked<Self> {
        let destination = context.named_destination("bystander").await?;
        let sink = context.producer_to(destination)?.sink;

        let bystander = Self { context, sink };
        bystander.deliver("connect another sink").await?;
        Ok(bystander)
    }

    /// Checks that the call which returned `first` fails in the same way when it is repeated, and
    /// that the bystander still delivers.
    pub(super) async fn check_sequel(
        &self,
        step: &str,
        first: &SinkError,
        repeat: impl AsyncFn() -> Checked<Result<(), SinkError>>,
    ) -> Checked {
        let (context, again) = (self.context, format!("{step}, repeated"));
        let deadline = Instant::now() + context.profile.recovery;

        for attempt in 1.. {
            let Err(error) = repeat().await? else {
                return Err(Failure::new(again, "the same error", "Ok"));
            };
            // A retryable error can be a timeout that has hidden the lasting cause.
            if first.class().is_retryable() && error.class() == ErrorClass::Config {
                break;
            }
            let verdict = check_error(&again, first.class(), first.outcome(), &error);
            let may_repeat = attempt < MIN_ATTEMPTS || Instant::now() < deadline;
            if verdict.is_ok() || !error.class().is_retryable() || !may_repeat {
                verdict?;
                break;
            }
            sleep(context.profile.margin()).await;
        }

        self.delivers_after(step).await
    }

    pub(super) async fn delivers_after(&self, step: &str) -> Checked {
        self.deliver(&format!("another sink after {step}")).await
    }

    /// Delivers until an attempt succeeds. The case's history does not include these messages.
    async fn deliver(&self, step: &str) -> Checked {
        let (context, ctx) = (self.context, DeliveryContext::direct());
        let deadline = Instant::now() + context.profile.recovery + context.profile.patience();

        loop {
            let envelope = context.envelope();
            let delivery = deliver_contained(&*self.sink, &envelope, &ctx);
            match context.ended(step, delivery).await? {
                Err(error) if error.class().is_retryable() && Instant::now() < deadline => {
                    sleep(context.profile.margin()).await;
                }
                result => return succeeded(step, result).map(drop),
            }
        }
    }
}
