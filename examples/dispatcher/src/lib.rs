#![doc = include_str!("../README.md")]
#![deny(
    clippy::print_stderr,
    clippy::print_stdout,
    reason = "these panic when nobody reads: use the functions of `terminal`"
)]

mod backup;
mod capture;
mod claims;
mod cli;
mod config;
mod dead_letters;
mod demo;
mod health;
mod hook;
mod input;
mod live;
pub mod log_sink;
mod operate;
mod replay;
mod report;
mod run;
mod send;
mod serve;
mod signals;
mod sinks;
mod sqs;
pub mod store;
mod terminal;
pub mod traces;

// Links the plugins: their registration is all that is used of them.
use sink_http as _;
#[cfg(feature = "kafka")]
use sink_kafka as _;
use sink_nats as _;
use sink_sqs as _;

pub use crate::capture::{Capture, HttpSettings, Sources};
pub use crate::claims::ObjectClaimCheck;
pub use crate::cli::{Cli, Command, Operate, SendArgs};
pub use crate::config::{Access, ClaimSettings, Config, Document, SinkInfo};
pub use crate::health::Health;
pub use crate::hook::Hook;
pub use crate::input::Input;
pub use crate::operate::{listen, record_metrics};
pub use crate::run::run;
pub use crate::signals::Signals;
pub use crate::store::Store;
pub use crate::terminal::{Exit, log_to_standard_error, problems_in, tell};

/// The code of the workspace's README, compiled and run with this crate's tests.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct WorkspaceReadme;
