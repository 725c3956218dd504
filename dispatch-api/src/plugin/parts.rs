//! Finds the sinks inside a wrapper, so that routes drain none that is still in use.
//!
//! A `dyn Sink` does not show what it wraps, but a wrapper has to call `guarantees` on its sinks.
//! During that call, every `SinkCore` and `InterceptedSink` adds itself to a thread-local list.

use std::cell::RefCell;
use std::fmt;
use std::sync::{Arc, Weak};

use crate::contract::drain::InFlight;
use crate::contract::sink::Sink;

/// An object that a drain closes. Its address identifies it.
pub(crate) type Part = Weak<dyn fmt::Debug + Send + Sync>;

thread_local! {
    /// The parts found so far. This is `Some` only while [`parts_of`] runs.
    static FOUND: RefCell<Option<Vec<Part>>> = const { RefCell::new(None) };
}

/// Returns the sink, followed by the parts inside it from the outermost to the innermost.
pub(crate) fn parts_of(sink: &Arc<dyn Sink>) -> Vec<Part> {
    struct Restore(Option<Vec<Part>>);
    impl Drop for Restore {
        fn drop(&mut self) {
            FOUND.set(self.0.take());
        }
    }
    let _outer = Restore(FOUND.replace(Some(vec![part(sink)])));
    sink.guarantees();
    FOUND.take().unwrap_or_default()
}

/// Adds a sink to the parts found. The sink is identified by its in-flight counter, because a drain
/// closes that counter and all clones of the sink share it.
pub(crate) fn declare_sink(in_flight: &InFlight) {
    declare(|| in_flight.downgrade());
}

/// Declares the sink inside a wrapper.
pub(super) fn declare_wrapped(sink: &Arc<dyn Sink>) {
    declare(|| part(sink));
}

fn declare(part: impl FnOnce() -> Part) {
    let _ = FOUND.try_with(|found| {
        if let Some(found) = &mut *found.borrow_mut() {
            found.push(part());
        }
    });
}

fn part(sink: &Arc<dyn Sink>) -> Part {
    Arc::<dyn Sink>::downgrade(sink)
}
