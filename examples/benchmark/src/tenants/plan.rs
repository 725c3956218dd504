//! The parameters of a trial, which the benchmark passes to its client.

use std::num::NonZeroUsize;
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use serde::{Deserialize, Serialize};

use crate::workload::{self, HOOK_BYTES};

pub(super) const SOURCE: &str = "shop";
const ZIPF_CALLERS: usize = 256;
const TENANT_PREFIX: &str = "tenant-";

/// How callers choose their tenants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(super) enum Load {
    /// Each send draws a tenant; the one of rank n has a weight of 1/n
    Zipf,
    /// Each caller keeps one tenant, and each tenant has a caller
    Each,
}

#[derive(Clone, Copy, Debug, Args, Serialize, Deserialize)]
pub(super) struct Settings {
    /// The client's limit of open files
    #[arg(long, default_value_t = 1_024)]
    pub(super) files: u64,
    /// The round trip to the server, in milliseconds
    #[arg(long, default_value_t = 0)]
    round_trip_ms: u16,
    /// The number of Kafka brokers
    #[arg(long, default_value_t = 3, value_parser = value_parser!(i32).range(1..))]
    pub(super) brokers: i32,
    /// The number of partitions of each Kafka topic
    #[arg(long, default_value_t = 1, value_parser = value_parser!(i32).range(1..))]
    pub(super) partitions: i32,
    /// How callers choose their tenants
    #[arg(long, value_enum, default_value_t = Load::Zipf)]
    pub(super) load: Load,
    /// The total number of callers; default: 256, or one per tenant with `--load each`
    #[arg(long)]
    callers: Option<NonZeroUsize>,
    /// The key `concurrency` of each sink; default: the plugin's own
    #[arg(long)]
    pub(super) concurrency: Option<NonZeroUsize>,
    /// The concurrency of each Consumer; default: the Consumer's own
    #[arg(long)]
    pub(super) handlers: Option<NonZeroUsize>,
    /// How long the cold start, or any later send, may take
    #[arg(long, default_value_t = 120, value_parser = value_parser!(u16).range(1..))]
    limit_seconds: u16,
    /// How long the steady load is measured; 0 omits it
    #[arg(long, default_value_t = 3)]
    seconds: u16,
    /// How long the idle client is measured; 0 omits it
    #[arg(long, default_value_t = 2)]
    idle_seconds: u16,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) tenants: usize,
    pub(super) settings: Settings,
}

impl Plan {
    pub(super) fn callers(&self) -> usize {
        let chosen = self.settings.callers.map(NonZeroUsize::get);
        match self.settings.load {
            Load::Zipf => chosen.unwrap_or(ZIPF_CALLERS),
            Load::Each => chosen.unwrap_or_default().max(self.tenants),
        }
    }

    pub(super) fn round_trip(&self) -> Duration {
        Duration::from_millis(self.settings.round_trip_ms.into())
    }

    pub(super) fn limit(&self) -> Duration {
        Duration::from_secs(self.settings.limit_seconds.into())
    }

    pub(super) fn steady_time(&self) -> Duration {
        Duration::from_secs(self.settings.seconds.into())
    }

    pub(super) fn idle_time(&self) -> Duration {
        Duration::from_secs(self.settings.idle_seconds.into())
    }
}

/// Returns a tenant's id, which also names its queue, path, subject, user or topic.
pub(super) fn tenant_id(tenant: usize) -> String {
    format!("{TENANT_PREFIX}{tenant}")
}

/// Returns the tenant whose id ends this URL.
pub(super) fn tenant_of(url: &str) -> Option<usize> {
    url.rsplit_once(TENANT_PREFIX)?.1.parse().ok()
}

/// Returns the body of every message.
pub(super) fn body() -> String {
    let bytes = workload::body(HOOK_BYTES, &mut fastrand::Rng::with_seed(0));
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Waits for a round trip. Even a sleep of zero would wait for the timer's next millisecond.
pub(super) async fn delay(round_trip: Duration) {
    if !round_trip.is_zero() {
        tokio::time::sleep(round_trip).await;
    }
}
