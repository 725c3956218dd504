//! Describes and classifies the errors of connections and queries.

use std::error::Error as _;
use std::io;

use rustls::CertificateError;
use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use super::tls::TlsError;
use crate::store_error::StoreError;

const NO_RESPONSE: &str = "the database does not respond";

#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error("{0}")]
    Addresses(&'static str),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("{}", describe(.0))]
    Hosts(Vec<HostFailure>),
    #[error("{}", message(.0))]
    Query(#[from] Error),
    #[error("{NO_RESPONSE}")]
    Timeout,
    #[error(
        "the connection goes through a transaction pooler, such as PgBouncer with `pool_mode = transaction`, \
         but a node needs its own sessions: connect directly, or use `pool_mode = session`"
    )]
    TransactionPooler,
}

#[derive(Debug)]
pub(crate) struct HostFailure {
    pub(super) host: String,
    /// `None` after a timeout.
    pub(super) error: Option<Error>,
}

impl ConnectError {
    /// Whether every host is down, starting, full or read-only, rather than misconfigured.
    pub(super) fn is_transient(&self) -> bool {
        let Self::Hosts(failures) = self else {
            return false;
        };
        failures
            .iter()
            .all(|failure| failure.error.as_ref().is_none_or(is_transient))
    }
}

fn describe(failures: &[HostFailure]) -> String {
    let described = failures.iter().map(|HostFailure { host, error }| {
        let cause = error.as_ref().map_or(NO_RESPONSE.to_owned(), message);
        match failures.len() {
            1 => cause,
            _ => format!("{host}: {cause}"),
        }
    });
    described.collect::<Vec<_>>().join("; ")
}

fn is_transient(error: &Error) -> bool {
    match error.code() {
        // Class 57: the server is starting or shutting down.
        Some(state) => state.code().starts_with("57") || *state == SqlState::TOO_MANY_CONNECTIONS,
        None => error.is_closed() || (io_error(error).is_some() && tls_error(error).is_none()),
    }
}

fn io_error(error: &Error) -> Option<&io::Error> {
    error.source()?.downcast_ref()
}

fn tls_error(error: &Error) -> Option<&rustls::Error> {
    io_error(error)?.get_ref()?.downcast_ref()
}

/// The server's message or the cause of a connection failure, with the remedy if one is known.
pub(crate) fn message(error: &Error) -> String {
    let text = match (error.as_db_error(), error.source()) {
        (Some(reported), _) => reported.to_string(),
        (None, Some(source)) => format!("{error}: {source}"),
        (None, None) => error.to_string(),
    };

    let remedy = match tls_error(error) {
        Some(rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) => {
            "connect by a name in the certificate, or use `sslmode=verify-ca` to verify only its issuer, \
             or `sslmode=no-verify` to encrypt without verifying"
        }
        Some(rustls::Error::InvalidCertificate(_)) => {
            "set `sslrootcert` to the issuer's certificate or the server's own, or use `sslmode=no-verify` \
             to encrypt without verifying"
        }
        // Neither of these has a type or a code of its own.
        _ if text.contains("server does not support TLS") => {
            "`sslmode=disable` connects without encryption"
        }
        _ if text.contains("unsupported startup parameter") => {
            "a connection pooler rejects `options` (or PGOPTIONS): use ALTER ROLE ... SET instead"
        }
        _ => return text,
    };
    format!("{text}; {remedy}")
}

impl From<Error> for StoreError {
    fn from(error: Error) -> Self {
        if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) {
            // An open transaction holds the same dedupe key; the sender retries.
            return Self::Overload;
        }
        Self::Unavailable(message(&error).into())
    }
}

impl From<ConnectError> for StoreError {
    fn from(error: ConnectError) -> Self {
        Self::Unavailable(error.to_string().into())
    }
}

pub(crate) fn no_response() -> StoreError {
    StoreError::Unavailable(NO_RESPONSE.into())
}
