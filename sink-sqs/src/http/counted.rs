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
    usage: Usage,
    pooled: PooledConnections,
}

/// Who uses a client.
#[derive(Clone, Copy, Debug)]
pub(super) enum Usage {
    /// Its connections count toward the host's share, and the host may close the idle ones.
    Shared,
    /// The long polls of one subscription, which do not count. Hundreds of them would fill the share
    /// for good, and the host would keep closing the connections that settle their messages.
    Polls,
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
        usage: Usage,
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
            counts: Mutex::new(Counts {
                busy,
                idle,
                usage,
                pooled,
            }),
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
        match self.usage {
            Usage::Shared => self.pooled.record(self.busy, self.idle),
            Usage::Polls => {}
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hanging_requests_make_the_host_close_idle_clients_but_long_polls_do_not() {
        for (usage, expected) in [(Usage::Shared, [false, true]), (Usage::Polls, [true, true])] {
            let services = HostServices::new().with_file_limit(64.try_into().unwrap());
            let build = |_| {
                Ok(reqwest::Client::builder()
                    .tls_certs_only([])
                    .build()
                    .unwrap())
            };
            let new =
                |usage| CountedClient::new(MaxIdle::Default(8), usage, &services, build).unwrap();
            let start = |client: &Arc<CountedClient>| Arc::clone(client).checkout(build).unwrap();

            let _waiting = [(); 30].map(|()| start(&new(usage)));
            let settling = [(); 2].map(|()| new(Usage::Shared));
            for client in &settling {
                drop([(); 8].map(|()| start(client)));
            }

            let are_open = settling.map(|it| lock(&it.client).is_some());
            assert_eq!(are_open, expected, "{usage:?}");
        }
    }
}
