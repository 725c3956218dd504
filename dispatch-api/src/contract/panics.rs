//! Keeps a panic in a plugin or a listener from reaching its caller.

use std::panic::AssertUnwindSafe;

use futures_util::{FutureExt as _, TryFutureExt as _};

use crate::contract::envelope::Envelope;
use crate::contract::error::{Outcome, SinkError};
use crate::contract::message::context::DeliveryContext;
use crate::contract::receipt::Receipt;
use crate::contract::sink::Sink;

/// Calls [`Sink::deliver`], and converts a panic in the sink into an error.
///
/// # Errors
///
/// Returns the sink's error. A panic becomes a `Transient` error with outcome `Unknown` and code
/// `SinkPanicked`. The panic message may contain a payload, so it is left to the panic hook and
/// omitted from the error.
pub async fn deliver_contained(
    sink: &dyn Sink,
    envelope: &Envelope,
    ctx: &DeliveryContext,
) -> Result<Receipt, SinkError> {
    contained(async { sink.deliver(envelope, ctx).await }).await
}

/// Like [`deliver_contained`], for a whole attempt.
pub(crate) fn contained<T>(
    attempt: impl Future<Output = Result<T, SinkError>>,
) -> impl Future<Output = Result<T, SinkError>> {
    let panicked = |_| {
        let text = "the sink panicked during this delivery";
        Err(SinkError::transient(Outcome::Unknown, "SinkPanicked", text))
    };
    // Tasks already share the sink, so catching a panic exposes no state that was hidden before.
    AssertUnwindSafe(attempt)
        .catch_unwind()
        .unwrap_or_else(panicked)
}

/// Runs a closure that only reports on a delivery, such as by updating a counter, and catches any
/// panic in it.
///
/// A panic in a metrics recorder or another listener then cannot change the result of the delivery.
pub fn catch_recorder_panic(report: impl FnOnce()) {
    // A panic can corrupt only the listener's own state.
    let _ = std::panic::catch_unwind(AssertUnwindSafe(report));
}
