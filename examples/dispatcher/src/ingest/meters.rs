//! Metrics and warnings about requests, with bounded label values and log volume.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Once, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use dispatch_api::plugin::RateLimitedLog;
use metrics::{Counter, Histogram, SharedString, counter, histogram};

use super::source::{OnFailure, Source};
use super::sources::{Endpoint, Sources};
use super::verify::{Reason, Verifier};
use crate::tenant::DEFAULT_TENANT;

/// The label of the tenants and sources beyond these limits.
const OTHER: &str = "other";
const MAX_TENANTS: usize = 1_000;
const MAX_SOURCES: usize = 300;
/// Sources whose counters exist from the start. The remaining labels go to sources that fail.
const PREREGISTERED_SOURCES: usize = 100;

/// The error codes of requests that are refused before their body has been read.
const REFUSALS: [&str; 8] = [
    "body_read_failed",
    "loop_detected",
    "method_not_allowed",
    "overload",
    "payload_too_large",
    "request_timeout",
    "source_unavailable",
    "unknown_source",
];

/// The result of a request whose source was found and whose body was read.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Outcome {
    Committed,
    Duplicate,
    Rejected,
    Overload,
    StoreUnavailable,
    Handshake,
    Quarantined,
    QuarantineFull,
    QuarantineRateLimited,
    RateLimited,
    TenantOverload,
}

/// In the order of `Outcome`.
const OUTCOMES: [&str; 11] = [
    "committed",
    "duplicate",
    "rejected",
    "overload",
    "store_unavailable",
    "handshake",
    "quarantined",
    "quarantine_full",
    "quarantine_rate_limited",
    "rate_limited",
    "tenant_overload",
];

impl Outcome {
    /// The metric label, and the error code if there is one.
    pub(super) fn code(self) -> &'static str {
        OUTCOMES[self as usize]
    }

    pub(super) fn warning(self) -> Option<&'static str> {
        Some(match self {
            Self::QuarantineFull => "the quarantine is full; release or delete its entries",
            Self::QuarantineRateLimited => "they fail verification faster than quarantine.rate",
            Self::RateLimited => "the tenant is over its rate limit",
            Self::TenantOverload => "the tenant's backlog has reached max_backlog_bytes",
            _ => return None,
        })
    }
}

pub(super) struct Meters {
    tenants: ByLabel<TenantMeters>,
    sources: ByLabel<SourceMeters>,
    duration: Histogram,
    warnings: [RateLimitedLog; OUTCOMES.len()],
}

impl Meters {
    /// Registers the counters at zero, because `increase` misses the first value of a series.
    pub(super) fn new(sources: &Sources) -> Self {
        let meters = Self {
            tenants: ByLabel::new(MAX_TENANTS, TenantMeters::new),
            sources: ByLabel::new(MAX_SOURCES, SourceMeters::new),
            duration: histogram!("ankusa_ingest_duration_seconds"),
            warnings: Default::default(),
        };

        for reason in REFUSALS {
            refused(reason).increment(0);
        }
        meters.tenants.get(DEFAULT_TENANT, true);
        for source in sources.sample(PREREGISTERED_SOURCES) {
            meters.sources.get(&source.id, true);
            let tenant = source.tenant.as_deref().unwrap_or(DEFAULT_TENANT);
            if let Some(verifier) = &source.verifier {
                meters
                    .tenants
                    .get(tenant, true)
                    .failures(verifier)
                    .increment(0);
            }
        }
        meters
    }

    pub(super) fn count_request(&self, tenant: &str, outcome: Outcome, elapsed: Duration) {
        // Strangers can invent tenants, so only a request that passed verification earns a label.
        let is_authentic = matches!(
            outcome,
            Outcome::Committed
                | Outcome::Duplicate
                | Outcome::RateLimited
                | Outcome::TenantOverload
        );

        self.tenants
            .get(tenant, is_authentic)
            .requests(outcome as usize)
            .increment(1);
        self.duration.record(elapsed);

        if let Some(cause) = outcome.warning()
            && let Some(count) = self.warnings[outcome as usize].due()
        {
            tracing::warn!(tenant, count, "rejecting hooks: {cause}");
        }
    }

    pub(super) fn count_failure(&self, endpoint: &Endpoint, reason: Reason, action: OnFailure) {
        let verifier = endpoint.source.verifier.as_ref();
        if let Some(verifier) = verifier {
            self.tenants
                .get(&endpoint.tenant, false)
                .failures(verifier)
                .increment(1);
        }
        let meters = self.sources.get(&endpoint.source.id, true);
        meters.failures[reason as usize].increment(1);

        let Some(count) = meters.warnings[reason as usize].due() else {
            return;
        };
        let action = match action {
            OnFailure::Reject => "reject",
            OnFailure::Quarantine => "quarantine",
            OnFailure::AcceptFlag => "accept_flag",
        };
        let suspect = match reason {
            Reason::Missing | Reason::Malformed => "the provider, and that the sender has a secret",
            Reason::Stale => "this host's clock and verify.tolerance_seconds",
            Reason::NoMatch if verifier.is_some_and(Verifier::signs_url) => {
                "the secret and http.public_url"
            }
            Reason::NoMatch => "the secret",
        };
        tracing::warn!(
            source = endpoint.source.id,
            reason = reason.code(),
            action,
            count,
            "requests failed verification; if they are genuine, check {suspect}"
        );
    }

