//! A thread for background work that must not depend on any caller's runtime.

use std::cell::Cell;
use std::panic::AssertUnwindSafe;
use std::sync::{OnceLock, mpsc};
use std::{io, panic, thread};

use futures_util::future::{AbortHandle, BoxFuture, FutureExt as _, abortable};
use tokio::runtime::{Builder, Handle};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::Instrument as _;
use tracing::instrument::WithSubscriber as _;

use crate::contract::error::{Outcome, SinkError};

/// A single-threaded Tokio runtime on its own thread, which starts on first use.
///
/// Use it for work that must continue while the caller's runtime is idle or gone, such as extending
/// leases or driving a connection that several runtimes share. A plugin should take it from
/// [`HostServices::shared_thread`](super::HostServices::shared_thread), because a thread for each
/// sink or subscription would not scale to many tenants.
///
/// Dropping it ends the thread and its tasks, without waiting for them. Its clock cannot be paused.
#[derive(Debug)]
pub struct RuntimeThread {
    name: &'static str,
    running: OnceLock<Running>,
}

#[derive(Debug)]
struct Running {
    handle: Handle,
    /// The work that the thread spawns itself, because each spawn from another thread would cost a
    /// system call. Dropping this sender ends the thread.
    calls: UnboundedSender<BoxFuture<'static, ()>>,
}

impl RuntimeThread {
    /// Prepares a thread with this name.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self {
            name,
            running: OnceLock::new(),
        }
    }

    /// Returns the runtime, and starts it if necessary.
    ///
    /// # Errors
    ///
    /// Returns `Transient` with code `ConnectFailed` if the thread cannot start.
    pub fn handle(&self) -> Result<&Handle, SinkError> {
        Ok(&self.running()?.handle)
    }

    fn running(&self) -> Result<&Running, SinkError> {
        if let Some(running) = self.running.get() {
            return Ok(running);
        }
        let started = start(self.name).map_err(|error| {
            let text = "cannot start the client's thread: check the limits on threads and files";
            SinkError::transient(Outcome::NotStored, "ConnectFailed", text)
                .with_source(error)
                .or_out_of_files()
        })?;
        // If another caller has started a thread in the meantime, that thread is used, and the one
        // started here is dropped.
        Ok(self.running.get_or_init(|| started))
    }

    /// Runs `work` on the thread, where it continues even if the caller is no longer polled.
    ///
    /// Calls from other threads start in the order of their first poll. Dropping the future cancels
    /// the work, and a panic in it reaches the caller.
    ///
    /// # Errors
    ///
    /// Returns the error of `work` or of [`RuntimeThread::handle`].
    pub async fn run<T, E>(
        &self,
        work: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<SinkError> + Send + 'static,
    {
        let (sender, result) = oneshot::channel();
        let _abort = {
            let work = AssertUnwindSafe(work.in_current_span()).catch_unwind();
            let (call, abort) = abortable(work.map(|ended| drop(sender.send(ended))));
            let _ = self.running()?.calls.send(call.map(drop).boxed());
            AbortOnDrop(abort)
        };

        let ended = result.await.expect("the runtime outlives this borrow");
        ended.unwrap_or_else(|payload| panic::resume_unwind(payload))
    }

    /// Like [`run`](Self::run), but if the caller's Tokio clock is paused, as in a test, the work
    /// stays on the caller's runtime, because no other runtime shares that clock.
    ///
    /// # Errors
    ///
    /// Returns the error of `work` or of [`RuntimeThread::handle`].
    pub async fn run_unless_paused<T, E>(
        &self,
        work: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<SinkError> + Send + 'static,
    {
        match is_clock_real() {
            true => self.run(work.with_current_subscriber()).await,
            false => work.await,
        }
    }
}

/// Whether the current runtime's clock has never been paused.
#[expect(clippy::disallowed_methods, reason = "it compares the two clocks")]
pub(crate) fn is_clock_real() -> bool {
    let (before, now) = (std::time::Instant::now(), Instant::now().into_std());
    if !(before..=std::time::Instant::now()).contains(&now) {
        return false;
    }

    // Real time may just be passing a paused clock, so the clock must also advance.
    while std::time::Instant::now() == now {
        std::hint::spin_loop();
    }
    Instant::now().into_std() > now
}

thread_local! {
    static IS_RUNTIME_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Whether the caller runs on a [`RuntimeThread`], or in one of its blocking tasks. The conformance
/// suite searches the logs of these threads for secrets.
#[must_use]
pub fn is_runtime_thread() -> bool {
    IS_RUNTIME_THREAD.get()
}

fn start(name: &str) -> io::Result<Running> {
    let (sender, started) = mpsc::sync_channel(1);
    let mark = || IS_RUNTIME_THREAD.set(true);
    let mut builder = Builder::new_current_thread();
    builder.enable_all().on_thread_start(mark);

    // The new thread builds the runtime itself. If the caller built it and spawning then failed,
    // the caller would have to drop a runtime, which is not allowed in async code.
    let run = move || match builder.build() {
        Ok(runtime) => {
            mark();
            let (calls, mut called) = unbounded_channel();
            let handle = runtime.handle().clone();
            let _ = sender.send(Ok(Running { handle, calls }));
            runtime.block_on(async {
                while let Some(call) = called.recv().await {
                    tokio::spawn(call);
                }
            });
        }
        Err(error) => drop(sender.send(Err(error))),
    };

    thread::Builder::new().name(name.to_owned()).spawn(run)?;
    started.recv().map_err(io::Error::other)?
}

struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test]
    async fn work_ends_with_its_call_and_tasks_end_with_the_thread() {
        let thread = RuntimeThread::new("test");
        let (held, dropped) = oneshot::channel::<()>();
        let work = pending::<Result<(), SinkError>>().inspect(|_| drop(held));
        assert!(thread.run(work).now_or_never().is_none());
        dropped.await.unwrap_err();

        let task = thread.handle().unwrap().spawn(pending::<()>());
        drop(thread);
        assert!(task.await.unwrap_err().is_cancelled());
    }

    #[tokio::test]
    async fn a_panic_reaches_its_caller_and_the_thread_continues() {
        let thread = RuntimeThread::new("test");
        let panicking = thread.run::<(), SinkError>(async { panic::resume_unwind(Box::new(7_u8)) });
        let payload = AssertUnwindSafe(panicking)
            .catch_unwind()
            .await
            .unwrap_err();
        assert_eq!(payload.downcast_ref(), Some(&7_u8));

        thread.run::<(), SinkError>(async { Ok(()) }).await.unwrap();
    }
}
