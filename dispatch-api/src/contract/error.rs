//! `SinkError`: why a delivery failed, and whether to retry it.

mod response;

use std::borrow::Cow;
use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::contract::codes::{CodeKind, OUT_OF_FILES, is_deferral};
use crate::support::open_files::{is_out_of_files, is_shortage};

/// Long enough for the requests in flight to return their files.
const OUT_OF_FILES_DELAY: Duration = Duration::from_secs(1);

/// The class of an error, which says what the caller may do next.
///
/// This enum is exhaustive because a host must handle every class, and a new one would change the
/// contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorClass {
    /// The message can never be delivered to this destination. Dead-letter it immediately.
    Permanent,
    /// The sink's configuration or credentials were rejected. Dead-letter the delivery immediately,
    /// and notify an operator. A later replay can succeed.
    ///
    /// A dispatcher retries the delivery instead during the error's [grace
    /// period](SinkError::with_grace_period), while the circuit breaker is open, and at a sink with
    /// `ordered = true`.
    Config,
    /// The destination requests at least this delay before the next attempt.
    ///
    /// With the code `BatchQueueFull`, `CredentialsPending`, `LookupPending` or `TooManyOpenFiles`,
    /// the sink itself has deferred the delivery, and a dispatcher does not count an attempt.
    RetryAfter(Duration),
    /// The fault is temporary. Retry according to the retry policy.
    Transient,
}

impl ErrorClass {
    /// The class as a label: `permanent`, `config`, `retry_after` or `transient`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Permanent => "permanent",
            Self::Config => "config",
            Self::RetryAfter(_) => "retry_after",
            Self::Transient => "transient",
        }
    }

    /// Whether another attempt can succeed without intervention.
    #[must_use]
    pub const fn is_retryable(self) -> bool {
        matches!(self, Self::RetryAfter(_) | Self::Transient)
    }
}

impl fmt::Display for ErrorClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Whether the destination may have stored the message although the delivery failed.
///
/// This enum is exhaustive because there is no third case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The destination did not store the message.
    NotStored,
    /// The destination may have stored the message. A retry can store a duplicate, unless the
    /// destination deduplicates.
    Unknown,
}

impl Outcome {
    /// The outcome as a label: `not_stored` or `unknown`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NotStored => "not_stored",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The error of a failed delivery.
///
/// The class says what the caller may do, and the outcome says whether the destination may have
/// stored the message despite the error. The code is a stable name for the fault, from a bounded
/// set, so it is suitable as a metric label. [`Error::source`] returns the cause. `Display` prints
/// the class, code and text, but never the source. Use [`ErrorChain`] to log the causes too.
///
/// The text never contains a payload, a header value or a credential. Clones share the source, so
/// that every message of a failed batch can have the same error.
#[derive(Clone)]
pub struct SinkError {
    inner: Box<Inner>,
}

#[derive(Clone)]
struct Inner {
    class: ErrorClass,
    outcome: Outcome,
    code: Cow<'static, str>,
    text: Cow<'static, str>,
    status: Option<u16>,
    response: Option<Arc<str>>,
    has_grace_period: bool,
    is_lasting: bool,
    request_id: Option<Box<str>>,
    source: Option<Arc<dyn Error + Send + Sync>>,
}

impl SinkError {
    /// Creates a `Permanent` error: the message itself was rejected, and is not stored.
    pub fn permanent(
        code: impl Into<Cow<'static, str>>,
        text: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self::new(ErrorClass::Permanent, Outcome::NotStored, code, text)
    }

    /// Creates a `Config` error: the sink's configuration or credentials were rejected, and the
    /// message is not stored.
    pub fn config(code: impl Into<Cow<'static, str>>, text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorClass::Config, Outcome::NotStored, code, text)
    }

    /// Creates a `RetryAfter` error: the destination requests a backoff of at least `delay`.
    pub fn retry_after(
        delay: Duration,
        outcome: Outcome,
        code: impl Into<Cow<'static, str>>,
        text: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self::new(ErrorClass::RetryAfter(delay), outcome, code, text)
    }

    /// Creates a `Transient` error, which may clear by itself.
    pub fn transient(
        outcome: Outcome,
        code: impl Into<Cow<'static, str>>,
        text: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self::new(ErrorClass::Transient, outcome, code, text)
    }

