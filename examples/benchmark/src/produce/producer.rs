//! The interface of the senders that are measured.

use dispatch_api::Envelope;

use crate::Failure;

pub(super) trait Producer: Send + Sync + 'static {
    /// Returns the number of hooks that `produce` is given at a time.
    fn batch_size(&self) -> usize;

    fn produce(&self, hooks: &[Envelope]) -> impl Future<Output = Result<(), Failure>> + Send;
}
