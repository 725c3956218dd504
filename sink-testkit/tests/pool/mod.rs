//! A sink on an ordinary connection pool, and the bugs that transport faults must expose in it.
//!
//! A *transport fault* is a disruption of a TCP connection by the suite's proxy. A *mutant* is the
//! pool with one `Bug` enabled, the case that must detect the bug, and the expected failure text.
//! The *lazy* pool detects a closed connection only when a delivery uses it.
//!
//! For example, `mutant(Bug::EofIsSuccess, REQUEST, "lost")` treats the end of the stream as a
//! successful response. The case `REQUEST` closes a connection during a request, so the sink
//! returns `Ok` for a message that the server never stored. The case must report that message as
//! `lost`.

mod fixture;
mod sink;

pub(crate) use self::fixture::{Login, PoolAdapter};
use self::sink::Bug;
pub(crate) use self::sink::Detection;

pub(crate) struct PoolMutant {
    pub(crate) pool: PoolAdapter,
    pub(crate) case: &'static str,
    /// Text that the failure report must contain.
    pub(crate) says: &'static str,
}

const fn mutant(bug: Bug, case: &'static str, says: &'static str) -> PoolMutant {
    PoolMutant {
        pool: PoolAdapter {
            bug: Some(bug),
            ..PoolAdapter::CORRECT
        },
        case,
        says,
    }
}

/// Creates a mutant of the lazy pool. A fault exposes its bug only after a delivery has failed on
/// the closed connection.
const fn lazy(bug: Bug, case: &'static str, says: &'static str) -> PoolMutant {
    let mut mutant = mutant(bug, case, says);
    mutant.pool.detection = Detection::OnUse;
    mutant
}

impl PoolMutant {
    const fn with(mut self, login: Login) -> Self {
        self.pool.login = Some(login);
        self
    }

    /// Requires the suite to find the bug with only the lines that the plugin guide shows.
    const fn minimal(mut self) -> Self {
        self.pool.is_minimal = true;
        self
    }
}

pub(crate) const LOGIN: &str = "a_replaced_connection_logs_in_again";
pub(crate) const SILENT: &str = "a_silent_connection_is_replaced";
const STALLED: &str = "a_stalled_connection_times_out";
const CONNECT: &str = "a_failed_connect_is_survived";
const REQUEST: &str = "a_cut_request_is_reported_truthfully";
const RESPONSE: &str = "a_cut_response_is_reported_truthfully";
const CANCEL: &str = "a_cancellation_at_any_byte_harms_no_other_delivery";
const SLOW: &str = "a_slow_network_causes_no_error";
const RETIRED: &str = "a_retired_sink_leaves_nothing_behind";

#[rustfmt::skip]
pub(crate) const MUTANTS: &[PoolMutant] = &[
    mutant(Bug::ReusesUnanswered, SILENT, "recovery"),
    mutant(Bug::HandshakeWithoutTimeout, SILENT, "a result by the timeout"),
    mutant(Bug::WriteWithoutTimeout, STALLED, "a result by the timeout"),
    mutant(Bug::TimeoutPerRead, STALLED, "a result by the timeout"),
    mutant(Bug::FailedConnectShrinksPool, CONNECT, "concurrency after the faults"),
    mutant(Bug::RefusalIsConfig, CONNECT, "a retryable class"),
    mutant(Bug::ReconnectsWithoutBackoff, CONNECT, "a reconnect storm"),
    mutant(Bug::EofIsSuccess, REQUEST, "lost"),
    mutant(Bug::IgnoresEof, REQUEST, "without waiting for the timeout"),
    mutant(Bug::KeepsBrokenConnection, REQUEST, "broken connections left open"),
    mutant(Bug::ErrorLeaksTask, REQUEST, "tasks after the faults"),
    mutant(Bug::ErrorStartsBusyLoop, REQUEST, "a busy loop"),
    mutant(Bug::ResetIsNotStored, RESPONSE, "leaked rejection").minimal(),
    mutant(Bug::Resends, RESPONSE, "duplicate").minimal(),
    mutant(Bug::AcceptsTruncatedResponse, RESPONSE, "a receipt"),
    mutant(Bug::ReusesClosed, RESPONSE, "after an idle close"),
    mutant(Bug::ReusesHalfWritten, CANCEL, "stored messages"),
    // Timing decides whether a wrong receipt or an early success is found first.
    mutant(Bug::ReusesUnanswered, CANCEL, "until the deliveries are cancelled"),
    mutant(Bug::ReadsOnce, SLOW, "a slow network"),
    mutant(Bug::WritesOnce, SLOW, "without waiting for the timeout"),
    mutant(Bug::TaskOwnsPool, RETIRED, "connections of dropped sinks"),
    mutant(Bug::ErrorLeaksTask, RETIRED, "tasks of dropped sinks"),
    mutant(Bug::RejectionLeaksPool, "a_rejection_leaks_no_connection", "rejected sinks"),
    mutant(Bug::BlocksInHandshake, SLOW, "a blocked runtime"),
    mutant(Bug::KeepsDemotedConnection, "a_failover_needs_no_rebuild", "no longer the primary"),
    mutant(Bug::SkipsLoginAfterIdleClose, LOGIN, "another sender").with(Login::Optional),
    mutant(Bug::SkipsLoginAfterIdleClose, LOGIN, "received and rejected").with(Login::Required),
    mutant(Bug::LogsPasswordAfterError, LOGIN, "a log record").with(Login::Required),
    mutant(Bug::LogsPasswordOnItsThread, "secrets_are_told_nowhere", "a log record").with(Login::Required),
    lazy(Bug::HandshakeWithoutTimeout, SILENT, "a result by the timeout"),
    lazy(Bug::RefusalIsConfig, STALLED, "a retryable class"),
    lazy(Bug::ReconnectsWithoutBackoff, CONNECT, "a reconnect storm"),
];