    pub(crate) fn new(
        class: ErrorClass,
        outcome: Outcome,
        code: impl Into<Cow<'static, str>>,
        text: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self {
            inner: Box::new(Inner {
                class,
                outcome,
                code: code.into(),
                text: text.into(),
                status: None,
                response: None,
                has_grace_period: false,
                is_lasting: false,
                request_id: None,
                source: None,
            }),
        }
    }

    /// Adds the cause, which [`Error::source`] returns.
    #[must_use]
    pub fn with_source(mut self, source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        self.inner.source = Some(Arc::from(source.into()));
        self
    }

    /// Adds the response's HTTP status, or its equivalent.
    #[must_use]
    pub fn with_status(mut self, status: u16) -> Self {
        self.inner.status = Some(status);
        self
    }

    /// Adds the first KiB of the destination's response, without any of the `secrets` that it
    /// echoes. Pass more than a KiB if there is more, so that a secret at the limit is recognized.
    #[must_use]
    pub fn with_response<'a>(
        mut self,
        body: &[u8],
        secrets: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        self.inner.response = (!body.is_empty()).then(|| response::excerpt(body, secrets).into());
        self
    }

    /// Adds the id that the destination assigned to the request, for use in support cases.
    #[must_use]
    pub fn with_request_id(mut self, id: impl Into<String>) -> Self {
        self.inner.request_id = Some(id.into().into_boxed_str());
        self
    }

    /// Marks a `Config` error that often clears by itself, such as a 404 during a deployment. The
    /// dispatcher retries the delivery for five minutes before it dead-letters it.
    #[must_use]
    pub fn with_grace_period(mut self) -> Self {
        self.inner.has_grace_period = true;
        self
    }

    /// Whether the error was marked by [`SinkError::with_grace_period`].
    #[must_use]
    pub fn has_grace_period(&self) -> bool {
        self.inner.has_grace_period
    }

    /// Marks a retryable error that waiting will not repair, such as an expired login. A
    /// [`Sender`](crate::Sender) returns it at once, whereas a dispatcher still retries it.
    #[must_use]
    pub fn lasting(mut self) -> Self {
        self.inner.is_lasting = true;
        self
    }

    /// Whether the error is [lasting](Self::lasting).
    #[must_use]
    pub fn is_lasting(&self) -> bool {
        self.inner.is_lasting
    }

    /// Whether the sink has sent no request, and its caller offers the delivery again without counting
    /// an attempt. The sink's queue was full, it was not ready yet, or the delivery was
    /// [recalled](crate::Sink#queued-and-recalled-deliveries). Do not count this as a failure.
    #[must_use]
    pub fn is_deferred(&self) -> bool {
        match self.class() {
            ErrorClass::RetryAfter(_) => is_deferral(self.code()),
            _ => CodeKind::of(self.code()) == CodeKind::Recalled,
        }
    }

    /// Replaces this error with `TooManyOpenFiles` if the process has run out of files. That error
    /// defers the delivery: it uses no attempt, and opens no circuit breaker.
    ///
    /// Call it after [`with_source`](Self::with_source), on a failure to connect, to resolve a name
    /// or to open a file. Many libraries hide this cause, so the error is also replaced if the
    /// process has no files to spare at the time of the call. An error that is `Permanent`, or whose
    /// outcome is `Unknown`, is never replaced.
    #[must_use]
    pub fn or_out_of_files(self) -> Self {
        let may_defer =
            self.outcome() == Outcome::NotStored && self.class() != ErrorClass::Permanent;
        if !(may_defer && (is_shortage(&self) || is_out_of_files())) {
            return self;
        }

        let text = "this process has too many open files: raise its limit, with `ulimit -n` or \
                    systemd's LimitNOFILE";
        let mut error = Self::retry_after(OUT_OF_FILES_DELAY, self.outcome(), OUT_OF_FILES, text);
        error.inner.source = self.inner.source;
        error
    }

    /// Changes the class to `RetryAfter` with this delay.
    pub(crate) fn with_delay(mut self, delay: Duration) -> Self {
        self.inner.class = ErrorClass::RetryAfter(delay);
        self
    }

    /// Records that another attempt, or another sink, may have stored the message.
    pub(crate) fn with_unknown_outcome(mut self) -> Self {
        self.inner.outcome = Outcome::Unknown;
        self
    }

    /// Changes the class to `Config`.
    pub(crate) fn into_config(mut self) -> Self {
        self.inner.class = ErrorClass::Config;
        self
    }

    /// Puts the name of the sink before the text.
    pub(crate) fn at_sink(mut self, sink: &str) -> Self {
        self.inner.text = format!("sink `{sink}`: {}", self.inner.text).into();
        self
    }

