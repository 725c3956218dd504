//! Serves one connection. Its faults are its sender's.
//!
//! hyper has one timeout for both an idle connection and an incomplete request head, and keeps its
//! buffers meanwhile. So a connection is taken back from hyper whenever no head arrives for a moment,
//! and is parked without buffers until it is readable again.

use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dispatch_api::dispatch::Stop;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::response::Response;
use super::service::Ingest;
use crate::health::Health;
use crate::http::error::json_text_response;

const MAX_HEADERS: usize = 64;
/// Of the request line and all headers together.
const MAX_HEADER_BYTES: usize = 32 << 10;
/// What one connection reads at once.
const READ_BUFFER: usize = 64 << 10;
/// Only a parked connection is evicted, so this also protects one that has just been used.
const PARK_AFTER: Duration = Duration::from_millis(250);

/// How long responses may stay unread.
#[cfg(target_os = "linux")]
const UNREAD_MS: u32 = 30_000;

/// The state that all connections share.
pub(super) struct Server {
    pub(super) ingest: Ingest,
    pub(super) health: Health,
    pub(super) stop: Stop,
    /// Requested when the listener has closed.
    pub(super) closing: Stop,
    /// Whether a new connection is waiting for a slot.
    pub(super) is_full: AtomicBool,
    /// Wakes the connection that has been idle longest.
    pub(super) eviction: Notify,
}

impl Server {
    pub(super) async fn serve(self: Arc<Self>, stream: TcpStream) {
        let _ = stream.set_nodelay(true);
        // Ends a connection whose sender never reads its responses.
        #[cfg(target_os = "linux")]
        let _ = rustix::net::sockopt::set_tcp_user_timeout(&stream, UNREAD_MS);
        let overdue = async {
            self.closing.requested().await;
            self.stop.deadline_passed().await;
        };
        tokio::select! {
            biased;
            _ = self.serve_until_closed(stream) => {}
            () = overdue => {}
        }
    }

    async fn serve_until_closed(self: &Arc<Self>, stream: TcpStream) -> Option<Infallible> {
        let settings = &self.ingest.0.settings;
        let mut socket = Socket {
            stream,
            unread: Bytes::new(),
            is_write_blocked: false,
        };
        // A new connection is expected to send a request.
        let mut head_deadline = Some(Instant::now() + settings.read_timeout);
        let mut idle_since = Instant::now();

        loop {
            let has_served;
            (socket, has_served) = Box::pin(self.serve_requests(socket)).await?;
            let now = Instant::now();
            if has_served {
                (head_deadline, idle_since) = (None, now);
            }

            let is_idle = socket.unread.is_empty();
            if !is_idle {
                head_deadline.get_or_insert(now + settings.read_timeout);
            }
            let deadline = head_deadline.or_else(|| idle_since.checked_add(settings.idle_timeout));
            if deadline.is_some_and(|deadline| deadline <= now) {
                return None;
            }

            tokio::select! {
                biased;
                readable = socket.stream.readable() => readable.ok()?,
                () = sleep_until(deadline.unwrap_or(now)), if deadline.is_some() => return None,
                () = self.closing.requested(), if is_idle => return None,
                () = self.evicted(), if is_idle => return None,
            }
        }
    }

    /// Serves requests until the next head is late. Returns the socket, unless the connection has
    /// ended, and whether there was a request.
    async fn serve_requests(self: &Arc<Self>, socket: Socket) -> Option<(Socket, bool)> {
        let has_served = AtomicBool::new(false);
        let service = service_fn(|request| {
            has_served.store(true, Ordering::Relaxed);
            let server = Arc::clone(self);
            async move { Ok::<_, Infallible>(server.respond(request).await) }
        });

        let mut connection = http1::Builder::new()
            .timer(TokioTimer::new())
            // A sender that closes its own half still waits for the response.
            .half_close(true)
            .header_read_timeout(PARK_AFTER)
            .max_headers(MAX_HEADERS)
            .max_header_size(MAX_HEADER_BYTES)
            .max_buf_size(READ_BUFFER)
            .serve_connection(TokioIo::new(socket), service);

        let error = (&mut connection).await.err()?;
        if !error.is_timeout() {
            self.ingest.0.report_connection_error(&error);
            return None;
        }

        let parts = connection.into_parts();
        let mut socket = parts.io.into_inner();
        // Some senders follow a body with an empty line. The copy frees hyper's buffer.
        let blank = parts
            .read_buf
            .iter()
            .take_while(|byte| matches!(byte, b'\r' | b'\n'));
        socket.unread = [&parts.read_buf[blank.count()..], &socket.unread]
            .concat()
            .into();

        // Unsent responses were in hyper's buffer.
        (!socket.is_write_blocked).then(|| (socket, has_served.load(Ordering::Relaxed)))
    }

    async fn respond(&self, request: Request<Incoming>) -> Response {
        let is_probe = matches!(*request.method(), Method::GET | Method::HEAD);
        let mut response = match is_probe.then(|| self.health.answer(request.uri().path())) {
            Some(Some((status, text))) => json_text_response(status, text),
            _ => self.ingest.0.respond(request).await,
        };
        // Closing it unannounced could cross the sender's next request.
        if self.stop.deadline().is_some() || self.is_full.load(Ordering::Relaxed) {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
        }
        response
    }

    async fn evicted(&self) {
        loop {
            self.eviction.notified().await;
            // Otherwise another connection has ended in the meantime.
            if self.is_full.load(Ordering::Relaxed) {
                return;
            }
        }
    }
}

/// A stream, preceded by the start of a request head that was read before it was parked.
struct Socket {
    stream: TcpStream,
    unread: Bytes,
    is_write_blocked: bool,
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buffer);
        }
        let length = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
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
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.is_write_blocked = written.is_pending();
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
