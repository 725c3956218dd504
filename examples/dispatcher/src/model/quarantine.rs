//! Requests that failed verification, held until they are released, deleted or expired.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use dispatch_api::message::EnvelopeId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Stands for an entry's other columns and its index entries.
const ENTRY_OVERHEAD: usize = 512;

/// A quarantined request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct QuarantineEntry {
    /// The id that the hook gets if the request is released.
    #[schema(value_type = String)]
    pub(crate) id: EnvelopeId,
    pub(crate) source_id: String,
    pub(crate) tenant_id: Option<String>,
    pub(crate) received_at: i64,
    /// Why verification failed, or why the last release left it in the quarantine.
    pub(crate) reason: String,
    /// The size of the body, in bytes.
    pub(crate) size: i64,
}

/// An entry with everything that is needed to verify it again.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct QuarantinedRequest {
    pub(crate) entry: QuarantineEntry,
    /// The method, URL and headers, as ingest encodes them.
    pub(crate) head: Vec<u8>,
    pub(crate) body: Bytes,
}

impl QuarantinedRequest {
    /// The size that counts toward the limits.
    pub(crate) fn stored_bytes(&self) -> i64 {
        (self.head.len() + self.body.len() + ENTRY_OVERHEAD) as i64
    }
}

/// Omits the payload.
impl fmt::Debug for QuarantinedRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entry.fmt(f)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QuarantineLimits {
    pub(crate) max_bytes: u64,
    pub(crate) max_entries: u64,
    pub(crate) max_source_bytes: u64,
    pub(crate) max_source_entries: u64,
    /// The source serves several tenants, none of which may take all its space.
    pub(crate) is_shared: bool,
    /// How long a new entry stays.
    pub(crate) keep: Duration,
}

/// The result of quarantining a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Quarantined {
    Stored,
    /// It would exceed a limit, or the disk is nearly full. Nothing is evicted.
    Full,
}

/// The result of deleting quarantined requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct QuarantineDeleted {
    pub(crate) deleted: u64,
    /// The space that was freed, including headers and overhead.
    pub(crate) bytes: u64,
}

/// The quarantined requests of one source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct QuarantineUsage {
    pub(crate) source_id: String,
    pub(crate) entries: i64,
    /// The space that they use, including headers and overhead.
    pub(crate) bytes: i64,
}
