//! The `proxy` option, tunnels through it, and the proxy variables that the sink ignores.

use std::convert::Infallible;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use dispatch_api::plugin::HostServices;
use http::header::{HOST, HeaderValue, PROXY_AUTHORIZATION};
use http::{Request, Uri};
use http_body_util::Empty;
use hyper::upgrade::Upgraded;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncRead, AsyncWrite};
use url::Url;

use crate::addresses::is_private_literal;

#[derive(Clone)]
pub(crate) struct Proxy {
    /// The scheme, host and port.
    pub(crate) uri: Uri,
    pub(crate) authorization: Option<HeaderValue>,
    /// Whether the proxy itself may have a private address.
    pub(crate) allow_private: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum TunnelError {
    #[error("the proxy is unreachable")]
    Unreachable(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the proxy responded to CONNECT with HTTP {0}: check the credentials in proxy")]
    Unauthorized(u16),
    #[error("the proxy responded to CONNECT with HTTP {0}")]
    Rejected(u16),
    #[error("the proxy did not respond to CONNECT")]
    NoResponse(#[from] hyper::Error),
    #[error("the endpoint's host cannot be named in CONNECT")]
    InvalidHost(#[from] http::Error),
}

impl Proxy {
    /// Parses the `proxy` option. `allow_private` is the sink's option of that name.
    pub(crate) fn parse(
        text: &str,
        allow_private: bool,
        services: &HostServices,
    ) -> Result<Self, &'static str> {
        const EXPECTED: &str =
            "expected a URL such as http://proxy.internal:3128, with any password percent-encoded";
        let url = Url::parse(text.trim()).map_err(|_| EXPECTED)?;
        if !matches!(url.scheme(), "http" | "https") || url.path() != "/" || url.query().is_some() {
            return Err(EXPECTED);
        }

        let origin = url.origin().ascii_serialization();
        let is_trusted = services
            .restrictions()
            .is_none_or(|it| it.allows_proxy(&origin));
        let allow_private = allow_private || is_trusted;
        if !allow_private && is_private_literal(url.host_str()) {
            return Err(
                "expected a public address, or a proxy that the host's configuration allows",
            );
        }

        Ok(Self {
            uri: origin.parse().map_err(|_| EXPECTED)?,
            authorization: basic_credentials(&url),
            allow_private,
        })
    }

    /// Requests a tunnel to an `https` endpoint from the proxy at the other end of `stream`.
    pub(crate) async fn tunnel(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        endpoint: &Uri,
    ) -> Result<TokioIo<Upgraded>, TunnelError> {
        let (host, port) = (endpoint.host().unwrap_or_default(), endpoint.port_u16());
        let authority = format!("{host}:{}", port.unwrap_or(443));
        let mut request = Request::connect(&authority).header(HOST, &authority);
        if let Some(authorization) = &self.authorization {
            request = request.header(PROXY_AUTHORIZATION, authorization);
        }
        let request = request.body(Empty::<Bytes>::new())?;

        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let exchange = async move {
            let response = sender.send_request(request).await?;
            match response.status().as_u16() {
                200..=299 => Ok(TokioIo::new(hyper::upgrade::on(response).await?)),
                status @ (401 | 407) => Err(TunnelError::Unauthorized(status)),
                status => Err(TunnelError::Rejected(status)),
            }
        };
        let connection = async { Ok(connection.with_upgrades().await?) };
        Ok(tokio::try_join!(exchange, connection)?.0)
    }
}

fn basic_credentials(url: &Url) -> Option<HeaderValue> {
    if url.username().is_empty() && url.password().is_none() {
        return None;
    }
    let pair = format!("{}:{}", url.username(), url.password().unwrap_or_default());
    let encoded = STANDARD.encode(percent_decode_str(&pair).collect::<Vec<u8>>());
    let mut value = HeaderValue::try_from(format!("Basic {encoded}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Held by the sinks that bypass the environment's proxy, so that a host warns once.
pub(crate) struct IgnoredVariables;

impl IgnoredVariables {
    /// Warns if other programs would reach `endpoint` through a proxy.
    pub(crate) fn warn(endpoint: &Uri, services: &HostServices) -> Option<Arc<Self>> {
        let variable = |name: &str| {
            let value = services.env(&name.to_ascii_lowercase());
            value.or_else(|| services.env(name)).unwrap_or_default()
        };
        let matcher = Matcher::builder()
            .all(variable("ALL_PROXY"))
            .http(variable("HTTP_PROXY"))
            .https(variable("HTTPS_PROXY"))
            .no(variable("NO_PROXY"));
        matcher.build().intercept(endpoint)?;

        let Ok(warned) = services.pool().get_or_try_create("", || {
            tracing::warn!(
                "HTTP sinks ignore HTTP_PROXY, HTTPS_PROXY and ALL_PROXY, and connect directly: \
                 set the sink's option `proxy`, or add its host to NO_PROXY"
            );
            Ok::<_, Infallible>(Self)
        });
        Some(warned)
    }
}
