//! The conformance cases of sinks, by subject.

mod additions;
mod arrives;
mod batches;
mod cancellation;
mod claims;
mod comparison;
mod config;
mod envelopes;
mod errors;
mod health;
mod helpers;
pub(super) mod histories;
mod lifetime;
mod login;
mod options;
mod order;
mod raw;
mod registry;
mod repeats;
mod replies;
mod secrets;
mod sequel;
mod sharing;
mod stored;
mod telemetry;
mod tenants;

use super::case::Case;

/// All cases for sinks. If the first case fails, the results of the others are meaningless.
pub(super) const CASES: &[&[Case]] = &[
    stored::CASES,
    histories::CASES,
    histories::network::CASES,
    arrives::CASES,
    additions::CASES,
    claims::CASES,
    repeats::CASES,
    errors::CASES,
    health::CASES,
    replies::CASES,
    batches::CASES,
    cancellation::CASES,
    tenants::CASES,
    sharing::CASES,
    order::CASES,
    lifetime::CASES,
    config::CASES,
    registry::CASES,
    telemetry::CASES,
    secrets::CASES,
    login::CASES,
];
