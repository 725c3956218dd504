//! The HTTP/1 server of the mock destinations.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;

use crate::Failure;

/// A cold client opens hundreds of connections at once. Any that overflowed the default backlog
/// of 128 would wait a second for a retransmission.
const ACCEPT_BACKLOG: u32 = 4_096;

pub(crate) trait Handler: Send + Sync + 'static {
    fn handle(&self, request: Request<Bytes>) -> impl Future<Output = Response<Bytes>> + Send;
}

/// Serves on a free port and a new thread, until the returned sender is dropped.
pub(crate) fn spawn(handler: impl Handler) -> Result<(SocketAddr, oneshot::Sender<()>), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let socket = {
        // Unlike `block_on`, this also works when the caller is in another runtime.
        let _context = runtime.enter();
        let socket = TcpSocket::new_v4()?;
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0)))?;
        socket.listen(ACCEPT_BACKLOG)?
    };
    let addr = socket.local_addr()?;
    let (stop, stopped) = oneshot::channel();
    std::thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                Err(error) = serve(socket, None, handler) => eprintln!("the server failed: {error}"),
                _ = stopped => {}
            }
        });
    });
    Ok((addr, stop))
}

/// Serves until accepting a connection fails.
pub(crate) async fn serve(
    listener: TcpListener,
    acceptor: Option<TlsAcceptor>,
    handler: impl Handler,
) -> Result<(), Failure> {
    let handler = Arc::new(handler);
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let (acceptor, handler) = (acceptor.clone(), Arc::clone(&handler));
        tokio::spawn(async move {
            match acceptor {
                None => connection(stream, &*handler).await,
                Some(acceptor) => match acceptor.accept(stream).await {
                    Ok(stream) => connection(stream, &*handler).await,
                    Err(error) => eprintln!("the TLS handshake failed: {error}"),
                },
            }
        });
    }
}

async fn connection(stream: impl AsyncRead + AsyncWrite + Unpin, handler: &impl Handler) {
    let service = service_fn(|request: Request<Incoming>| async {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        Ok::<_, hyper::Error>(handler.handle(request).await.map(Full::new))
    });
    // Clients are killed at the end of a measurement, so a broken connection is not an error.
    let _ = http1::Builder::new()
        .serve_connection(TokioIo::new(stream), service)
        .await;
}
