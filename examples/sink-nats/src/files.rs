//! Reads the files that a link needs for each connection.
//!
//! A read cannot be cancelled. If a file hangs, each retry would therefore occupy another blocking
//! thread, until none remains for the name lookups of other links.

use std::convert::Infallible;
use std::path::Path;

use dispatch_api::plugin::Pool;
use tokio::sync::Mutex;
use tokio::task::{JoinError, spawn_blocking};

/// Lets one link have one read of each file in progress.
#[derive(Default)]
pub(crate) struct Files {
    locks: Pool,
}

impl Files {
    /// Runs `read`, which blocks while it reads `path`, once the earlier read of that file has ended.
    ///
    /// # Errors
    ///
    /// Fails if the runtime is shutting down.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        path: &Path,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        // A file that replaces a hanging one must not wait for it. Asking for its time can hang too.
        let (name, path) = (path.display().to_string(), path.to_owned());
        let inspect = move || path.metadata().and_then(|it| it.modified()).ok();
        let modified = self.run_alone(&name, inspect).await?;

        self.run_alone(&format!("{name} {modified:?}"), read).await
    }

    async fn run_alone<T: Send + 'static>(
        &self,
        key: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let make = || Ok::<_, Infallible>(Mutex::new(()));
        let Ok(lock) = self.locks.get_or_try_create(key, make);
        let guard = lock.lock_owned().await;

        // The thread holds the lock, because it can outlast this future.
        let running = spawn_blocking(move || {
            let _guard = guard;
            work()
        });
        running.await
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::mpsc;
    use std::time::Duration;

    use tokio::sync::oneshot;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_cancelled_read_delays_only_its_own_file_and_only_until_it_returns() {
        let directory = tempfile::tempdir().unwrap();
        let [path, other] = ["a", "b"].map(|name| directory.path().join(name));
        let files = Files::default();

        let (begin, began) = oneshot::channel();
        let (recover, recovered) = mpsc::channel::<()>();
        let hang = move || {
            begin.send(()).unwrap();
            recovered.recv().unwrap_err();
        };
        tokio::select! {
            _ = files.read(&path, hang) => unreachable!("the read hangs"),
            _ = began => {}
        }

        let mut retry = pin!(files.read(&path, || "retry"));
        let waited = timeout(Duration::from_millis(100), &mut retry).await;
        waited.unwrap_err();
        assert_eq!(files.read(&other, || "other").await.unwrap(), "other");

        drop(recover);
        assert_eq!(retry.await.unwrap(), "retry");
    }
}
