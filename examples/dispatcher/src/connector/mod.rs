//! Opens connections to the writable server among the configured hosts.

mod endpoint;
mod error;
mod pool;
mod startup;
mod tls;
mod values;
mod verifier;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::config::LoadBalanceHosts;
use tokio_postgres::{Client, Config};

use self::endpoint::{Connection, Endpoint};
use self::error::{ConnectError, HostFailure};
pub(crate) use self::error::{message, no_response};
pub(crate) use self::pool::{DURABLE_COMMITS, Pool};
pub(crate) use self::startup::wait_for_server;
pub(super) use self::values::{Parameter, portable};
use crate::location::Address;

/// For a free connection of the pool, and by default for connecting to one host.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Tries the hosts one by one. Unlike the driver's own loop, it bounds the whole handshake, so that
/// a frozen server cannot hide the others.
pub(super) struct Connector {
    endpoints: Vec<Endpoint>,
    /// The endpoint that last accepted a connection is tried first.
    preferred: AtomicUsize,
    timeout: Duration,
}

impl Connector {
    pub(super) fn new(server: &Config) -> Result<Self, ConnectError> {
        let timeout = server.get_connect_timeout().copied().unwrap_or(TIMEOUT);
        let mut addresses = Address::list(server).map_err(ConnectError::Addresses)?;
        if server.get_load_balance_hosts() == LoadBalanceHosts::Random {
            fastrand::shuffle(&mut addresses);
        }
        let endpoints = addresses
            .into_iter()
            .map(|address| Endpoint::new(server, address, timeout));
        Ok(Self {
            endpoints: endpoints.collect::<Result<_, _>>()?,
            preferred: AtomicUsize::new(0),
            timeout,
        })
    }

    /// Connects without changing the session. The caller drives the connection.
    pub(super) async fn open(&self) -> Result<(Client, Connection), ConnectError> {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        for index in (first..self.endpoints.len()).chain(0..first) {
            let endpoint = &self.endpoints[index];
            let error = match timeout(self.timeout, endpoint.connect()).await {
                Ok(Ok(connected)) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(connected);
                }
                Ok(Err(error)) => Some(error),
                Err(_) => None,
            };
            let host = endpoint.address.to_string();
            failures.push(HostFailure { host, error });
        }
        Err(ConnectError::Hosts(failures))
    }

    /// How long [`Self::open`] can take.
    fn longest_wait(&self) -> Duration {
        self.timeout.saturating_mul(self.endpoints.len() as u32)
    }

    /// Like [`Self::open`], with the connection driven in the background.
    pub(super) async fn client(&self) -> Result<Client, ConnectError> {
        let (client, connection) = self.open().await?;
        tokio::spawn(connection);
        Ok(client)
    }
}
