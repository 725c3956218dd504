//! Tests of the order in which the proxy forwards responses and closes connections.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use super::{FaultProxy, FrameOrder, FrameReader, Wire};
use crate::conformance::{Destination, Fault, Hold, Operation, ProxyRequest, Rule};

/// A line protocol whose responses are matched by position. `send <queue>` is a request.
#[derive(Clone)]
struct Lines<const IS_ORDERED: bool>;

impl<const IS_ORDERED: bool> Wire for Lines<IS_ORDERED> {
    const ORDER: FrameOrder = match IS_ORDERED {
        true => FrameOrder::Both,
        false => FrameOrder::Free,
    };

    async fn read(from: &mut FrameReader) -> io::Result<Option<Bytes>> {
        let mut line = Vec::new();
        let length = from.read_until(b'\n', &mut line).await?;
        Ok((length > 0).then(|| line.into()))
    }

    fn request(&mut self, frame: &Bytes) -> Option<ProxyRequest> {
        let queue = str::from_utf8(frame).unwrap().strip_prefix("send ")?;
        Some(ProxyRequest::with_message(queue.trim(), ""))
    }

    fn own_answer(&mut self, frame: &Bytes) -> Option<Bytes> {
        (frame == "login\n").then(|| "welcome\n".into())
    }

    fn answer(&mut self, _: &Fault, _: &Bytes, _: Option<&Bytes>) -> Bytes {
        "throttled\n".into()
    }
}

/// Starts a proxy that throttles the queue `full`. Its server slowly echoes every line but `noop`.
async fn start() -> FaultProxy {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy =
        FaultProxy::start(listener.local_addr().unwrap().to_string(), Lines::<true>).unwrap();
    tokio::spawn(async move {
        let (from, mut to) = listener.accept().await.unwrap().0.into_split();
        let mut lines = BufReader::new(from).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            sleep(Duration::from_millis(20)).await;
            if line != "noop" {
                to.write_all(format!("{line}\n").as_bytes()).await.unwrap();
            }
        }
    });
    let rule = Rule::new(Operation::Send, Fault::Throttle(None)).always();
    proxy.script().add(&Destination::new("full"), rule);
    proxy
}

/// Pipelines the requests, and reads `count` responses.
async fn exchange(proxy: &FaultProxy, requests: &str, count: usize) -> String {
    let mut client = BufReader::new(TcpStream::connect(proxy.address()).await.unwrap());
    client.write_all(requests.as_bytes()).await.unwrap();
    let mut responses = String::new();
    for _ in 0..count {
        client.read_line(&mut responses).await.unwrap();
    }
    responses
}

#[tokio::test]
async fn the_proxys_responses_keep_the_order_of_their_requests() {
    let requests = "send a\nsend full\nping\nsend full\nsend b\nlogin\nsend c\n";
    assert_eq!(
        exchange(&start().await, requests, 7).await,
        "send a\nthrottled\nping\nthrottled\nsend b\nwelcome\nsend c\n"
    );
}

#[tokio::test]
async fn an_injected_response_waits_behind_a_held_one() {
    let (proxy, hold) = (start().await, Hold::new());
    let rule = Rule::new(Operation::Send, Fault::HoldReply(hold.gate()));
    proxy.script().add(&Destination::new("a"), rule);
    let release = async {
        hold.arrived().await;
        // Wait longer than the proxy waits for a frame that may have no response.
        sleep(Duration::from_millis(1_200)).await;
        hold.release();
    };
    let (responses, ()) = tokio::join!(exchange(&proxy, "send a\nsend full\n", 2), release);
    assert_eq!(responses, "send a\nthrottled\n");
}

#[tokio::test]
async fn a_frame_without_a_response_does_not_block_an_injected_one() {
    let responses = exchange(&start().await, "noop\nsend full\n", 1).await;
    assert_eq!(responses, "throttled\n");
}

#[tokio::test]
async fn the_servers_close_waits_behind_a_held_response() {
    async fn responses(wire: impl Wire) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = FaultProxy::start(listener.local_addr().unwrap().to_string(), wire).unwrap();
        let hold = Hold::new();
        let rule = Rule::new(Operation::Send, Fault::HoldReply(hold.gate()));
        proxy.script().add(&Destination::new("a"), rule);

        let serve = async {
            let mut server = BufReader::new(listener.accept().await.unwrap().0);
            server.read_line(&mut String::new()).await.unwrap();
            server.write_all(b"stored\nbye\n").await.unwrap();
            drop(server);

            hold.arrived().await;
            // Give the close time to overtake the response.
            sleep(Duration::from_millis(100)).await;
            hold.release();
        };
        // The third read ends only when the connection closes.
        tokio::join!(exchange(&proxy, "send a\n", 3), serve).0
    }

    assert_eq!(responses(Lines::<true>).await, "stored\nbye\n");
    assert_eq!(responses(Lines::<false>).await, "stored\nbye\n");
}
