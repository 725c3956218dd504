//! The two modes of the server.

/// Selects how strictly the server checks a request's region, host and signing time.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Mode {
    /// The server behaves like one regional endpoint of SQS.
    Strict,
    /// See [`SqsServerBuilder::development_mode`](super::SqsServerBuilder::development_mode).
    Development,
}