    /// Returns the class, which says what the caller may do next.
    #[must_use]
    pub fn class(&self) -> ErrorClass {
        self.inner.class
    }

    /// Returns whether the destination may have stored the message.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        self.inner.outcome
    }

    /// Returns the stable name of the fault, such as `QueueDoesNotExist`.
    #[must_use]
    pub fn code(&self) -> &str {
        &self.inner.code
    }

    /// Returns a human-readable description of the fault and its remedy.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.inner.text
    }

    /// Returns the status of the response, if there was one.
    #[must_use]
    pub fn status(&self) -> Option<u16> {
        self.inner.status
    }

    /// The start of the destination's response. It may quote the payload, so `Display` and `Debug`
    /// omit it: store it with the hook, and never log it.
    #[must_use]
    pub fn response(&self) -> Option<&str> {
        self.inner.response.as_deref()
    }

    /// Returns the id that the destination assigned to the request, if any.
    #[must_use]
    pub fn request_id(&self) -> Option<&str> {
        self.inner.request_id.as_deref()
    }
}

impl fmt::Display for SinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner {
            class, code, text, ..
        } = &*self.inner;
        write!(f, "{class}: {code}: {text}")?;
        if let Some(status) = self.inner.status {
            write!(f, " (status {status})")?;
        }
        if let Some(id) = &self.inner.request_id {
            write!(f, " (request id {id})")?;
        }
        Ok(())
    }
}

impl fmt::Debug for SinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SinkError")
            .field("class", &self.inner.class)
            .field("outcome", &self.inner.outcome)
            .field("code", &self.inner.code)
            .field("text", &self.inner.text)
            .field("status", &self.inner.status)
            .field("request_id", &self.inner.request_id)
            .field("source", &self.inner.source)
            .finish()
    }
}

impl Error for SinkError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.inner
            .source
            .as_deref()
            .map(|source| source as &(dyn Error + 'static))
    }
}

/// Prints an error with all its causes, `a: b: c`, on one line.
///
/// Use it in logs. Without it, an error prints only itself.
pub struct ErrorChain<'a>(pub &'a (dyn Error + 'static));

impl fmt::Display for ErrorChain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)?;
        let mut next = self.0.source();
        while let Some(error) = next {
            write!(f, ": {error}")?;
            next = error.source();
        }
        Ok(())
    }
}

impl fmt::Debug for ErrorChain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_names_class_code_and_text_and_only_a_chain_prints_the_causes() {
        let error = SinkError::permanent("InvalidMessageContents", "refused")
            .with_source(std::io::Error::other("socket closed"))
            .with_status(400)
            .with_request_id("r-1");
        let shown = "permanent: InvalidMessageContents: refused (status 400) (request id r-1)";
        assert_eq!(error.to_string(), shown);
        let chain = ErrorChain(&error).to_string();
        assert_eq!(chain, format!("{shown}: socket closed"));
    }

    #[cfg(unix)]
    #[test]
    fn only_a_shortage_of_files_that_stored_nothing_becomes_a_deferral() {
        use std::io;

        let os = io::Error::from_raw_os_error;
        let failed = |outcome| SinkError::transient(outcome, "Failed", "");
        for (error, cause, expected) in [
            (failed(Outcome::NotStored), os(24), "TooManyOpenFiles"),
            (failed(Outcome::NotStored), os(23), "TooManyOpenFiles"),
            (
                SinkError::config("Failed", ""),
                io::Error::other(os(24)),
                "TooManyOpenFiles",
            ),
            (failed(Outcome::NotStored), os(13), "Failed"),
            (
                failed(Outcome::NotStored),
                io::Error::other("Too many open files"),
                "Failed",
            ),
            (failed(Outcome::Unknown), os(24), "Failed"),
            (SinkError::permanent("Failed", ""), os(24), "Failed"),
        ] {
            let error = error.with_source(cause).or_out_of_files();
            assert_eq!(error.code(), expected, "{error:?}");
            assert!(error.source().is_some());
        }
    }

    #[test]
    fn permanent_and_config_errors_are_not_stored_and_not_retryable() {
        for error in [SinkError::permanent("X", ""), SinkError::config("X", "")] {
            assert_eq!(error.outcome(), Outcome::NotStored);
            assert!(!error.class().is_retryable());
        }
        for class in [
            ErrorClass::Transient,
            ErrorClass::RetryAfter(Duration::ZERO),
        ] {
            assert!(class.is_retryable());
        }
    }
}
