//! Runs a part of a case on another runtime, and leaves that runtime idle.

use std::error::Error;

use dispatch_api::plugin::ErrorChain;
use tokio::runtime::{Builder, Runtime};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout};

use super::context::Context;
use super::failure::{Checked, Failure};
use super::profile::Clock;

pub(super) type BoxError = Box<dyn Error + Send + Sync>;

const FIRST_USE: &str = "the calls on the first runtime";

/// Keeps a runtime alive without running it. Unlike the runtime, it can be dropped in a task.
pub(super) struct IdleRuntime(Option<Runtime>);

impl Drop for IdleRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Runs `work` on a new runtime, and returns the idle runtime and the output. It uses another
/// thread, because the fixture's server may run on this one.
pub(super) async fn on_new_runtime<T: Send + 'static>(
    context: &Context<'_>,
    work: impl Future<Output = Result<T, BoxError>> + Send + 'static,
) -> Checked<(IdleRuntime, T)> {
    context.step(FIRST_USE);
    let is_paused = context.profile.clock == Clock::Paused;
    let (now, limit) = (Instant::now(), context.profile.patience());
    let running = spawn_blocking(move || {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .start_paused(is_paused)
            .build()
            .map_err(|error| Failure::of_kit("build a runtime", error.to_string()))?;

        let output = runtime
            .block_on(async {
                // Each runtime has its own paused clock.
                sleep_until(now).await;
                timeout(limit, work).await?
            })
            .map_err(|error| Failure::new(FIRST_USE, "Ok", ErrorChain(&*error).to_string()))?;
        Ok((IdleRuntime(Some(runtime)), output))
    });

    running
        .await
        .map_err(|error| Failure::of_kit(FIRST_USE, error.to_string()))?
}
