//! An in-memory claim check.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimId, ClaimRef};
use dispatch_api::{Envelope, SinkError};

/// A [`ClaimCheck`] that holds one copy of each hook's body in memory.
///
/// Pass it to [`HostServices::with_claim_check`](dispatch_api::plugin::HostServices::with_claim_check).
///
/// ```
/// # use dispatch_api::{claim::{ClaimCheck as _, redeem}, plugin::HostServices};
/// # use sink_testkit::doubles::MemoryClaimCheck;
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let store = MemoryClaimCheck::new();
/// let hook = HostServices::new().new_envelope("shop", "a large body");
/// let claim = store.check_in(&hook).await?;
/// assert_eq!(store.check_in(&hook).await?, claim);
/// assert_eq!(store.len(), 1);
/// assert_eq!(redeem(&store, &claim, hook.sha256()).await?, "a large body");
/// # Ok(()) }
/// ```
#[derive(Debug, Default)]
pub struct MemoryClaimCheck {
    hooks: Mutex<HashMap<ClaimRef, Envelope>>,
}

impl MemoryClaimCheck {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of stored bodies.
    #[must_use]
    pub fn len(&self) -> usize {
        self.hooks().len()
    }

    /// Returns whether no body is stored.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn hooks(&self) -> MutexGuard<'_, HashMap<ClaimRef, Envelope>> {
        self.hooks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl ClaimCheck for MemoryClaimCheck {
    async fn check_in(&self, hook: &Envelope) -> Result<ClaimRef, SinkError> {
        // The claim id has the 128 bits of the hook's id, so each attempt gets the same one.
        let bits = u128::from_be_bytes(*hook.id().as_bytes());
        let id = ClaimId::new((bits >> 80) as u64, (bits >> 16) as u64, bits as u16);
        let claim = ClaimRef::new(hook.tenant_id().unwrap_or("default"), id)
            .map_err(|error| SinkError::permanent("InvalidTenant", error.to_string()))?;
        self.hooks().insert(claim.clone(), hook.clone());
        Ok(claim)
    }

    async fn fetch(&self, claim: &ClaimRef) -> Result<Bytes, ClaimError> {
        let body = self.hooks().get(claim).map(|hook| hook.body().clone());
        body.ok_or(ClaimError::NotFound)
    }
}
