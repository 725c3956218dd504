//! Counts requests by tenant and outcome, without looking a counter up by its labels each time.

use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock};

use metrics::{Counter, Histogram, SharedString, counter, histogram};

/// What became of a request whose source was found and whose body was read.
#[derive(Clone, Copy)]
pub(super) enum Outcome {
    Committed,
    Duplicate,
    Rejected,
    Overload,
    StoreUnavailable,
}

const OUTCOMES: [&str; 5] = [
    "committed",
    "duplicate",
    "rejected",
    "overload",
    "store_unavailable",
];

/// The tenants that are counted by name; all later ones are `other`.
const MOST_TENANTS: usize = 1_000;

/// The counters of one tenant.
pub(super) struct TenantMeters {
    pub(super) tenant: SharedString,
    requests: [Counter; OUTCOMES.len()],
}

impl TenantMeters {
    fn new(tenant: String) -> Arc<Self> {
        let tenant = SharedString::from(tenant);
        Arc::new(Self {
            requests: OUTCOMES.map(|outcome| {
                counter!(
                    "ankusa_ingest_requests_total",
                    "tenant_id" => tenant.clone(),
                    "outcome" => outcome,
                )
            }),
            tenant,
        })
    }

    pub(super) fn count(&self, outcome: Outcome) {
        self.requests[outcome as usize].increment(1);
    }
}

pub(super) struct Meters {
    tenants: RwLock<HashMap<String, Arc<TenantMeters>>>,
    pub(super) duration: Histogram,
}

impl Meters {
    /// Meters of the recorder that is installed now, with those of `default` at 0.
    pub(super) fn new() -> Self {
        let meters = Self {
            tenants: RwLock::default(),
            duration: histogram!("ankusa_ingest_duration_seconds"),
        };
        meters.of("default", true);
        meters
    }

    /// The meters of a tenant. Until one `is_proven` by a hook that was accepted, it counts as
    /// `other`: strangers make up names.
    pub(super) fn of(&self, tenant: &str, is_proven: bool) -> Arc<TenantMeters> {
        let known = self.tenants.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(meters) = known.get(tenant) {
            return Arc::clone(meters);
        }
        let tenant = match is_proven && known.len() < MOST_TENANTS {
            true => tenant,
            false => "other",
        };
        drop(known);
        let mut known = self.tenants.write().unwrap_or_else(PoisonError::into_inner);
        let meters = known.entry(tenant.to_owned());
        Arc::clone(meters.or_insert_with_key(|tenant| TenantMeters::new(tenant.clone())))
    }
}
