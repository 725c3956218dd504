//! Runs one conformance case.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::runtime::Builder;
use tokio::time::timeout;

use super::case::Case;
use super::context::Context;
use super::failure::{Checked, Failure, FailureKind};
use super::fixture::Adapter;
use super::profile::{Clock, Profile};
use super::progress::Progress;

/// The real time after which a case counts as hanging. The longest cases need ten seconds, and
/// over a minute on a busy machine.
const HANG_TIMEOUT: Duration = Duration::from_secs(240);
/// The time after which a case's thread is abandoned. The timeout on the case's own runtime is not
/// enough, because it may never expire if the clock is paused or the thread is blocked.
pub(super) const THREAD_TIMEOUT: Duration = Duration::from_secs(270);
/// The attempts of a case with [`Profile::delivers_inexactly`].
const INEXACT_ATTEMPTS: usize = 5;
/// The attempts of a case whose failures a busy machine can explain.
const TIMING_ATTEMPTS: usize = 3;

/// Runs a case in one mode of an adapter, on its own runtime and thread.
///
/// A case that hangs fails with the step at which it hung. It fails after at most 270 s of real
/// time. If it is still running then, its thread is abandoned.
///
/// On a real clock, a case that only misses a time limit has three attempts, because a busy machine
/// can cause that too.
pub fn run_case(adapter: &Arc<dyn Adapter>, profile: &Profile, case: &Case, seed: u64) -> Checked {
    run_case_within(
        THREAD_TIMEOUT,
        adapter,
        profile,
        case,
        seed,
        &Progress::new(),
    )
}

/// Like [`run_case`], but with the given limit in real time.
pub(super) fn run_case_within(
    limit: Duration,
    adapter: &Arc<dyn Adapter>,
    profile: &Profile,
    case: &Case,
    seed: u64,
    progress: &Progress,
) -> Checked {
    let mut attempts = 1;
    loop {
        match run_once(limit, adapter, profile, case, seed, progress) {
            Err(failure) if attempts < max_attempts(profile, &failure) => {
                progress.repeat_after(failure);
                attempts += 1;
            }
            Err(failure) if attempts > 1 && failure.kind() == FailureKind::Subject => {
                return Err(failure.with_note(&format!("the case failed {attempts} times")));
            }
            result => return result,
        }
    }
}

/// Returns the number of attempts after which this failure is blamed on the plugin.
fn max_attempts(profile: &Profile, failure: &Failure) -> usize {
    if failure.kind() != FailureKind::Subject {
        1
    } else if profile.delivers_inexactly && profile.plugin.is_none() {
        INEXACT_ATTEMPTS
    } else if failure.is_timing() && profile.clock == Clock::Real {
        TIMING_ATTEMPTS
    } else {
        1
    }
}

fn run_once(
    limit: Duration,
    adapter: &Arc<dyn Adapter>,
    profile: &Profile,
    case: &Case,
    seed: u64,
    progress: &Progress,
) -> Checked {
    let play = case.played_by(profile)?;
    let _files = super::files::reserve(profile);

    let (adapter, profile) = (Arc::clone(adapter), profile.clone());
    let now = progress.clone();
    let (result, played) = mpsc::sync_channel(1);
    let job = move || {
        let case = async {
            now.step("build the fixture".to_owned());
            let fixture = {
                let _fixtures = now.fixture();
                adapter.fixture(&profile).await
            };
            let fixture =
                fixture.map_err(|error| Failure::of_kit("build the fixture", error.to_string()))?;
            let context = Context::new(&*fixture, &profile, seed, &now);
            context.conclude(play(&context).await)
        };
        // The send fails if the limit has expired, because the receiver has been dropped.
        let _ = result.send(on_a_runtime(profile.clock, &now, case));
    };

    // If the thread cannot start, the sender is dropped and the receive below fails.
    let _ = thread::Builder::new().name("case".to_owned()).spawn(job);
    match played.recv_timeout(limit) {
        Ok(result) => result,
        Err(RecvTimeoutError::Timeout) => Err(progress.hangs(&format!("{limit:?} of real time"))),
        Err(RecvTimeoutError::Disconnected) => Err(panicked()),
    }
}

/// Runs a case on a new runtime. Returns a failure if the case times out or panics.
pub(super) fn on_a_runtime(
    clock: Clock,
    now: &Progress,
    case: impl Future<Output = Checked>,
) -> Checked {
    let budget = match clock {
        Clock::Paused => Duration::from_secs(24 * 3600),
        Clock::Real => HANG_TIMEOUT,
    };
    let runtime = Builder::new_current_thread()
        .enable_all()
        .start_paused(clock == Clock::Paused)
        .build()
        .map_err(|error| Failure::of_kit("build a runtime", error.to_string()))?;

    let in_time = async {
        // Pinning keeps the future alive after the timeout, so that `hangs` can see which fixture
        // calls are still running.
        let mut case = pin!(timeout(budget, case));
        let result = case.as_mut().await;
        result.unwrap_or_else(|_| Err(now.hangs(&format!("{budget:?}"))))
    };
    let result = runtime.block_on(AssertUnwindSafe(in_time).catch_unwind());
    // Tasks that this case leaves running must not delay the next case.
    runtime.shutdown_background();
    result.unwrap_or_else(|_| Err(panicked()))
}

fn panicked() -> Failure {
    Failure::of_kit("panic", "the case panicked; the panic is printed above")
}
