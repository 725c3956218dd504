//! `[rate_limits]`: each tenant's ingest rate and backlog size.
//!
//! Duplicates count toward `rate`, but rejected and quarantined requests do not.
//!
//! Each pending or dead-lettered delivery counts toward `max_backlog_bytes` with the size of its
//! body, or 512 bytes if that is more. A burst can overshoot the limit. The deliveries of a replay,
//! a resend or a release from quarantine do not count.

use std::collections::{BTreeMap, HashMap};

use dispatch_api::plugin::Problems;
use schemars::JsonSchema;
use serde::Deserialize;

use super::limiter::Rate;

/// Quotas per tenant. A hook over its tenant's quota gets 429 with `Retry-After`.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct RawRateLimits {
    /// The quota of each tenant. Default: no limit.
    default: RawQuota,
    /// Quotas by tenant name. A limit that an entry omits comes from `default`.
    tenants: BTreeMap<String, RawQuota>,
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RawQuota {
    /// Hooks per second that each node accepts, 0.001 to 1,000,000. Default: no limit.
    #[schemars(range(min = 0.001, max = 1_000_000))]
    rate: Option<f64>,
    /// Hooks accepted at once before `rate` applies, 1 or more. Default: `rate`, rounded up.
    #[schemars(range(min = 1))]
    burst: Option<u32>,
    /// Bytes of pending and dead-lettered deliveries, across all nodes, at which new hooks are
    /// rejected; 1 or more. The size is an estimate that can briefly be too high or too low.
    /// Default: no limit.
    #[schemars(range(min = 1))]
    max_backlog_bytes: Option<u64>,
}

/// The validated quotas of all tenants.
#[derive(Clone, Debug, Default)]
pub(crate) struct Quotas {
    default: Quota,
    tenants: HashMap<String, Quota>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Quota {
    pub(super) rate: Option<Rate>,
    pub(super) max_backlog_bytes: Option<u64>,
}

impl Quotas {
    pub(super) fn of(&self, tenant: &str) -> Quota {
        self.tenants.get(tenant).copied().unwrap_or(self.default)
    }
}

impl RawRateLimits {
    pub(crate) fn validate(&self, problems: &mut Problems) -> Quotas {
        let default = self.default.validate(Quota::default(), "default", problems);
        let tenants = self.tenants.iter().map(|(tenant, quota)| {
            let quota = quota.validate(default, &format!("tenants.{tenant}"), problems);
            (tenant.clone(), quota)
        });
        Quotas {
            default,
            tenants: tenants.collect(),
        }
    }
}

impl RawQuota {
    fn validate(&self, default: Quota, path: &str, problems: &mut Problems) -> Quota {
        let own = self.rate.map(|per_second| Rate {
            per_second,
            burst: per_second.ceil() as u32,
        });
        let rate = own.or(default.rate).map(|rate| Rate {
            burst: self.burst.unwrap_or(rate.burst),
            ..rate
        });
        if rate.is_none() && self.burst.is_some() {
            problems.add(format!("rate_limits.{path}.rate"), "required with `burst`");
        }
        Quota {
            rate,
            max_backlog_bytes: self.max_backlog_bytes.or(default.max_backlog_bytes),
        }
    }
}
