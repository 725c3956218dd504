//! Selects a tenant's bodies by the time at which their hooks were received.

use std::future::ready;

use dispatch_api::claim::{ClaimError, ClaimId, ClaimRef};
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::Error;
use object_store::path::Path;

use super::ObjectClaimCheck;

/// Like [`ObjectClaimCheck::delete_tenant`], but only for hooks that were received at or before `until`, in
/// Unix milliseconds.
pub async fn delete_tenant_until(
    bodies: &ObjectClaimCheck,
    tenant: &str,
    until: i64,
) -> Result<(), ClaimError> {
    // No body is stored under an invalid tenant name, and an empty name would select every
    // tenant.
    if ClaimRef::new(tenant, ClaimId::new(0, 0, 0)).is_err() {
        return Ok(());
    }

    let listed = bodies.objects.list(Some(&bodies.object_path(tenant)));
    let last = last_claim_id(until);
    let is_covered =
        move |path: &Path| ready(until == i64::MAX || path.filename() <= Some(last.as_str()));
    let paths = listed.map_ok(|object| object.location);
    let paths = paths.try_filter(is_covered).boxed();

    let mut deleted = bodies.objects.delete_stream(paths);
    while let Some(result) = deleted.next().await {
        match result {
            Ok(_) | Err(Error::NotFound { .. }) => {}
            Err(error) => return Err(ClaimError::Unavailable(error.into())),
        }
    }
    Ok(())
}

/// Returns the greatest claim id, in text order, of a hook received at or before `received_at`.
pub fn last_claim_id(received_at: i64) -> ClaimId {
    const MAX_TIME: i64 = (1 << 48) - 1;
    let time = received_at.clamp(0, MAX_TIME).unsigned_abs();
    ClaimId::new(time, u64::MAX, u16::MAX)
}
