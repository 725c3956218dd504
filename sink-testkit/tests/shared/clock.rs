//! A clock for tests that combine sockets with short timeouts. Each test program includes this file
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
