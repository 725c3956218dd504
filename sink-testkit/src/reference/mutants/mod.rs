//! Broken variants of the reference plugin, each of which one case must detect.
//!
//! A mutant is a table row: its defect, the case that detects it, the expected failure text, and
//! one `Seam` that injects the defect. The correct sink, source and broker contain no code for
//! mutants.

mod additions;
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
    ]
    .into_iter()
    .flatten()
}
