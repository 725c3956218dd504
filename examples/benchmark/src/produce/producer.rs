//! The interface of the senders that are measured.

use dispatch_api::Envelope;

use crate::Failure;

/// The hooks of one call.
pub(super) struct Batch<'a> {
    pub(super) hooks: &'a [Envelope],
    /// The number of the first hook in the trial. On a FIFO queue, the numbers are the deduplication ids.
    pub(super) first: usize,
    pub(super) group: Option<usize>,
}

pub(super) trait Producer: Send + Sync + 'static {
    /// Returns the number of hooks that `produce` is given at a time.
    fn batch_size(&self) -> usize;

    fn produce(&self, batch: Batch<'_>) -> impl Future<Output = Result<(), Failure>> + Send;
}
