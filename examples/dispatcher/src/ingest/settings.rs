//! `[http]`: where hooks come in, and what a request may take.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use dispatch_api::plugin::Problems;
use schemars::JsonSchema;
use serde::Deserialize;

/// `[http]` as it is written.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct RawHttp {
    ip: Option<String>,
    port: Option<u16>,
    prefix: Option<String>,
    max_body_bytes: Option<usize>,
}

/// Where hooks come in, and what their requests may take.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct HttpSettings {
    /// Where to listen. Default: port 4000 of all IPv4 addresses.
    pub address: SocketAddr,
    /// What the path of a source begins with. Default: `/webhooks`.
    pub prefix: String,
    /// The longest body. Default: 8,000,000.
    pub max_body_bytes: usize,
    /// Bytes of all bodies that are not answered yet. Default: 256 MiB.
    pub max_memory: usize,
    /// Connections at once; fewer where the process may not open as many files. Default: 20,000.
    pub max_connections: usize,
    /// From the end of the headers to the end of the body. Default: 30 s.
    pub body_timeout: Duration,
    /// For the headers, and between two parts of a body. Default: 10 s.
    pub read_timeout: Duration,
    /// From the request to stop, when `/ready` begins to say so, to the end of listening.
    /// Default: 5 s.
    pub drain_delay: Duration,
}

impl Default for HttpSettings {
    fn default() -> Self {
        Self {
            address: SocketAddr::from((Ipv4Addr::UNSPECIFIED, 4000)),
            prefix: "/webhooks".to_owned(),
            max_body_bytes: 8_000_000,
            max_memory: 256 << 20,
            max_connections: 20_000,
            body_timeout: Duration::from_secs(30),
            read_timeout: Duration::from_secs(10),
            drain_delay: Duration::from_secs(5),
        }
    }
}

/// Half the memory for bodies.
const LARGEST_BODY: usize = 128 << 20;

impl RawHttp {
    pub(crate) fn validate(self, problems: &mut Problems) -> HttpSettings {
        let mut settings = HttpSettings::default();
        if let Some(ip) = self.ip {
            match ip.parse::<IpAddr>() {
                Ok(ip) => settings.address.set_ip(ip),
                Err(_) => problems.add("http.ip", "expected an IP address, such as 0.0.0.0 or ::"),
            }
        }
        if let Some(port) = self.port {
            settings.address.set_port(port);
        }
        if let Some(prefix) = self.prefix {
            if !prefix.starts_with('/') || prefix.ends_with('/') || prefix.contains(['?', '#']) {
                let text = "expected a path such as /webhooks, without a `/` at its end";
                problems.add("http.prefix", text);
            }
            settings.prefix = prefix;
        }
        if let Some(bytes) = self.max_body_bytes {
            if !(1..=LARGEST_BODY).contains(&bytes) {
                problems.add(
                    "http.max_body_bytes",
                    format!("expected 1 to {LARGEST_BODY}"),
                );
            }
            settings.max_body_bytes = bytes;
        }
        settings
    }
}
