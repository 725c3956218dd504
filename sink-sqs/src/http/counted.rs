//! Counts a client's connections toward the host's share of open files.
//!
//! reqwest neither reports its connections nor closes a chosen one. Their number is therefore
//! estimated from the requests in flight, and the idle ones are closed by dropping the client.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dispatch_api::plugin::{HostServices, PooledConnections, Problems};

/// A client for one endpoint, which is built again after the host has closed its connections.
pub(super) struct CountedClient {
    /// `None` from when the host has closed the connections until the next request.
    client: Arc<Mutex<Option<reqwest::Client>>>,
    max_idle: usize,
    counts: Mutex<Counts>,
}

struct Counts {
    busy: usize,
    idle: usize,
    pooled: PooledConnections,
}

/// The most idle connections of one client.
#[derive(Clone, Copy, Debug)]
pub(super) enum MaxIdle {
    Configured(usize),
    /// A low limit of open files reduces it.
    Default(usize),
}

/// A client for one request. Keep it until the response has been read.
pub(crate) struct Checkout {
    pub(crate) client: reqwest::Client,
    counted: Arc<CountedClient>,
}

impl CountedClient {
    /// `build` gets the most idle connections that the client may keep.
    pub(super) fn new(
        max_idle: MaxIdle,
        services: &HostServices,
        build: impl FnOnce(usize) -> Result<reqwest::Client, Problems>,
    ) -> Result<Arc<Self>, Problems> {
        let client = Arc::new(Mutex::new(None));
        let unwanted = Arc::clone(&client);
        // The requests in flight have clones of the client, and finish.
        let pooled = services.pooled_connections(move || *lock(&unwanted) = None);
        let max_idle = match max_idle {
            MaxIdle::Configured(count) => count,
            MaxIdle::Default(count) => count.min(pooled.max_idle()),
        };

        *lock(&client) = Some(build(max_idle)?);
        let (busy, idle) = (0, 0);
        Ok(Arc::new(Self {
            client,
            max_idle,
            counts: Mutex::new(Counts { busy, idle, pooled }),
        }))
    }

    /// Counts a request. `build` is as in [`CountedClient::new`].
    pub(super) fn checkout(
        self: Arc<Self>,
        build: impl FnOnce(usize) -> Result<reqwest::Client, Problems>,
    ) -> Result<Checkout, Problems> {
        let mut counts = lock(&self.counts);
        let client = match &mut *lock(&self.client) {
            Some(client) => client.clone(),
            closed => {
                counts.idle = 0;
                closed.insert(build(self.max_idle)?).clone()
            }
        };

        counts.busy += 1;
        counts.idle = counts.idle.saturating_sub(1);
        counts.record();
        drop(counts);
        Ok(Checkout {
            client,
            counted: self,
        })
    }
}

impl Drop for Checkout {
    fn drop(&mut self) {
        let mut counts = lock(&self.counted.counts);
        counts.busy -= 1;
        counts.idle = match *lock(&self.counted.client) {
            Some(_) => self.counted.max_idle.min(counts.idle + 1),
            None => 0,
        };
        counts.record();
    }
}

impl Counts {
    fn record(&mut self) {
        self.pooled.record(self.busy, self.idle);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
