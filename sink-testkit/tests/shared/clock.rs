//! Clocks for tests that combine sockets with short timeouts. Each test program includes this file
//! with `#[path]`.

use std::time::Duration;

/// Makes the clock of this single-threaded runtime advance only while its tasks are waiting, and
/// never faster than real time. Neither slow code nor a busy machine can then trigger a timeout,
/// as long as the server runs on this runtime too.
///
/// A paused clock alone would jump to the next timeout whenever a task waits for a socket.
pub(crate) fn count_only_idle_time() {
    const TICK: Duration = Duration::from_millis(1);

    tokio::time::pause();
    tokio::spawn(async {
        loop {
            std::thread::park_timeout(TICK);
            tokio::time::sleep(TICK).await;
        }
    });
}

/// Builds a runtime whose paused clock jumps to the next timer, but only after its tasks have
/// exchanged their pending data. Minutes pass in milliseconds, however busy the machine is.
///
/// Both ends of every connection must run on this runtime, and every round trip must include a
/// timer. It needs Linux, where a write to a loopback socket makes its peer ready at once.
#[cfg(target_os = "linux")]
pub(crate) fn runtime_that_skips_idle_time() -> tokio::runtime::Runtime {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    /// Exceeds the longest chain of socket events between two timers, such as a response that leads
    /// to a new connection and a request.
    const POLLS_PER_JUMP: u64 = 8;

    let wakeup = Arc::new(tokio::sync::Notify::new());
    let woken = Arc::clone(&wakeup);
    let parks = AtomicU64::new(1);

    // If this hook wakes a task, Tokio polls the sockets without advancing the clock.
    let before_parking = move || {
        let park = parks.fetch_add(1, Ordering::Relaxed);
        if !park.is_multiple_of(POLLS_PER_JUMP) {
            wakeup.notify_one();
        }
    };

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .on_thread_park(before_parking)
        .build()
        .unwrap();
    runtime.spawn(async move {
        loop {
            woken.notified().await;
        }
    });
    runtime
}
