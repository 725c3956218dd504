//! Connection pools, shared by the sinks of a host.

use std::convert::Infallible;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dispatch_api::plugin::{Fingerprint, HostServices, PerRuntimeClient};
use http::header::{HeaderValue, PROXY_AUTHORIZATION};
use http::uri::Scheme;
use http::{Extensions, Request, Response, Uri};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::client::legacy::connect::{CaptureConnection, capture_connection};
use hyper_util::client::legacy::{Client, Error};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio::time::sleep;
use tower_service::Service as _;

use crate::connector::{BoxError, Connector, Route, SharedStatusLine};
use crate::proxy::Proxy;
use crate::tls::{Tls, TlsFiles};
use crate::usage::{Usage, Use, keeping_opened};

/// The time after which an idle connection is closed. It is short because, with one endpoint per
/// tenant, idle connections dominate the use of memory and file descriptors.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// The time after which a request first checks whether it is [`stranded`]. It then doubles.
const STRANDED_CHECK_DELAY: Duration = Duration::from_millis(50);

/// Everything that distinguishes one client from another. Headers are per request.
pub(crate) struct ClientSettings {
    pub(crate) is_https: bool,
    pub(crate) allow_private: bool,
    pub(crate) connect_timeout: Duration,
    pub(crate) proxy: Option<Proxy>,
    pub(crate) files: TlsFiles,
}

/// An endpoint's response.
pub(crate) enum Reply {
    /// The connection stays open while the [`Use`] exists.
    Parsed(Response<Incoming>, Option<Use>),
    /// The status of a head that is otherwise malformed or incomplete.
    Status(u16),
}

/// A connection pool.
pub(crate) struct SharedClient {
    connector: Connector,
    pool: PerRuntimeClient<Arc<Client<Connector, Full<Bytes>>>>,
}

impl SharedClient {
    /// Finds or creates the host's client for these settings.
    pub(crate) fn get(
        settings: ClientSettings,
        services: &HostServices,
    ) -> Result<Arc<Self>, rustls::Error> {
        let ClientSettings {
            is_https,
            allow_private,
            connect_timeout,
            proxy,
            files,
        } = settings;

        let via = proxy.as_ref().map(|proxy| {
            let credentials = proxy.authorization.iter().map(HeaderValue::as_bytes);
            (
                &proxy.uri,
                proxy.allow_private,
                Fingerprint::of(credentials).to_hex(),
            )
        });
        let tls = files.fingerprint(services);
        let key = format!("{is_https} {allow_private} {connect_timeout:?} {via:?} {tls}");

        // Without TLS the system's certificates are not needed, and need not exist.
        let needs_tls = is_https
            || proxy
                .iter()
                .any(|it| it.uri.scheme() == Some(&Scheme::HTTPS));
        let tls = needs_tls.then(|| Tls::new(&files, services)).transpose()?;

        let Ok(client) = services.pool().get_or_try_create(&key, || {
            let route = Route {
                allow_private,
                connect_timeout,
                proxy,
                tls,
                services: services.clone(),
            };
            Ok::<_, Infallible>(Self {
                connector: Connector(Arc::new(route)),
                pool: PerRuntimeClient::new(),
            })
        });
        Ok(client)
    }

    /// Sends a request, and returns when the head of the response has arrived.
    pub(crate) async fn send(&self, mut request: Request<Full<Bytes>>) -> Result<Reply, Error> {
        // Add the proxy's credentials only for plain HTTP. In a tunnel they would reach the
        // endpoint.
        if request.uri().scheme() == Some(&Scheme::HTTP)
            && let Some(proxy) = &self.connector.0.proxy
            && let Some(credentials) = proxy.authorization.clone()
        {
            request
                .headers_mut()
                .insert(PROXY_AUTHORIZATION, credentials);
        }

        let build = || Ok::<_, Infallible>(Arc::new(self.build_client()));
        let Ok(client) = self.pool.get(build).await;
        let result = loop {
            let mut request = request.clone();
            let connection = capture_connection(&mut request);
            tokio::select! {
                biased;
                result = keeping_opened(client.request(request)) => break result,
                () = stranded(&connection) => {}
            }
        };

        match result {
            Ok(mut response) => {
                let usage = response.extensions_mut().remove();
                Ok(Reply::Parsed(response, usage.map(Usage::into_response_use)))
            }
            Err(error) => status_of_malformed_response(&error)
                .map(Reply::Status)
                .ok_or(error),
        }
    }

    /// Opens a connection as a request would, and closes it.
    pub(crate) async fn connect(&self, endpoint: Uri) -> Result<(), BoxError> {
        self.connector.clone().call(endpoint).await.map(drop)
    }

    fn build_client(&self) -> Client<Connector, Full<Bytes>> {
        Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            // Tolerate malformed headers, so that `Retry-After`, the body and the connection
            // remain usable.
            .http1_allow_obsolete_multiline_headers_in_responses(true)
            .http1_allow_spaces_after_header_name_in_responses(true)
            .http1_ignore_invalid_headers_in_responses(true)
            .build(self.connector.clone())
    }
}

/// Completes if a request waits for a connection that the host has closed, and so was not sent.
///
/// The client normally moves such a request to another connection. It loses the request if one
/// thread queues it at the moment when another thread drops the connection.
async fn stranded(connection: &CaptureConnection) {
    let mut delay = STRANDED_CHECK_DELAY;
    loop {
        sleep(delay).await;
        delay = delay.saturating_mul(2);

        let mut extras = Extensions::new();
        if let Some(connected) = &*connection.connection_metadata() {
            connected.get_extras(&mut extras);
        }
        if extras.get().is_some_and(Usage::was_closed_idle) {
            return;
        }
    }
}

/// The status of a response that the parser has rejected, or that ended within its head.
fn status_of_malformed_response(error: &Error) -> Option<u16> {
    let cause = error.source()?.downcast_ref::<hyper::Error>()?;
    if !cause.is_parse() && !cause.is_incomplete_message() {
        return None;
    }
    let mut extras = Extensions::new();
    error.connect_info()?.get_extras(&mut extras);
    extras.get::<SharedStatusLine>()?.lock().status()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_shared_until_its_settings_or_the_roots_change() {
        let roots = tempfile::NamedTempFile::new().unwrap();
        let path = roots.path().to_str().unwrap().to_owned();
        let services = HostServices::new()
            .with_environment(move |name| (name == "SSL_CERT_FILE").then(|| path.clone()));
        let client = |allow_private| {
            let settings = ClientSettings {
                is_https: true,
                allow_private,
                connect_timeout: Duration::from_secs(1),
                proxy: None,
                files: TlsFiles::default(),
            };
            SharedClient::get(settings, &services).unwrap()
        };
        let first = client(false);
        assert!(Arc::ptr_eq(&first, &client(false)));
        assert!(!Arc::ptr_eq(&first, &client(true)));
        std::fs::write(&roots, "changed").unwrap();
        assert!(!Arc::ptr_eq(&first, &client(false)));
    }
}
