//! A TCP proxy that adds latency without limiting the bandwidth.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use tokio::net::TcpListener;

/// Accepts connections on a free port until the runtime is dropped.
pub(crate) async fn spawn(server: SocketAddr, round_trip: Duration) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let addr = listener.local_addr()?;
    tokio::spawn(async move {
        if let Err(error) = serve(listener, server, round_trip / 2).await {
            eprintln!("the proxy failed: {error}");
        }
    });
    Ok(addr)
}

async fn serve(listener: TcpListener, server: SocketAddr, delay: Duration) -> io::Result<()> {
    loop {
        let client = listener.accept().await?.0.into_std()?;
        client.set_nonblocking(false)?;
        let server = TcpStream::connect(server)?;
        forward(client.try_clone()?, server.try_clone()?, delay)?;
        forward(server, client, delay)?;
    }
}

/// Uses threads, because Tokio's timers would add about a millisecond in each direction.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (queue, chunks) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = vec![0; 256 * 1_024];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let chunk = (Instant::now() + delay, buffer[..length].to_vec());
            if queue.send(chunk).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due, bytes) in chunks {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&bytes)?;
        }
        to.shutdown(Shutdown::Write)
    });
    Ok(())
}
