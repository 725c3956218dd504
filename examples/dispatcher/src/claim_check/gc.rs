//! Deletes expired bodies from the claim-check store.

use dispatch_api::claim::{ClaimCheck as _, ClaimError, ClaimRef};
use dispatch_api::plugin::RateLimitedLog;
use futures_util::future::join;
use futures_util::{StreamExt as _, stream};
use host_common::claim_check::ObjectClaimCheck;

use super::{ClaimSettings, MOVE_BODIES};
use crate::jobs::{self, Runner};
use crate::store::Store;

const CONCURRENCY: usize = 16;
/// A body is indexed before it is stored, so a single missing one proves little.
const SAMPLED_BODIES: i64 = 3;

/// Warns if the oldest bodies in the index are all missing, as after a change of `claim_check.url`.
pub(super) async fn check_location(bodies: &ObjectClaimCheck, store: &Store) {
    let paths = store.backend().oldest_bodies(SAMPLED_BODIES).await;
    let paths = paths.unwrap_or_default();
    for path in &paths {
        let claim = format!("urn:ankusa:claim:v1:{}", path.replace('/', ":"));
        let Ok(claim) = claim.parse::<ClaimRef>() else {
            return;
        };
        if !matches!(bodies.fetch(&claim).await, Err(ClaimError::NotFound)) {
            return;
        }
    }
    if !paths.is_empty() {
        tracing::warn!(
            "earlier bodies are missing at claim_check.url; if it has changed, {MOVE_BODIES}"
        );
    }
}

/// Deletes bodies `grace` after they expire, and retries a failure after another `grace`. Never
/// returns.
pub(super) async fn run(claims: &ClaimSettings, store: &Store) {
    let (bodies, grace) = (&claims.bodies, claims.redeem_grace);
    let log = RateLimitedLog::new();
    let delete = async |path: String| match bodies.delete(&path).await {
        // If the index cannot be updated, the body is deleted again later.
        Ok(()) => drop(store.backend().forget_body(&path).await),
        Err(error) => {
            store.backend().record_maintenance_failure("bodies", &error);
            if let Some(count) = log.due() {
                tracing::warn!(count, %error, "cannot delete an expired body; retrying later");
            }
        }
    };

    let batch = || async {
        let paths = stream::iter(store.backend().bodies_to_delete(grace).await?);
        paths.for_each_concurrent(CONCURRENCY, &delete).await;
        Ok(false)
    };

    let shorten = || store.backend().shorten_retention(claims.keep);
    join(
        Runner::repeat(jobs::EXPIRE_BODIES, store.backend(), batch),
        Runner::repeat(jobs::SHORTEN_BODIES, store.backend(), shorten),
    )
    .await;
}
