//! Opens connections to an endpoint: directly or through a proxy, with or without TLS.

use std::error::Error;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use dispatch_api::plugin::{HostServices, is_public_address};
use http::Uri;
use http::uri::Scheme;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::lookup_host;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tower_service::Service;

use crate::addresses::{Resolver, bare_host};
use crate::proxy::{Proxy, TunnelError};
use crate::status_line::StatusLine;
use crate::tls::Tls;
use crate::usage::Counted;

pub(crate) type BoxError = Box<dyn Error + Send + Sync>;

trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// Everything that distinguishes one pool of connections from another.
pub(crate) struct Route {
    pub(crate) allow_private: bool,
    pub(crate) connect_timeout: Duration,
    pub(crate) proxy: Option<Proxy>,
    /// `None` if neither the endpoint nor the proxy uses TLS.
    pub(crate) tls: Option<Tls>,
    pub(crate) services: HostServices,
}

impl Route {
    async fn connect(&self, endpoint: &Uri, counted: Counted) -> Result<Stream, BoxError> {
        let is_https = endpoint.scheme() == Some(&Scheme::HTTPS);
        let mut io = match &self.proxy {
            None => self.dial(endpoint, self.allow_private).await?,
            Some(proxy) => {
                self.check_proxied(endpoint).await?;
                let io = self.dial_proxy(proxy).await;
                let io = io.map_err(TunnelError::Unreachable)?;
                match is_https {
                    true => Box::new(proxy.tunnel(io, endpoint).await?),
                    false => io,
                }
            }
        };

        if is_https {
            io = encrypt(io, endpoint, &self.tls()?.to_endpoint).await?;
        }
        Ok(Stream {
            io,
            counted,
            status_line: SharedStatusLine::default(),
            is_proxied: self.proxy.is_some() && !is_https,
        })
    }

    async fn dial_proxy(&self, proxy: &Proxy) -> Result<Box<dyn Io>, BoxError> {
        let io = self.dial(&proxy.uri, proxy.allow_private).await?;
        match proxy.uri.scheme() == Some(&Scheme::HTTPS) {
            true => encrypt(io, &proxy.uri, &self.tls()?.to_proxy).await,
            false => Ok(io),
        }
    }

    fn tls(&self) -> Result<&Tls, &'static str> {
        self.tls
            .as_ref()
            .ok_or("this client has no root certificates")
    }

    async fn dial(&self, to: &Uri, allow_private: bool) -> Result<Box<dyn Io>, BoxError> {
        let mut tcp = HttpConnector::new_with_resolver(Resolver { allow_private });
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        // The timeout is divided among the host's addresses, so that an unresponsive address leaves
        // time for the next.
        tcp.set_connect_timeout(Some(self.connect_timeout));
        Ok(Box::new(tcp.call(to.clone()).await?.into_inner()))
    }

    /// Rejects a proxied endpoint that has any private address, because the proxy may choose any of
    /// them. A name that does not resolve locally is accepted, because in many networks only the
    /// proxy can resolve public names.
    async fn check_proxied(&self, endpoint: &Uri) -> Result<(), &'static str> {
        if self.allow_private {
            return Ok(());
        }
        let lookup = lookup_host((bare_host(endpoint.host()), 0));
        let Ok(Ok(mut addresses)) = timeout(self.connect_timeout / 4, lookup).await else {
            return Ok(());
        };
        match addresses.all(|address| is_public_address(address.ip())) {
            true => Ok(()),
            false => Err("the host has a private address, and allow_private is not set"),
        }
    }
}

async fn encrypt(io: Box<dyn Io>, to: &Uri, tls: &TlsConnector) -> Result<Box<dyn Io>, BoxError> {
    let name = ServerName::try_from(bare_host(to.host()).to_owned())?;
    Ok(Box::new(tls.connect(name, io).await?))
}

#[derive(Clone)]
pub(crate) struct Connector(pub(crate) Arc<Route>);

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, endpoint: Uri) -> Self::Future {
        let route = Arc::clone(&self.0);
        let (counted, opening) = Counted::new(&route.services);
        Box::pin(async move {
            let connected = timeout(route.connect_timeout, route.connect(&endpoint, counted)).await;
            drop(opening);
            Ok(TokioIo::new(connected.map_err(|_| "timed out")??))
        })
    }
}

/// The status of a connection's current response. The client attaches it to its errors.
#[derive(Clone, Default)]
pub(crate) struct SharedStatusLine(Arc<Mutex<StatusLine>>);

impl SharedStatusLine {
    pub(crate) fn lock(&self) -> MutexGuard<'_, StatusLine> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection that watches for status lines, and ends when the host no longer wants it.
pub(crate) struct Stream {
    io: Box<dyn Io>,
    counted: Counted,
    status_line: SharedStatusLine,
    /// Whether requests go to a proxy without a tunnel, and so must contain the absolute URL.
    is_proxied: bool,
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new()
            .proxy(self.is_proxied)
            .extra(self.status_line.clone())
            .extra(self.counted.0.clone())
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        let Poll::Ready(read) = Pin::new(&mut self.io).poll_read(cx, buffer) else {
            // To the client, this looks as if the server had closed an idle connection.
            return self.counted.0.poll_unwanted(cx).map(Ok);
        };
        match read {
            // Many servers end TLS without `close_notify`. HTTP notices a truncated message itself.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            read => read?,
        }
        self.status_line.lock().read(&buffer.filled()[start..]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if !self.status_line.lock().is_awaited() {
            if self.counted.0.was_closed_idle() {
                return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
            }
            self.counted.0.begin_request();
        }

        // Reset the status before the write, so that even a failed request cannot inherit the
        // status of the previous one.
        self.status_line.lock().expect_response();
        Pin::new(&mut self.io).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
