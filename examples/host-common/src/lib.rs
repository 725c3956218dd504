#![doc = include_str!("../README.md")]
#![deny(
    clippy::print_stderr,
    clippy::print_stdout,
    reason = "these panic on a closed stream: use the functions of `terminal`"
)]

pub mod claim_check;
pub mod document;
mod listener;
pub mod metrics;
pub mod signals;
pub mod terminal;
pub mod traces;

pub use crate::listener::listen;

/// Items that only the programs of this workspace use. They may change in any release.
#[doc(hidden)]
pub mod __private {
    pub use crate::claim_check::cutoff::{delete_tenant_until, last_claim_id};
    pub use crate::listener::BoundListener;
}
