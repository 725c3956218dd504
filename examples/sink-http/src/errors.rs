//! Maps unsuccessful responses, and requests without a response, to error classes.

use std::error::Error;
use std::io;
use std::time::{Duration, SystemTime};

use dispatch_api::Outcome::{NotStored, Unknown};
use dispatch_api::SinkError;
use dispatch_api::retry::RETRY_AFTER_CEILING;
use rustls::{AlertDescription, CertificateError, InvalidMessage};

use crate::connector::BoxError;
use crate::proxy::TunnelError;
use crate::tls::is_ca_used_by_server;

/// Classifies a status other than 2xx. `delay` comes from the response's `Retry-After` header, and
/// `location` is its redacted `Location` header.
pub(crate) fn rejected(
    status: u16,
    delay: Option<Duration>,
    final_statuses: &[u16],
    origin: &str,
    location: Option<String>,
) -> SinkError {
    let text = match location.filter(|_| (300..=399).contains(&status)) {
        Some(location) => format!("HTTP {status} from {origin}, to {location}"),
        None if status == 407 => "HTTP 407 from a proxy: check the credentials in proxy".to_owned(),
        None => format!("HTTP {status} from {origin}"),
    };

    let config = |code, advice| SinkError::config(code, format!("{text}: {advice}"));
    let error = match status {
        _ if final_statuses.contains(&status) => SinkError::permanent("HookRefused", text),
        // The host replaces a delay of zero with its own backoff.
        429 => SinkError::retry_after(delay.unwrap_or_default(), NotStored, "Unavailable", text),
        408 | 425 | 500.. => match delay {
            Some(delay) => SinkError::retry_after(delay, Unknown, "Unavailable", text),
            None => SinkError::transient(Unknown, "Unavailable", text),
        },
        // These statuses get a grace period, because a deployment or a secret rotation can cause
        // them briefly.
        300..=399 => {
            config("Redirected", "redirects are not followed; correct url").with_grace_period()
        }
        401 | 403 => config("Unauthorized", "check secret and headers").with_grace_period(),
        404 => config("EndpointNotFound", "check url").with_grace_period(),
        410 => config("EndpointNotFound", "the endpoint is gone; correct url"),
        _ => SinkError::transient(NotStored, "HookRefused", text),
    };
    error.with_status(status)
}

/// Classifies the failure of a request that received no response.
pub(crate) fn no_response(error: hyper_util::client::legacy::Error) -> SinkError {
    let advice = tls_cause(&error).and_then(tls_advice);
    // In TLS 1.3, the rejection of the client's certificate arrives after the request was written.
    let failure = match error.is_connect() || advice.is_some() {
        true => connect_failed(error.source(), advice),
        false => SinkError::transient(Unknown, "NoAnswer", "no response from the endpoint"),
    };
    failure.with_source(error).or_out_of_files()
}

/// Classifies the failure of a health check, which connects without sending a request.
pub(crate) fn unreachable(error: BoxError) -> SinkError {
    let advice = tls_cause(&*error).and_then(tls_advice);
    connect_failed(Some(&*error), advice)
        .with_source(error)
        .or_out_of_files()
}

fn connect_failed(cause: Option<&(dyn Error + 'static)>, advice: Option<&str>) -> SinkError {
    let option = match cause.and_then(|cause| cause.downcast_ref()) {
        None if cause.is_some_and(is_not_tls) => {
            "the server does not use TLS on this port: write http:// in url, or correct the port"
        }
        None | Some(TunnelError::InvalidHost(_)) => "check url",
        Some(TunnelError::Rejected(_)) => "check url and proxy",
        Some(_) => "check proxy",
    };
    let text = format!("cannot connect: {}", advice.unwrap_or(option));
    SinkError::transient(NotStored, "ConnectFailed", text)
}

pub(crate) fn timed_out() -> SinkError {
    SinkError::transient(
        Unknown,
        "NoAnswer",
        "no response from the endpoint: timed out",
    )
}

fn tls_cause<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    // `source` skips the error that an `io::Error` wraps.
    let cause = match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => error.source(),
    };
    error.downcast_ref().or_else(|| tls_cause(cause?))
}

/// Returns whether the server sent data that is not TLS. This is not part of [`tls_advice`],
/// because after the handshake this error leaves the outcome unknown.
fn is_not_tls(error: &(dyn Error + 'static)) -> bool {
    matches!(
        tls_cause(error),
        Some(rustls::Error::InvalidMessage(
            InvalidMessage::InvalidContentType
        ))
    )
}

fn tls_advice(error: &rustls::Error) -> Option<&'static str> {
    use AlertDescription::{
        BadCertificate, CertificateExpired, CertificateRequired, CertificateRevoked,
        CertificateUnknown, UnknownCA,
    };
    use CertificateError::{NotValidForName, NotValidForNameContext, UnknownIssuer};
    const UNTRUSTED: &str =
        "the server's certificate is not trusted: add its issuer to root_certificates";
    Some(match error {
        rustls::Error::InvalidCertificate(UnknownIssuer) => UNTRUSTED,
        _ if is_ca_used_by_server(error) => {
            "the server uses a CA certificate as its own: add that to root_certificates"
        }
        rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
            "the server's certificate does not have the host among its subjectAltName entries"
        }
        rustls::Error::AlertReceived(
            BadCertificate | CertificateExpired | CertificateRequired | CertificateRevoked
            | CertificateUnknown | UnknownCA,
        ) => {
            "the server requires a valid client certificate: check client_certificate and client_key"
        }
        _ => return None,
    })
}

/// Parses a `Retry-After` header, which is a number of seconds or a date, into a delay of at most
/// [`RETRY_AFTER_CEILING`].
pub(crate) fn retry_after(value: &str, now: SystemTime) -> Option<Duration> {
    let seconds = value.parse().map(Duration::from_secs);
    let delay = seconds.or_else(|_| {
        httpdate::parse_http_date(value).map(|at| at.duration_since(now).unwrap_or_default())
    });
    Some(delay.ok()?.min(RETRY_AFTER_CEILING))
}
