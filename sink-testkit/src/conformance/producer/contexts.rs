//! The contexts in which a sink is called. Its declared guarantees must hold in each.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimRef};
use dispatch_api::{DeliveryContext, Envelope, Outcome, SinkError};

/// The `inline_max_bytes` of cases that need small bodies on both sides of that limit.
pub(in crate::conformance) const INLINE_MAX: usize = 64;

/// The default tenant of the envelopes in a case.
pub(super) const TENANT: &str = "quay-7";

/// A claim-check reference of the default tenant.
pub(in crate::conformance) const CLAIM: &str =
    "urn:ankusa:claim:v1:quay-7:01KDVDNA3V24H36H2NCSVRG005";

/// One way to call a sink.
#[derive(Clone, Copy)]
pub(in crate::conformance) struct CallContext {
    pub(in crate::conformance) name: &'static str,
    is_direct: bool,
    pub(in crate::conformance) has_claim_check: bool,
}

impl CallContext {
    /// A dispatcher's attempt, which the sink may batch.
    pub(super) const BATCHED: Self = Self::ALL[0];

    #[rustfmt::skip]
    pub(in crate::conformance) const ALL: [Self; 4] = [
        Self { name: "batched", is_direct: false, has_claim_check: false },
        Self { name: "direct", is_direct: true, has_claim_check: false },
        Self { name: "batched with a claim check", is_direct: false, has_claim_check: true },
        Self { name: "direct with a claim check", is_direct: true, has_claim_check: true },
    ];

    /// Returns the context of a first attempt, as the sink's caller creates it.
    pub(in crate::conformance) fn attempt(self) -> DeliveryContext {
        match self.is_direct {
            true => DeliveryContext::direct(),
            false => DeliveryContext::attempt(NonZeroU32::MIN),
        }
    }

    /// Returns the context of a first attempt. If this call context has a claim check, the result
    /// includes the reference to the stored body.
    pub(in crate::conformance) fn checked_in(self) -> DeliveryContext {
        match self.has_claim_check {
            true => self.attempt().with_claim(claim(TENANT)),
            false => self.attempt(),
        }
    }
}

/// Returns a claim-check reference for this tenant. A message is valid only if its reference
/// belongs to the message's tenant.
fn claim(tenant: &str) -> ClaimRef {
    let reference = CLAIM.replace(TENANT, tenant);
    reference.parse().expect("the reference is well formed")
}

/// A claim check that counts the bodies that it stores, and fails for the source `unlucky`.
#[derive(Debug)]
pub(in crate::conformance) struct Store {
    latency: Duration,
    bodies: AtomicUsize,
}

impl Store {
    pub(in crate::conformance) const fn new(latency: Duration) -> Self {
        Self {
            latency,
            bodies: AtomicUsize::new(0),
        }
    }

    pub(in crate::conformance) fn bodies(&self) -> usize {
        self.bodies.load(Ordering::SeqCst)
    }
}

#[async_trait]
impl ClaimCheck for Store {
    async fn check_in(&self, envelope: &Envelope) -> Result<ClaimRef, SinkError> {
        tokio::time::sleep(self.latency).await;
        if envelope.source_id() == "unlucky" {
            return Err(SinkError::transient(Outcome::NotStored, "Down", "no store"));
        }
        self.bodies.fetch_add(1, Ordering::SeqCst);
        Ok(claim(envelope.tenant_id().unwrap_or(TENANT)))
    }

    async fn fetch(&self, _: &ClaimRef) -> Result<Bytes, ClaimError> {
        Err(ClaimError::NotFound)
    }
}
