//! The host closes idle connections beyond its share of open files, and no others.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use dispatch_api::plugin::HostServices;
use dispatch_api::{DeliveryContext, Sink as _};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

use super::{HttpSink, hook};

/// Shorter than the time after which the client closes idle connections by itself.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Default)]
struct Counts {
    accepted: AtomicUsize,
    open: AtomicUsize,
    requests: AtomicUsize,
}

/// Starts an endpoint that rejects every hook, and sends the body of its response separately.
async fn start_host(counts: &Arc<Counts>, services: &HostServices) -> Arc<HttpSink> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let counts = Arc::clone(counts);
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let counts = Arc::clone(&counts);
            counts.accepted.fetch_add(1, SeqCst);
            counts.open.fetch_add(1, SeqCst);
            tokio::spawn(async move {
                let _ = serve(socket, &counts).await;
                counts.open.fetch_sub(1, SeqCst);
            });
        }
    });

    let options = json!({ "url": url, "allow_private": true });
    Arc::new(HttpSink::from_options(&options, services).unwrap())
}

async fn serve(mut socket: TcpStream, counts: &Counts) -> std::io::Result<()> {
    socket.set_nodelay(true)?;
    let (reader, mut writer) = socket.split();
    let mut lines = BufReader::new(reader).lines();
    while let Some(line) = lines.next_line().await? {
        if line.is_empty() {
            counts.requests.fetch_add(1, SeqCst);
            let head = b"HTTP/1.1 409 \r\ncontent-length: 4\r\n\r\n";
            writer.write_all(head).await?;
            sleep(Duration::from_millis(2)).await;
            writer.write_all(b"body").await?;
        }
    }
    Ok(())
}

async fn send(sink: &HttpSink) {
    let sent = sink.deliver(&hook(), &DeliveryContext::direct()).await;
    let error = sent.unwrap_err();
    assert_eq!(error.response(), Some("body"), "{error:?}");

    // A task of the client returns the connection to the pool.
    yield_now().await;
}

async fn open_at_most(most: usize, counts: &Counts) {
    let closed = async {
        while counts.open.load(SeqCst) > most {
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(CLOSE_TIMEOUT, closed).await.unwrap();
}

fn services_with(file_limit: usize) -> HostServices {
    HostServices::new().with_file_limit(NonZeroUsize::new(file_limit).unwrap())
}

#[tokio::test]
async fn a_low_limit_closes_the_oldest_connections_and_a_busy_host_keeps_its_own() {
    for (file_limit, expected_open) in [(16, 7), (1_024, 12)] {
        let services = services_with(file_limit);
        let (of_busy, of_quiet) = (Arc::default(), Arc::default());
        let busy = start_host(&of_busy, &services).await;

        for _ in 0..12 {
            send(&busy).await;
            send(&*start_host(&of_quiet, &services).await).await;
        }

        open_at_most(expected_open, &of_quiet).await;
        assert_eq!(of_quiet.open.load(SeqCst), expected_open);
        assert_eq!(of_busy.accepted.load(SeqCst), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 6)]
async fn closing_fails_no_request_and_cuts_no_body_and_a_burst_returns_its_files() {
    // With this limit, each connection is unwanted as soon as it is idle.
    let (services, counts) = (services_with(2), Arc::default());
    let (mut sinks, mut senders) = (Vec::new(), JoinSet::new());
    for _ in 0..3 {
        sinks.push(start_host(&counts, &services).await);
    }

    for sink in sinks.iter().cycle().take(12) {
        let sink = Arc::clone(sink);
        senders.spawn(async move {
            for _ in 0..100 {
                send(&sink).await;
            }
        });
    }
    senders.join_all().await;

    assert_eq!(counts.requests.load(SeqCst), 1_200);
    open_at_most(1, &counts).await;
}
