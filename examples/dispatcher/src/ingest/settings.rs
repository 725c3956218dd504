//! `[http]` and `[quarantine]`: the ingest listener and its limits.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use dispatch_api::plugin::Problems;
use schemars::JsonSchema;
use serde::Deserialize;
use url::Url;

use super::limiter::Rate;

/// The listener that receives hooks.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct RawHttp {
    /// The IP address to listen on. Default: `0.0.0.0`.
    ip: Option<String>,
    /// The TCP port; 0 picks a free one. Default: 4000.
    port: Option<u16>,
    /// The path that source URLs start with. Default: `/webhooks`.
    prefix: Option<String>,
    /// The base URL at which senders reach this listener, such as `https://hooks.example.com`.
    /// Required by sources whose signature covers the URL. Default: none.
    public_url: Option<String>,
    /// The largest request body in bytes, 1 to 128 MiB. Default: 25 MiB.
    max_body_bytes: Option<usize>,
    /// The maximum number of open connections, 1 to 1,000,000. At the limit, the one that has been
    /// idle longest is closed for a new one. The limit of open files can reduce it to between a quarter
    /// and a half of that limit. Default: 20,000.
    #[schemars(range(min = 1, max = 1_000_000))]
    max_connections: Option<usize>,
    /// How long a connection stays open between requests, in milliseconds, up to 24 hours. It must
    /// exceed the load balancer's idle timeout. Default: 620,000.
    #[schemars(range(min = 1, max = 86_400_000))]
    idle_timeout_ms: Option<u64>,
    /// How long hooks are still accepted after a shutdown signal, while `/ready` fails, in
    /// milliseconds, up to an hour. Default: 5,000.
    #[schemars(range(min = 0, max = 3_600_000))]
    drain_delay_ms: Option<u64>,
}

/// The address and limits of the listener that receives hooks.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct HttpSettings {
    /// The address to listen on. Default: port 4000 of all IPv4 addresses.
    pub address: SocketAddr,
    /// The path that source URLs start with. Default: `/webhooks`.
    pub prefix: String,
    /// The part of a source's public URL that precedes `prefix`, without a trailing slash.
    pub public_url: Option<String>,
    /// The maximum size of a request body, in bytes. Default: 25 MiB.
    pub max_body_bytes: usize,
    /// The maximum total size of the bodies of all requests in flight, in bytes. Default: 256 MiB.
    pub max_memory: usize,
    /// The maximum number of open connections. A low open-file limit reduces it. Default: 20,000.
    pub max_connections: usize,
    /// The timeout for receiving a body, counted from the end of the headers. Default: 30 s.
    pub body_timeout: Duration,
    /// The timeout for receiving the headers, and between two chunks of a body. Default: 10 s.
    pub read_timeout: Duration,
    /// How long a connection stays open between requests. Default: 620 s.
    pub idle_timeout: Duration,
    /// How long `/ready` reports a shutdown before the listener closes. Default: 5 s.
    pub drain_delay: Duration,
    pub(crate) quarantine: QuarantineSettings,
}

impl Default for HttpSettings {
    fn default() -> Self {
        Self {
            address: SocketAddr::from((Ipv4Addr::UNSPECIFIED, 4000)),
            prefix: "/webhooks".to_owned(),
            public_url: None,
            // GitHub sends up to 25 MB, and does not retry a rejected hook.
            max_body_bytes: 25 << 20,
            max_memory: 256 << 20,
            max_connections: 20_000,
            body_timeout: Duration::from_secs(30),
            read_timeout: Duration::from_secs(10),
            // Google Cloud's load balancers keep idle connections for 600 s.
            idle_timeout: Duration::from_secs(620),
            drain_delay: Duration::from_secs(5),
            quarantine: RawQuarantine::default().validate(),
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
                let text = "expected a path such as /webhooks, without a trailing slash";
                problems.add("http.prefix", text);
            }
            settings.prefix = prefix;
        }

        if let Some(url) = &self.public_url {
            // Signatures cover the URL as it is written, so it is not normalized.
            let url = url.trim().trim_end_matches('/');
            if !is_base_url(url) {
                let text = "expected a URL such as https://hooks.example.com, without credentials or a query";
                problems.add("http.public_url", text);
            }
            settings.public_url = Some(url.to_owned());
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

        let millis = |millis: Option<u64>, default| millis.map_or(default, Duration::from_millis);
        settings.max_connections = self.max_connections.unwrap_or(settings.max_connections);
        settings.idle_timeout = millis(self.idle_timeout_ms, settings.idle_timeout);
        settings.drain_delay = millis(self.drain_delay_ms, settings.drain_delay);
        settings
    }
}

fn is_base_url(url: &str) -> bool {
    (url.starts_with("https://") || url.starts_with("http://"))
        && !url.contains(['?', '#', '@', ' '])
        && Url::parse(url).is_ok()
}

/// Limits on the requests stored by `on_verify_failure = "quarantine"`.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct RawQuarantine {
    /// Requests per second that each node quarantines for one source, 0.001 to 1,000,000.
    /// Default: 100.
    #[schemars(range(min = 0.001, max = 1_000_000))]
    rate: Option<f64>,
    /// Requests of one source quarantined at once before `rate` applies, 1 or more. Default: 5,000.
    #[schemars(range(min = 1))]
    burst: Option<u32>,
    /// The size of the quarantine in bytes, 1 or more. Default: 1 GiB.
    #[schemars(range(min = 1))]
    max_bytes: Option<u64>,
    /// The bytes that one source may use, 1 or more. Default: half of `max_bytes`.
    #[schemars(range(min = 1))]
    max_source_bytes: Option<u64>,
    /// Days until a quarantined request is deleted, 1 to 366. Default: 14.
    #[schemars(range(min = 1, max = 366))]
    retention_days: Option<u64>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct QuarantineSettings {
    pub(super) rate: Rate,
    pub(super) max_bytes: u64,
    pub(super) max_source_bytes: u64,
    pub(super) retention: Duration,
}

impl RawQuarantine {
    /// Applies the defaults. The schema has checked the ranges.
    pub(crate) fn validate(&self) -> QuarantineSettings {
        let max_bytes = self.max_bytes.unwrap_or(1 << 30);
        QuarantineSettings {
            rate: Rate {
                per_second: self.rate.unwrap_or(100.0),
                burst: self.burst.unwrap_or(5_000),
            },
            max_bytes,
            max_source_bytes: self.max_source_bytes.unwrap_or(max_bytes.div_ceil(2)),
            retention: Duration::from_secs(self.retention_days.unwrap_or(14) * 86_400),
        }
    }
}
