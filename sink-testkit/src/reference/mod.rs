//! A correct in-memory plugin, and deliberately broken variants of it.
//!
//! The broker stores and delivers messages like a queue service or a log. The reference sink and
//! source pass every case that their profiles declare, including in modes with few guarantees. Each
//! of the [`mutants`] breaks one rule, to prove that a case detects the violation.

mod adapter;
mod broker;
mod config;
mod fixture;
pub(crate) mod memory_queue;
mod mode;
pub mod mutants;
mod profiles;
mod push;
mod sink;
mod source;
mod wire;

pub use adapter::ReferenceAdapter;
pub use mutants::Mutant;
