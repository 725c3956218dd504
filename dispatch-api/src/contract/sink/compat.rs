//! Default methods of `Sink` that keep sinks and callers of earlier releases working.
//!
//! Each of these defaults calls a newer method, which may call the default again. The inner call
//! then returns the former default value instead of recursing.

use std::cell::Cell;

use super::{ConcurrencyLimit, Sink};

/// Implements the default of `Sink::durable`, which reads the sink's guarantees. Older sinks call
/// `self.durable()` in `guarantees`, so the call may be recursive.
pub(super) fn durable<S: Sink + ?Sized>(sink: &S) -> bool {
    unless_recursive(sink, "durable", || sink.guarantees().durable).unwrap_or(true)
}

/// Implements the default of `Sink::admission`, which calls `concurrency_limit`. Older sinks
/// implement only `admission`, so the default of `concurrency_limit` calls `admission` in turn, and
/// the call may be recursive.
pub(super) fn admission<S: Sink + ?Sized>(sink: &S) -> ConcurrencyLimit {
    unless_recursive(sink, "admission", || sink.concurrency_limit())
        .unwrap_or(ConcurrencyLimit::HostLimited)
}

#[derive(Clone, Copy, PartialEq)]
struct Call {
    address: *const (),
    /// Distinguishes a newtype from the sink that it wraps, because both have the same address.
    type_name: &'static str,
    method: &'static str,
}

thread_local! {
    static INNERMOST: Cell<Option<Call>> = const { Cell::new(None) };
}

/// Runs `body`, or returns `None` if this method of this sink is already running.
fn unless_recursive<S: ?Sized, T>(
    sink: &S,
    method: &'static str,
    body: impl FnOnce() -> T,
) -> Option<T> {
    struct Restore(Option<Call>);
    impl Drop for Restore {
        fn drop(&mut self) {
            INNERMOST.set(self.0);
        }
    }
    let call = Some(Call {
        address: std::ptr::from_ref(sink).cast(),
        type_name: std::any::type_name::<S>(),
        method,
    });
    let outer = Restore(INNERMOST.replace(call));
    (outer.0 != call).then(body)
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use tokio::time::Instant;

    use super::*;
    use crate::{DeliveryContext, DrainReport, Envelope, Guarantees, Receipt, SinkError};

    #[derive(Debug)]
    struct Declares(fn(&Self) -> bool);

    #[async_trait]
    impl Sink for Declares {
        async fn deliver(&self, _: &Envelope, _: &DeliveryContext) -> Result<Receipt, SinkError> {
            Ok(Receipt::new())
        }

        fn guarantees(&self) -> Guarantees {
            Guarantees::new((self.0)(self))
        }

        async fn drain(&self, _: Instant) -> DrainReport {
            DrainReport::default()
        }
    }

    #[test]
    fn durable_follows_the_guarantees_even_if_they_are_derived_from_it() {
        let (volatile, circular) = (Declares(|_| false), Declares(Sink::durable));
        assert_eq!([volatile.durable(), volatile.durable()], [false; 2]);
        assert!(Declares(|_| true).durable());
        assert!(circular.durable() && circular.guarantees().durable);
        assert_eq!(circular.admission(), ConcurrencyLimit::HostLimited);
        assert_eq!(circular.concurrency_limit(), ConcurrencyLimit::HostLimited);
    }
}
