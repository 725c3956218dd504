//! `PerRuntimeClient`: a client with a connection pool, for each runtime and for a limited time.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

use super::per_runtime::PerRuntime;

const MAX_AGE: Duration = Duration::from_secs(60);

/// Holds a client that pools connections, such as an HTTP client.
///
/// Each Tokio runtime has its own client, for the reasons that [`PerRuntime`] gives. A client is
/// replaced after one minute, because a busy pool would otherwise never follow a DNS change.
pub struct PerRuntimeClient<T> {
    clients: PerRuntime<Arc<Mutex<Option<Generation<T>>>>>,
}

struct Generation<T> {
    client: T,
    expires: Instant,
}

impl<T> PerRuntimeClient<T> {
    /// Creates a holder without a client. It needs no runtime.
    #[must_use]
    pub fn new() -> Self {
        Self {
            clients: PerRuntime::new(),
        }
    }
}

impl<T: Clone + Send + 'static> PerRuntimeClient<T> {
    /// Returns a clone of the current runtime's client. Call it immediately before each request.
    ///
    /// `build` creates the first client and each replacement. If a replacement cannot be built, the
    /// old client stays for another minute.
    ///
    /// On a current-thread runtime this method yields first, so that the pool notices connections
    /// that the server closed while the runtime was idle.
    ///
    /// # Errors
    ///
    /// Returns the error of `build` if the runtime has no client yet.
    pub async fn get<E>(&self, build: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
            // The first yield lets the runtime poll its sockets, and the second lets it run the
            // tasks that the sockets have woken.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
        }

        let (current, now) = (self.clients.get_or_create(Arc::default), Instant::now());
        let mut current = current.lock().unwrap_or_else(PoisonError::into_inner);
        let client = match &*current {
            Some(current) if now < current.expires => return Ok(current.client.clone()),
            Some(old) => build().unwrap_or_else(|_| old.client.clone()),
            None => build()?,
        };

        let expires = now + MAX_AGE;
        Ok(current
            .insert(Generation { client, expires })
            .client
            .clone())
    }
}

impl<T> Default for PerRuntimeClient<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> fmt::Debug for PerRuntimeClient<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PerRuntimeClient").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_is_replaced_after_a_minute_unless_that_fails() {
        let clients = PerRuntimeClient::new();
        for (seconds, built, expected) in [
            (0, Err(()), Err(())),
            (0, Ok(1), Ok(1)),
            (59, Ok(2), Ok(1)),
            (1, Err(()), Ok(1)),
            (59, Ok(3), Ok(1)),
            (1, Ok(4), Ok(4)),
        ] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            assert_eq!(clients.get(|| built).await, expected);
        }
    }
}
