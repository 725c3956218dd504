//! The servers that a PostgreSQL configuration lists.

use std::fmt;
use std::net::IpAddr;

use tokio_postgres::Config;
use tokio_postgres::config::Host;

pub(super) const DEFAULT_PORT: u16 = 5432;

pub(crate) struct Address {
    pub host: Host,
    /// Used instead of resolving `host`.
    pub hostaddr: Option<IpAddr>,
    pub port: u16,
}

impl Address {
    /// Pairs the hosts with their ports and IP addresses.
    pub(crate) fn list(config: &Config) -> Result<Vec<Self>, &'static str> {
        let (ips, ports) = (config.get_hostaddrs(), config.get_ports());
        let hosts = match config.get_hosts() {
            [] => ips.iter().map(|ip| Host::Tcp(ip.to_string())).collect(),
            hosts => hosts.to_vec(),
        };

        if hosts.is_empty() {
            return Err("expected a `host`");
        }
        if !ips.is_empty() && ips.len() != hosts.len() {
            return Err("expected one `hostaddr` for each host");
        }
        if ports.len() > 1 && ports.len() != hosts.len() {
            return Err("expected one `port` for all hosts, or one for each");
        }

        let addresses = hosts.into_iter().enumerate().map(|(index, host)| Self {
            host,
            hostaddr: ips.get(index).copied(),
            port: *ports.get(index).or(ports.first()).unwrap_or(&DEFAULT_PORT),
        });
        Ok(addresses.collect())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Host::Tcp(ipv6) if ipv6.contains(':') => write!(f, "[{ipv6}]:{}", self.port),
            Host::Tcp(name) => write!(f, "{name}:{}", self.port),
            Host::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}
