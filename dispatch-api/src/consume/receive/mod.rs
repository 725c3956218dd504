//! `Poller`: cancel-safe receives from a broker that leases messages.

mod buffer;
mod collect;
mod long_polls;
mod rounds;
mod state;
mod tasks;
#[cfg(test)]
mod tests;

use std::fmt;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, OptionFuture};
use tokio::runtime::{EnterGuard, Handle};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tracing::instrument::WithSubscriber as _;

use self::long_polls::LongPolls;
use self::state::{Call, Shared, Step};
use crate::contract::source::delivery::Delivery;
use crate::contract::source::error::SourceError;
use crate::plugin::PerRuntime;
use crate::plugin::runtime_thread::is_clock_real;
use crate::support::rate_limited_log::RateLimitedLog;

type Deliveries = Vec<Box<dyn Delivery>>;
/// Takes the maximum number of messages, and the call's own limit on the wait time.
type Request = dyn Fn(usize, Option<Duration>) -> BoxFuture<'static, Result<Polled, SourceError>>
    + Send
    + Sync;

/// The time that a call with a limited wait allows for the response to a poll that it took over.
const TAKEOVER_MARGIN: Duration = Duration::from_secs(1);

/// The result of one receive request of a [`Poller`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Polled {
    /// No message arrived within the wait time.
    Empty,
    /// Messages arrived, and these are the usable ones, in order. If there are none, because all
    /// were corrupt or out of attempts, the request is repeated.
    Messages(Vec<Box<dyn Delivery>>),
}

/// Implements a cancel-safe [`Subscription::receive`](super::Subscription::receive) for a broker
/// that counts every receive as an attempt.
///
/// Each poll of the broker runs in a task. If the call that started a poll is cancelled, the next
/// call takes the poll over. Messages that arrive between two calls, or exceed the next call's
/// `max`, are buffered. They are released after a minute without a call, and when the poller is
/// closed or dropped.
///
/// A call never waits for a poll on another runtime, because that runtime may be idle. The call
/// starts its own poll instead, and returns the messages of either poll.
///
/// ```
/// # use std::{num::NonZeroUsize, time::Duration};
/// # use dispatch_api::consume::{Polled, Poller, SourceError};
/// # async fn long_poll(_: usize, _: Duration) -> Result<Polled, SourceError> { Ok(Polled::Empty) }
/// # #[tokio::main] async fn main() -> Result<(), SourceError> {
/// // In `Source::open`:
/// let (timeout, wait) = (Duration::from_secs(5), Duration::from_secs(20));
/// let poller = Poller::long_polling(timeout, wait, |max, wait| long_poll(max, wait));
/// // In `Subscription::receive`:
/// let deliveries = poller.receive(NonZeroUsize::MIN).await?;
/// // In `Subscription::close`:
/// poller.close().await;
/// # Ok(()) }
/// ```
pub struct Poller {
    shared: Arc<Shared>,
    request: Arc<Request>,
    timeout: Duration,
    /// Tracks the requests that are open at the broker. It is `None` if their wait time is unknown.
    long_polls: Option<Arc<LongPolls>>,
    /// One channel for each runtime. A channel closes when that runtime's
    /// [`tasks::release_unclaimed`] ends.
    releasers: PerRuntime<watch::Receiver<()>>,
    /// See [`Poller::with_runtime`].
    runtime: Option<Handle>,
    /// See [`Poller::with_max_receive`].
    max_receive: Option<NonZeroUsize>,
    collecting_failed: RateLimitedLog,
}

