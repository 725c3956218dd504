//! Serves one HTTP connection, and closes it as an injected fault requires.

use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;

use super::service::{self, Ending};
use super::shared::Shared;

pub(crate) async fn serve(shared: Arc<Shared>, stream: TcpStream) {
    let id = shared.connections.fetch_add(1, Ordering::Relaxed) + 1;
    let _open = Open::new(&shared);
    let idle_since = watch::Sender::new(Some(Instant::now()));
    let service = service_fn(|request| {
        let shared = Arc::clone(&shared);
        let idle_since = idle_since.clone();
        Box::pin(async move {
            idle_since.send_replace(None);
            let answer = service::respond(&shared, id, request).await;
            idle_since.send_replace(Some(Instant::now()));
            answer
        })
    });

    let mut connection = http1::Builder::new()
        .auto_date_header(false)
        .serve_connection(TokioIo::new(stream), service);
    let mut cuts = shared.cuts.subscribe();
    let error = tokio::select! {
        ended = &mut connection => ended.err(),
        () = idle_too_long(&shared, &idle_since) => None,
        () = shared.stopped() => None,
        _ = cuts.changed() => None,
    };

    let ending = error.and_then(|error| error.source()?.downcast_ref::<Ending>().cloned());
    let mut stream = connection.into_parts().io.into_inner();
    let closed = match ending {
        Some(ending) => ending.execute(stream).await,
        // Dropping the stream would not close the socket while a starting child process shares it.
        None => stream.shutdown().await,
    };
    if let Err(error) = closed {
        tracing::debug!(connection = id, %error, "the client was gone first");
    }
}

/// Waits until the connection has been idle for the server's idle limit.
async fn idle_too_long(shared: &Shared, idle_since: &watch::Sender<Option<Instant>>) {
    let mut limit = shared.idle_limit.subscribe();
    let mut since = idle_since.subscribe();
    loop {
        let due = (*since.borrow_and_update()).zip(*limit.borrow_and_update());
        let sleep = async {
            match due {
                Some((since, limit)) => tokio::time::sleep_until(since + limit).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = sleep => return,
            _ = since.changed() => {}
            _ = limit.changed() => {}
        }
    }
}

/// A guard that counts a connection as open until it is dropped.
struct Open<'a>(&'a watch::Sender<usize>);

impl<'a> Open<'a> {
    fn new(shared: &'a Shared) -> Self {
        shared.open_connections.send_modify(|count| *count += 1);
        Self(&shared.open_connections)
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}
