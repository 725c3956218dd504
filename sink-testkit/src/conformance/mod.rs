//! The conformance suites of sinks and of sources: what a host may rely on, whatever the broker.
//!
//! An adapter's author implements [`Adapter`] and [`Fixture`], writes down what the plugin
//! promises as a [`Profile`] of each mode, and calls [`main`] from a test target with
//! `harness = false`. Every case becomes a test of its own in cargo's output, once for
//! each mode. `docs/plugins.md` in the repository is the guide.
//!
//! # Rules
//!
//! - The subject runs bare: nothing here retries a delivery or puts a time limit on it.
//! - What arrived is read back past the plugin, by [`Fixture::stored`].
//! - The expected value is the suite's. A fixture can declare what a plugin does; it
//!   cannot judge.
//! - A case that does not apply is ignored, with the reason. A minimum number of cases must run.

mod case;
mod context;
mod failure;
mod fault;
mod fixture;
mod history;
mod nowhere;
mod observe;
mod panics;
mod producer;
mod profile;
mod progress;
mod proxy;
mod queue;
mod run;
mod runner;
mod scan;
mod script;
mod sinks;
mod sources;
mod stored;
#[cfg(test)]
mod tests;

pub use self::fixture::{Adapter, Divergence, Fixture, FixtureError, SourceOptions};
pub use self::stored::{Destination, StoredMessage};
pub use case::Case;
pub use failure::{Checked, Failure, FailureKind, check, check_eq};
pub use fault::{EntryFault, Fault, FaultKind, FaultScript, Garbage, Operation, Rule, SeenRequest};
use history::Duplicates;
pub use nowhere::{Nowhere, Unreachable};
pub use observe::{Listening, Observer};
pub use profile::{Batching, Capability, Clock, ErrorRow, KeyParts, Profile};
pub use proxy::{FaultProxy, FrameOrder, FrameReader, Wire};
pub use run::run_case;
pub use runner::main;
pub(crate) use script::Script;
pub use script::{ProxyRequest, Stage};

pub use crate::sqs::{Gate, Hold};

/// The cases for a mode of this profile, in the order of the reports. Those that do not apply are
/// among them.
#[must_use]
pub fn cases_of(profile: &Profile) -> Vec<Case> {
    match profile.plugin {
        Some(_) => sinks::CASES.concat(),
        None => sources::CASES.concat(),
    }
}