impl Poller {
    /// Creates a poller. It needs no runtime.
    ///
    /// `request` makes one request for at most the given number of messages, and must end in
    /// bounded time. `timeout` is the source's timeout for calls. It limits how long requests
    /// without a usable message are repeated, and how long releasing messages may take.
    pub fn new<F>(timeout: Duration, request: impl Fn(usize) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Polled, SourceError>> + Send + 'static,
    {
        Self::of(timeout, Arc::new(move |max, _| request(max).boxed()))
    }

    fn of(timeout: Duration, request: Arc<Request>) -> Self {
        Self {
            shared: Arc::default(),
            request,
            timeout,
            long_polls: None,
            releasers: PerRuntime::new(),
            runtime: None,
            max_receive: None,
            collecting_failed: RateLimitedLog::new(),
        }
    }

    /// Creates a poller whose requests wait for a message for up to `wait`.
    ///
    /// It is like [`new`](Self::new), but `request` also gets the wait time. Such a poller supports
    /// [`limit_wait`](Self::limit_wait) and [`begin_shutdown`](Self::begin_shutdown).
    pub fn long_polling<F>(
        timeout: Duration,
        wait: Duration,
        request: impl Fn(usize, Duration) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Polled, SourceError>> + Send + 'static,
    {
        let (polls, request) = (Arc::new(LongPolls::new(wait)), Arc::new(request));
        let long_polls = Some(Arc::clone(&polls));
        let poll = move |max, limit: Option<Duration>| {
            let request = Arc::clone(&request);
            let limited = move |wait| request(max, limit.map_or(wait, |it| it.min(wait)));
            Arc::clone(&polls).poll(limited).boxed()
        };

        let mut poller = Self::of(timeout, Arc::new(poll));
        poller.long_polls = long_polls;
        poller
    }

    /// Implements [`Subscription::limit_wait`](super::Subscription::limit_wait).
    pub fn limit_wait(&self, limit: Duration) {
        if let Some(polls) = &self.long_polls {
            polls.limit_wait(limit);
        }
    }

    /// Implements [`Subscription::begin_shutdown`](super::Subscription::begin_shutdown): a message
    /// that is retried or released from now on is delayed until the open requests have ended.
    /// Closing or dropping the poller implies this.
    pub fn begin_shutdown(&self) {
        if let Some(polls) = &self.long_polls {
            polls.begin_shutdown();
        }
    }

    /// Sets whether the subscription is ordered and
    /// [locks groups](super::GroupOrder::Locked). Default: false.
    ///
    /// If so, buffered messages are withheld while an earlier one of their group is in flight, and
    /// are released if that one will be redelivered.
    #[must_use]
    pub fn with_group_locks(self, locks_groups: bool) -> Self {
        self.shared.state().buffer.locks_groups = locks_groups;
        self
    }

    /// Sets the maximum number of messages that one request can return, which lets
    /// [`receive_batch`](Self::receive_batch) poll concurrently. Default: `None`, for unknown.
    #[must_use]
    pub fn with_max_receive(mut self, max: Option<NonZeroUsize>) -> Self {
        self.max_receive = max;
        self
    }

    /// Runs the poller's tasks on `runtime`, such as that of a
    /// [`RuntimeThread`](crate::plugin::RuntimeThread), so that an open poll continues while its
    /// caller's runtime is idle.
    ///
    /// If the caller's Tokio clock is paused, as in a test, the tasks still run on the caller's
    /// runtime, because no other runtime shares that clock.
    #[must_use]
    pub fn with_runtime(mut self, runtime: &Handle) -> Self {
        self.runtime = Some(runtime.clone());
        self
    }

    /// Returns at most `max` deliveries, or none if the poll ends without a message.
    ///
    /// It is cancel safe. Concurrent calls have one poll each. It must be called within a Tokio
    /// runtime.
    ///
    /// # Errors
    ///
    /// Returns the request's error, [`SourceError::subscription_closed`], or `Transient` with code
    /// `ReceiveStopped` if the request panics or its runtime shuts down.
    pub async fn receive(&self, max: NonZeroUsize) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        self.receive_within(max, None).await
    }

    async fn receive_within(
        &self,
        max: NonZeroUsize,
        wait: Option<Duration>,
    ) -> Result<Deliveries, SourceError> {
        // The poll of a cancelled call may have a longer wait. It then stays open for the next call.
        let mut leave_at =
            wait.and_then(|wait| (Instant::now() + TAKEOVER_MARGIN).checked_add(wait));

        self.ensure_releaser();
        let mut call = Call::new(&self.shared, max);
        loop {
            let changed = self.shared.changed.notified();
            {
                let _entered = self.enter();
                match call.step() {
                    Step::Return(result) => return result,
                    Step::Wait => {}
                    Step::Start(poll) => {
                        leave_at = None;
                        let request = Arc::clone(&self.request);
                        let polling =
                            poll_until_usable(self.timeout, move || request(max.get(), wait));
                        tokio::spawn(tasks::run_poll(poll, polling).with_current_subscriber());
                    }
                }
            }

            tokio::select! {
                biased;
                () = call.poll_ended.notified() => {}
                () = changed => {}
                Some(()) = OptionFuture::from(leave_at.map(sleep_until)) => return Ok(Vec::new()),
            }
        }
    }

    /// Fails current and later receives, and releases the buffered messages.
    ///
    /// An open poll first gets one second to finish, because its response may be in flight. If the
    /// future is dropped after its first poll, closing continues in the background.
    pub async fn close(&self) {
        self.begin_shutdown();
        self.shared.close();
        let _ = self.ensure_releaser().changed().await;
    }

    fn enter(&self) -> Option<EnterGuard<'_>> {
        let runtime = self.runtime.as_ref()?;
        is_clock_real().then(|| runtime.enter())
    }

    fn ensure_releaser(&self) -> watch::Receiver<()> {
        let _entered = self.enter();
        self.releasers.get_or_create(|| {
            let (running, ended) = watch::channel(());
            let (shared, timeout) = (Arc::clone(&self.shared), self.timeout);
            let releasing = async move {
                tasks::release_unclaimed(&shared, timeout).await;
                drop(running);
            };
            tokio::spawn(releasing.with_current_subscriber());
            ended
        })
    }
}

impl Drop for Poller {
    fn drop(&mut self) {
        self.begin_shutdown();
        self.shared.close();
        // The runtime that received the buffered messages may be idle or gone, so start a task on
        // the current runtime to release them.
        let has_messages = !self.shared.state().buffer.is_empty();
        if has_messages && Handle::try_current().is_ok() {
            self.ensure_releaser();
        }
    }
}

impl fmt::Debug for Poller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Poller").finish_non_exhaustive()
    }
}

/// Repeats a request while all its messages are unusable, since the queue is not empty then.
async fn poll_until_usable<F>(
    timeout: Duration,
    mut request: impl FnMut() -> F,
) -> Result<Deliveries, SourceError>
where
    F: Future<Output = Result<Polled, SourceError>>,
{
    let began = Instant::now();
    loop {
        match request().await? {
            Polled::Empty => return Ok(Vec::new()),
            Polled::Messages(usable) if usable.is_empty() && began.elapsed() < timeout => {}
            Polled::Messages(usable) => return Ok(usable),
        }
    }
}

fn receive_stopped() -> SourceError {
    SourceError::transient(
        "ReceiveStopped",
        "the receive panicked, or its runtime shut down",
    )
}
