//! The calls with which an application reads a queue without a consumer.

use std::num::NonZeroU32;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use dispatch_api::ErrorClass;
use dispatch_api::consume::{Batch, Source as _, SourceError, SubscriptionPlan};
use dispatch_api::plugin::ErrorChain;
use dispatch_api::retry::throttle_after;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use tokio::runtime::{self, Handle};
use tokio::time::{Instant, sleep};

use super::SqsQueue;
use super::subscription::SqsSubscription;
use crate::options::whole_seconds;
use crate::wire::MAX_BATCH_ENTRIES;

/// A call makes this many attempts however long they take, as the AWS SDK does.
const MIN_ATTEMPTS: u32 = 3;

/// The longest backoff before one of those attempts, once the call's own time has run out.
const MAX_LATE_BACKOFF: Duration = Duration::from_secs(1);

/// The shortest wait of a long poll.
const MIN_WAIT: Duration = Duration::from_secs(1);

/// The approximate numbers of messages in a queue. They can lag by a minute or more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Depth {
    /// Messages that can be received: `ApproximateNumberOfMessages`.
    pub visible: u64,
    /// Messages that were received and are still hidden: `ApproximateNumberOfMessagesNotVisible`.
    pub in_flight: u64,
    /// Messages whose delay has not elapsed: `ApproximateNumberOfMessagesDelayed`.
    pub delayed: u64,
}

/// How many responses make up a batch.
#[derive(Clone, Copy)]
enum Responses {
    First,
    Several,
}

/// Opens the subscription of a handle. Any call can drive it, so it continues after a cancelled or
/// unpolled one.
#[derive(Clone)]
pub(super) struct Opening {
    /// The runtime of its requests, which may be idle by now.
    runtime: runtime::Id,
    subscription: Shared<BoxFuture<'static, Result<Arc<SqsSubscription>, SourceError>>>,
}

impl Opening {
    fn new(handle: &SqsQueue) -> Self {
        let queue = handle.detached();
        let open = async move {
            let wait = queue.config.wait.max(MIN_WAIT);
            // The handle's connections also serve its polls, because an application may read many
            // siblings in turn.
            let (plan, polling) = (SubscriptionPlan::new(), queue.client.clone());
            let mut opened = queue.open_queue(&plan, wait, polling).await?;
            opened.settles_in_batches |= queue.options.batch_settlement.is_none();

            let thread = queue.services.shared_thread();
            Ok(Arc::new(SqsSubscription::new(opened, thread)?))
        };
        Self {
            runtime: Handle::current().id(),
            subscription: open.boxed().shared(),
        }
    }

    fn opened(&self) -> Option<&Arc<SqsSubscription>> {
        self.subscription.peek()?.as_ref().ok()
    }

    fn is_usable(&self) -> bool {
        match self.subscription.peek() {
            Some(result) => result.is_ok(),
            None => self.runtime == Handle::current().id(),
        }
    }
}

impl SqsQueue {
    /// Receives up to `max` messages, which stay hidden from other receivers while you hold them.
    ///
    /// The call waits up to `wait`, rounded up to whole seconds, for a first message, and returns an
    /// empty batch if none arrives. It then collects more with one-second polls until it has `max`,
    /// `wait` has elapsed, or a response is empty. It awaits its last polls, so it can take a second
    /// longer than `wait`, or more if requests fail. A `wait` of zero makes one short poll,
    /// which can miss messages. `max` may exceed ten, and `wait` the `wait_ms` of one poll.
    /// A backlog is collected with concurrent requests, in no particular order.
    ///
    /// On a FIFO queue, it returns the first response with messages, because their groups are
    /// locked. With a redrive policy that is one message, unless you set
    /// [`fifo_batches`](Self::fifo_batches).
    ///
    /// Calls may run concurrently. Settlements share requests unless `batch_settlement` is set to
    /// false.
    ///
    /// The first call reads the queue's visibility timeout and redrive policy. They are read again
    /// only after a call has found the queue missing.
    ///
    /// # Errors
    ///
    /// Fails at once if `max` is 0, the queue or the credentials are missing, or access to the
    /// queue or its KMS key is denied. Transient errors are logged and retried within `wait`, and
    /// get at least three attempts even if that takes longer. A call that has collected messages returns
    /// them instead of an error.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the next call on any clone returns its messages. They are released
    /// if no call follows within a minute, or if the last clone is dropped. The same applies to the
    /// messages of a future that is not polled for 15 seconds.
    ///
    /// That release runs in the background, and cannot be awaited. If the process exits first, the
    /// messages stay hidden until their visibility timeout expires. Either way, each has used an
    /// attempt, so check for a shutdown between calls.
    pub async fn receive(&self, max: usize, wait: Duration) -> Result<Batch, SourceError> {
        self.pull(Responses::Several, max, wait).await
    }

