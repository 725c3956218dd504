//! The conformance cases of sources, by subject.

mod bodies;
mod cancellation;
mod copies;
mod dead_letters;
mod held;
mod helpers;
mod leases;
mod network;
mod order;
mod receive;
mod receive_faults;
mod recovery;
mod redrive;
mod retry;
mod runtimes;
mod settle;
mod start;
mod stop;

use super::case::Case;

/// Every source case. If the first one fails, the results of the others are meaningless.
pub(super) const CASES: &[&[Case]] = &[
    bodies::CASES,
    receive::CASES,
    receive_faults::CASES,
    network::CASES,
    cancellation::CASES,
    settle::CASES,
    held::CASES,
    retry::CASES,
    copies::CASES,
    leases::CASES,
    redrive::CASES,
    dead_letters::CASES,
    order::CASES,
    start::CASES,
    stop::CASES,
    recovery::CASES,
    runtimes::CASES,
];
