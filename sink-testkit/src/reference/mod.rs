//! A correct in-memory plugin, with which the conformance suite tests itself.
//!
//! The broker stores and delivers messages like a queue service or a log. The reference sink and
//! source pass every case that their profiles declare, including in modes with few guarantees.

mod adapter;
mod broker;
mod config;
mod fixture;
pub(crate) mod memory_queue;
mod mode;
pub(crate) mod mutants;
mod profiles;
mod push;
mod sink;
mod source;
mod wire;

pub use adapter::ReferenceAdapter;