    /// Returns how many such requests there were since the last warning, if another is due.
    pub(super) fn count_rejection(
        &self,
        source: Option<&str>,
        reason: &'static str,
    ) -> Option<u64> {
        let meters = self.sources.get(source.unwrap_or(OTHER), source.is_some());
        counter!("ankusa_ingest_rejections_total", "source_id" => Arc::clone(&meters.label), "reason" => reason).increment(1);
        let mut warnings = meters
            .rejection_warnings
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        warnings.entry(reason).or_default().due()
    }

    pub(super) fn count_missing_key(&self, source: &Source) {
        let meters = self.sources.get(&source.id, true);
        meters.missing_keys.increment(1);
        // Once: some senders have an id for only part of their requests.
        meters.missing_key_warning.call_once(|| {
            tracing::warn!(
                source = source.id,
                "a hook has no dedupe key, so its duplicates cannot be detected"
            );
        });
    }
}

pub(super) fn count_refused(reason: &'static str) {
    refused(reason).increment(1);
}

fn refused(reason: &'static str) -> Counter {
    counter!("ankusa_ingest_refused_total", "reason" => reason)
}

/// Caches counter handles for a bounded number of label values.
struct ByLabel<T> {
    named: RwLock<HashMap<String, Arc<T>>>,
    other: Arc<T>,
    limit: usize,
    register: fn(&str) -> T,
}

impl<T> ByLabel<T> {
    fn new(limit: usize, register: fn(&str) -> T) -> Self {
        Self {
            named: RwLock::default(),
            other: Arc::new(register(OTHER)),
            limit,
            register,
        }
    }

    fn get(&self, name: &str, may_add: bool) -> Arc<T> {
        let named = self.named.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(meters) = named.get(name) {
            return Arc::clone(meters);
        }
        if !may_add || named.len() >= self.limit {
            return Arc::clone(&self.other);
        }
        drop(named);
        let mut named = self.named.write().unwrap_or_else(PoisonError::into_inner);
        let meters = named.entry(name.to_owned());
        Arc::clone(meters.or_insert_with(|| Arc::new((self.register)(name))))
    }
}

struct TenantMeters {
    tenant: SharedString,
    requests: [OnceLock<Counter>; OUTCOMES.len()],
}

impl TenantMeters {
    fn new(tenant: &str) -> Self {
        let meters = Self {
            tenant: tenant.to_owned().into(),
            requests: Default::default(),
        };
        // Zeros for the outcomes of optional features would double the series of every tenant.
        let last = match tenant {
            DEFAULT_TENANT | OTHER => Outcome::TenantOverload,
            _ => Outcome::StoreUnavailable,
        };
        for outcome in 0..=last as usize {
            meters.requests(outcome).increment(0);
        }
        meters
    }

    fn requests(&self, outcome: usize) -> &Counter {
        self.requests[outcome].get_or_init(|| {
            counter!(
                "ankusa_ingest_requests_total",
                "tenant_id" => self.tenant.clone(),
                "outcome" => OUTCOMES[outcome],
            )
        })
    }

    fn failures(&self, verifier: &Verifier) -> Counter {
        counter!(
            "ankusa_verify_failures_total",
            "tenant_id" => self.tenant.clone(),
            "provider" => verifier.provider,
            "scheme" => verifier.mechanism,
        )
    }
}

struct SourceMeters {
    label: Arc<str>,
    rejection_warnings: Mutex<HashMap<&'static str, RateLimitedLog>>,
    failures: [Counter; Reason::ALL.len()],
    /// One for each reason, so that unsigned scans do not hide a wrong secret.
    warnings: [RateLimitedLog; Reason::ALL.len()],
    missing_keys: Counter,
    missing_key_warning: Once,
}

impl SourceMeters {
    fn new(source: &str) -> Self {
        Self {
            label: source.into(),
            rejection_warnings: Mutex::default(),
            failures: Reason::ALL.map(|reason| {
                counter!(
                    "ankusa_ingest_verify_failures_total",
                    "source_id" => source.to_owned(),
                    "reason" => reason.code(),
                )
            }),
            warnings: Default::default(),
            missing_keys: counter!(
                "ankusa_ingest_dedupe_key_missing_total",
                "source_id" => source.to_owned(),
            ),
            missing_key_warning: Once::new(),
        }
    }
}
