//! Broken variants of the reference plugin, each of which one case must detect.
//!
//! Mutants test the conformance suite itself. The correct sink, source and broker contain no code
//! for them.
//!
//! # Terms
//!
//! - A *case* is the conformance test of one rule.
//! - A *mutant* is a table row: its defect, the case that detects it, the expected failure text,
//!   and one seam.
//! - A *seam* is a point at which a defect is injected, with the code that runs there. Most seams
//!   are in wrappers around the correct sink, source and wire, in the `broken_*` modules.
//! - The *wire* carries the plugin's requests to the in-memory broker.
//! - A *mode* is a configuration of the reference plugin. Each mutant runs in one mode.
//! - *Honest* means without the defect.
//!
//! # Example
//!
//! ```text
//! Mutant::new(
//!     "reports an ack as successful before it is sent",
//!     "ack_and_drop_consume_for_good",
//!     "messages left right after the results: expected 0; observed 20",
//!     Seam::ConfirmEarly(|settlement| {
//!         (settlement == Settlement::Ack).then_some(Duration::from_secs(5))
//!     }),
//! )
//! ```
//!
//! 1. `tests/mutants.rs` runs the named case with a fixture that wraps its source in this seam.
//! 2. The case receives 40 messages, and settles 20 with `Ack` and 20 with `Drop`.
//! 3. The wrapper forwards each `Drop`. For each `Ack` it returns `Ok` immediately, and sends the
//!    request 5 seconds later.
//! 4. The case finds 20 unsettled messages in the broker, and fails with the expected text.
//!
//! The mutant's test therefore passes. It would fail if the case passed, failed with other text, or
//! failed because of its fixture.

mod additions;
mod aftermath;
mod answers;
mod broken_sink;
mod broken_source;
mod broken_wire;
mod carried;
mod changes;
mod contexts;
mod health;
mod histories;
mod lifetimes;
mod link;
mod mutant;
mod options;
mod parts;
pub(super) mod plugin;
mod receiving;
mod seam;
mod settling;
mod subscriptions;

pub(super) use broken_source::broken;
pub(super) use broken_wire::BrokenWire;
pub(super) use link::Link;
pub use mutant::Mutant;
pub(super) use seam::Seam;

/// Returns all mutants.
pub fn all() -> impl Iterator<Item = &'static Mutant> {
    [
        carried::MUTANTS,
        additions::MUTANTS,
        answers::MUTANTS,
        contexts::MUTANTS,
        health::MUTANTS,
        histories::MUTANTS,
        lifetimes::MUTANTS,
        options::MUTANTS,
        receiving::MUTANTS,
        settling::MUTANTS,
        subscriptions::MUTANTS,
        aftermath::MUTANTS,
    ]
    .into_iter()
    .flatten()
}