    /// Returns the first response with messages, like the SDK's `receive_message`: up to `max`
    /// messages, and at most ten. The batch is empty if none arrives within `wait`.
    ///
    /// In every other respect, including cancel safety, it is like [`receive`](Self::receive). A
    /// `wait` of zero makes a short poll, whatever the queue's `ReceiveMessageWaitTimeSeconds`.
    ///
    /// # Errors
    ///
    /// See [`receive`](Self::receive).
    pub async fn receive_once(&self, max: usize, wait: Duration) -> Result<Batch, SourceError> {
        self.pull(Responses::First, max.min(MAX_BATCH_ENTRIES), wait)
            .await
    }

    async fn pull(
        &self,
        responses: Responses,
        max: usize,
        wait: Duration,
    ) -> Result<Batch, SourceError> {
        if max == 0 {
            let text = "max is 0: expected 1 or more";
            return Err(SourceError::new(
                ErrorClass::Permanent,
                "InvalidArgument",
                text,
            ));
        }

        let (began, wait) = (Instant::now(), whole_seconds(wait));
        let attempt = || async {
            let subscription = self.shared_subscription().await?;
            // A slow opening must not turn a long poll into a short one.
            let left = wait.saturating_sub(began.elapsed()).max(wait.min(MIN_WAIT));
            let result = match responses {
                Responses::First => subscription.poller.receive_once(max, left).await,
                Responses::Several => subscription.poller.receive_batch(max, left).await,
            };

            // A queue that is created again may have another redrive policy.
            if result.as_ref().is_err_and(|error| self.is_missing(error)) {
                let is_same = |it: &_| Arc::ptr_eq(it, &subscription);
                self.opening()
                    .take_if(|it| it.opened().is_some_and(is_same));
            }
            result
        };
        self.retry_within(wait, attempt).await
    }

    /// Returns the approximate numbers of messages. It needs `sqs:GetQueueAttributes`.
    ///
    /// # Errors
    ///
    /// Fails if the request does. Transient errors get three attempts.
    pub async fn depth(&self) -> Result<Depth, SourceError> {
        const VISIBLE: &str = "ApproximateNumberOfMessages";
        const IN_FLIGHT: &str = "ApproximateNumberOfMessagesNotVisible";
        const DELAYED: &str = "ApproximateNumberOfMessagesDelayed";

        let attempt = || async {
            let (api, url) = (self.api(), self.url().await?);
            let attributes = api
                .named_attributes(url, &[VISIBLE, IN_FLIGHT, DELAYED])
                .await?;
            Ok(Depth {
                visible: attributes.number(VISIBLE)?,
                in_flight: attributes.number(IN_FLIGHT)?,
                delayed: attributes.number(DELAYED)?,
            })
        };
        self.retry_within(Duration::ZERO, attempt).await
    }

    /// Forgets the opening of a cancelled call, whose response may predate the queue.
    pub(super) fn forget_unfinished_opening(&self) {
        self.opening().take_if(|it| it.opened().is_none());
    }

    fn opening(&self) -> MutexGuard<'_, Option<Opening>> {
        let opening = self.subscription.lock();
        opening.unwrap_or_else(PoisonError::into_inner)
    }

    async fn shared_subscription(&self) -> Result<Arc<SqsSubscription>, SourceError> {
        let own = {
            let mut current = self.opening();
            current.take_if(|it| !it.is_usable());
            current.get_or_insert_with(|| Opening::new(self)).clone()
        };
        let subscription = own.subscription.clone().await?;

        // Another runtime may have started its own opening meanwhile. The first to finish is kept.
        let mut current = self.opening();
        current.take_if(|it| it.opened().is_none());
        Ok(current
            .get_or_insert(own)
            .opened()
            .map_or(subscription, Arc::clone))
    }

    pub(super) async fn retry_within<T, F>(
        &self,
        limit: Duration,
        attempt: impl Fn() -> F,
    ) -> Result<T, SourceError>
    where
        F: Future<Output = Result<T, SourceError>>,
    {
        let (began, mut number) = (Instant::now(), NonZeroU32::MIN);
        loop {
            let error = match attempt().await {
                Err(error) if self.can_retry(&error) => error,
                result => return result,
            };

            let mut backoff = throttle_after(number, self.services.draw());
            if let ErrorClass::RetryAfter(requested) = error.class() {
                backoff = backoff.max(requested);
            }
            let left = limit.saturating_sub(began.elapsed());
            if number.get() >= MIN_ATTEMPTS && backoff >= left {
                return Err(error);
            }

            if let Some(count) = self.retried.due() {
                let (queue, error) = (self.name(), ErrorChain(&error));
                tracing::warn!(queue, count, %error, "a request failed; retrying");
            }
            sleep(backoff.min(left.max(MAX_LATE_BACKOFF))).await;
            number = number.saturating_add(1);
        }
    }

    fn can_retry(&self, error: &SourceError) -> bool {
        // Without a response, this excludes missing and invalid credentials.
        let may_clear = error.status().is_some() || self.is_unavailable(error);
        let lasts = error.is_lasting()
            || matches!(
                error.code(),
                "KmsAccessDenied" | "PurgeQueueInProgress" | "QueueDeletedRecently"
            );
        may_clear && error.class().is_retryable() && !lasts
    }
}
