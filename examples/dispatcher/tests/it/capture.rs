//! Hooks over HTTP, as senders post them: through a socket, into a store in memory.

use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use arc_swap::ArcSwap;
use dispatch_api::Envelope;
use dispatch_api::dispatch::Stop;
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::TenantRoutes;
use dispatcher::store::{Settings, Sqlite, Store};
use dispatcher::{Capture, Config, Health, HttpSettings, Sources};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::machine::{reserve_slot, spare_files};
use crate::test_size::sized;
use crate::wait::{HANG_TIMEOUT, until};

const CONFIG: &str = r#"
[http]
max_body_bytes = 50

[sinks.main]
kind = "log"

[sources.open]
sinks = ["main"]
verify.type = "none"

[sources.github]
sinks = ["main"]
verify = { type = "github", secret = "github-demo" }
dedupe = "github"

[sources.flagged]
sinks = ["main"]
verify = { type = "github", secret = "github-demo" }
dedupe = "github"
on_verify_failure = "accept_flag"
accepted_status = 200

[sources.header]
sinks = ["main"]
verify = { type = "token", location = "header", header = "X-Gate", secret = "canary" }

[sources.query]
sinks = ["main"]
verify = { type = "token", location = "query", param = "token", secret = "canary" }

[sources.event]
sinks = ["main"]
verify.type = "none"
dedupe = { json = "data.id" }

[sources.own]
sinks = ["main"]
verify.type = "none"
tenant = "acme"

[sources."acme.billing"]
sinks = ["main"]
verify.type = "none"
tenant = "acme"

[sources.trusting]
sinks = ["main"]
verify.type = "none"
trust_url_tenant = true

[tenants.acme]
sinks = ["main"]
"#;

const BODY: &str = r#"{"id":"evt_901","type":"crate.sealed","weight":12}"#;
const SIGNED: &str =
    "X-Hub-Signature-256: sha256=8ba1eda9659b586e68d01943b039dfcd45a92e5e017359f90950ed331a215038";

/// Stops Tokio's clock until it is dropped, so that no timeout passes however slow the machine is.
struct StoppedClock {
    _release: mpsc::Sender<()>,
}

impl StoppedClock {
    fn new() -> Self {
        tokio::time::pause();

        // A paused clock jumps to the next timer whenever all tasks wait, unless one is blocking.
        let (release, released) = mpsc::channel();
        tokio::task::spawn_blocking(move || released.recv_timeout(HANG_TIMEOUT));
        Self { _release: release }
    }

    /// Moves the clock. A request before and after lets the host handle what is pending.
    async fn advance(&self, host: &Host, by: Duration) {
        host.ask(get("/health")).await;
        tokio::time::advance(by).await;
        host.ask(get("/health")).await;
    }
}

impl Drop for StoppedClock {
    fn drop(&mut self) {
        tokio::time::resume();
    }
}

struct Host {
    address: SocketAddr,
    store: Sqlite,
    sources: Arc<ArcSwap<Sources>>,
    stop: Stop,
    running: JoinHandle<()>,
}

impl Host {
    async fn start(change: impl FnOnce(&mut HttpSettings)) -> Self {
        reserve_slot();

        let services = HostServices::new();
        let registry = Registry::linked().unwrap();
        let mut config = Config::parse(CONFIG, &registry, services.clone()).unwrap();
        config.http.address = SocketAddr::from(([127, 0, 0, 1], 0));
        config.http.drain_delay = Duration::ZERO;
        config.http.read_timeout = 2 * HANG_TIMEOUT;
        config.http.body_timeout = 2 * HANG_TIMEOUT;
        change(&mut config.http);
        let store = Sqlite::open(&Settings::default(), &services).unwrap();
        let sources = Arc::new(ArcSwap::from_pointee(config.sources));
        let routes = Arc::new(TenantRoutes::new(config.routes));
        let stop = Stop::new();
        let capture = Capture::bind(
            config.http,
            Arc::clone(&sources),
            routes,
            Store::Sqlite(store.clone()),
            services,
            Health::new("yard", Store::Sqlite(store.clone()), stop.clone()),
        );
        let capture = capture.await.unwrap();
        let address = capture.address().unwrap();
        let running = tokio::spawn(capture.run(stop.clone()));
        Self {
            address,
            store,
            sources,
            stop,
            running,
        }
    }

    /// Writes these bytes on a connection of its own.
    async fn connect(&self, request: impl AsRef<[u8]>) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        stream.write_all(request.as_ref()).await.unwrap();
        stream
    }

    /// The answer to a whole request: status, headers less `date`, and body.
    async fn ask(&self, request: impl AsRef<[u8]>) -> String {
        answer(self.connect(request).await).await
    }

    async fn post(&self, path: &str, headers: &str, body: &str) -> String {
        self.ask(post(path, headers, body)).await
    }

    async fn kept(&self) -> Vec<Envelope> {
        let waiting = self.store.waiting(None).await.unwrap();
        waiting
            .into_iter()
            .map(|delivery| delivery.envelope)
            .collect()
    }
}

/// A request; `headers` are lines.
fn post(path: &str, headers: &str, body: &str) -> String {
    let headers: String = headers
        .lines()
        .map(|line| format!("{}\r\n", line.trim()))
        .collect();
    let length = body.len();
    format!(
        "POST {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{headers}content-length: {length}\r\n\r\n{body}"
    )
}

fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.0\r\n\r\n")
}

async fn answer(mut stream: TcpStream) -> String {
    let mut answer = String::new();
    let read = timeout(HANG_TIMEOUT, stream.read_to_string(&mut answer));
    read.await.expect("an answer comes in time").unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
    let mut lines = head.lines();
    let status = lines.next().unwrap_or_default();
    let (_, status) = status.split_once(' ').unwrap_or_default();
    let retry = lines.filter(|line| line.starts_with("retry-after") || line.starts_with("allow"));
    let mut shown = vec![status];
    shown.extend(retry);
    shown.push(body);
    shown.join(" | ")
}

/// An answer with the id of the hook replaced by `ID`.
fn without_id(answer: &str) -> String {
    match answer.split_once(r#""id":""#) {
        Some((before, after)) => format!(r#"{before}"id":"ID{}"#, &after[36..]),
        None => answer.to_owned(),
    }
}

#[tokio::test]
async fn every_request_gets_the_answer_that_its_sender_acts_on() {
    let host = Host::start(|_| {}).await;
    let accepted = r#"201 Created | {"status":"accepted","id":"ID"}"#;
    let unknown = r#"404 Not Found | {"error":"unknown_source"}"#;
    let too_large = r#"413 Payload Too Large | {"error":"payload_too_large","limit":50}"#;
    let no_match = r#"401 Unauthorized | {"error":"verification_failed","reason":"no_match"}"#;
    let missing =
        r#"401 Unauthorized | {"error":"verification_failed","reason":"missing_signature"}"#;
    let broken_off = r#"400 Bad Request | {"error":"body_read_failed","reason":"incomplete"}"#;
    let health = concat!(
        r#"200 OK | {"instance":"yard","roles":["dispatch","edge"],"routes":0,"status":"ok","version":""#,
        env!("CARGO_PKG_VERSION"),
        r#""}"#
    );
    let chunked = "transfer-encoding: chunked\r\n\r\n";
    let start = "POST /webhooks/open HTTP/1.1\r\nhost: a\r\nconnection: close\r\n";
    #[rustfmt::skip]
    let requests = [
        (post("/webhooks/open", "", ""), accepted),
        (post("/webhooks/open?x=1", "", BODY), accepted),
        (post("/webhooks/github", SIGNED, BODY), accepted),
        (post("/webhooks/github", SIGNED, "{}"), no_match),
        (post("/webhooks/github", "", BODY), missing),
        (post("/webhooks/flagged", "", BODY), r#"200 OK | {"status":"accepted","id":"ID"}"#),
        (post("/webhooks/header", "x-gate: canary", BODY), accepted),
        (post("/webhooks/header", "x-gate: wrong", BODY), no_match),
        (post("/webhooks/query?token=canary", "", BODY), accepted),
        (post("/webhooks/open/?x=1", "", BODY), accepted),
        // Tenants.
        (post("/webhooks/acme/open/", "", BODY), accepted),
        (post("/webhooks/acme/open", "", BODY), accepted),
        (post("/webhooks/default/open", "", BODY), accepted),
        (post("/webhooks/globex/open", "", BODY), unknown),
        (post("/webhooks/globex/trusting", "", BODY), accepted),
        (post("/webhooks/glo%62ex/trusting", "", BODY), unknown),
        (post("/webhooks/own", "", BODY), accepted),
        (post("/webhooks/acme/own", "", BODY), accepted),
        (post("/webhooks/default/own", "", BODY), unknown),
        (post("/webhooks/acme/billing", "", BODY), accepted),
        (post("/webhooks/acme.billing", "", BODY), accepted),
        // No such place.
        (post("/webhooks/gone", "", BODY), unknown),
        (post("/webhooks/", "", BODY), unknown),
        (post("/webhooks", "", BODY), unknown),
        (post("/webhookss/open", "", BODY), unknown),
        (post("/webhooks/a/b/open", "", BODY), unknown),
        (get("/webhooks/open"), r#"405 Method Not Allowed | allow: POST | {"error":"method_not_allowed"}"#),
        (get("/webhooks/gone"), r#"404 Not Found | {"error":"not_found"}"#),
        (get("/health"), health),
        (get("/ready"), r#"200 OK | {"backlog":"ok","disk":"ok","files":"ok","instance":"yard","status":"ready","store":"ok"}"#),
        // Bodies. This client writes all of a request before it reads.
        (post("/webhooks/open", "", &"x".repeat(30_000_000)), too_large),
        (post("/webhooks/open", "", &format!("{BODY} ")), too_large),
        (format!("{start}content-length: 99999999999\r\n\r\nx"), too_large),
        (format!("{start}{chunked}5\r\nhello\r\n0\r\n\r\n"), accepted),
        (format!("{start}{chunked}33\r\n{BODY} \r\n0\r\n\r\n"), too_large),
        (format!("{start}{chunked}x\r\n"), broken_off),
        // Headers.
        (post("/webhooks/open", "x-a: caf\u{e9}", BODY), accepted),
        (post("/webhooks/open", &"x: y\n".repeat(64), BODY), "431 Request Header Fields Too Large | "),
        (post("/webhooks/open", &format!("x: {}", "y".repeat(40_000)), BODY), "431 Request Header Fields Too Large | "),
    ];
    for (request, expected) in requests {
        let answered = without_id(&host.ask(&request).await);
        assert_eq!(answered, expected, "{request:.200}");
    }
}

#[tokio::test]
async fn a_hook_is_kept_as_it_came_less_its_secrets() {
    let host = Host::start(|_| {}).await;
    let headers = "Content-Type: text/plain
        X-Event: São Paulo
        X-Gate: canary
        Authorization: Bearer canary
        Cookie: canary
        X-Api-Key: canary
        X-Ankusa-Id: canary
        traceparent: 00-7a1c9d2e54b84f0aa3c6e1d07f92b358-c41e07a95d3b6f28-01
        tracestate: yard=t61
        x-event: b";
    host.post("/webhooks/acme/header", headers, "a").await;
    let query = "/webhooks/query?a=1&tok%65n=canary&b=%20";
    host.post(query, "", "").await;
    host.post("/webhooks/open?a=1", "", BODY).await;
    // A forgery must not suppress the real event.
    let delivery = "x-github-delivery: d-1";
    host.post("/webhooks/flagged", delivery, BODY).await;

    let kept = host.kept().await;
    let shown = kept.iter().map(|hook| {
        let headers = hook.headers().iter();
        let headers: Vec<_> = headers
            .map(|header| format!("{}={}", header.name(), header.value()))
            .collect();
        let verification = hook.verification().unwrap();
        format!(
            "{} {} {} {} {:?} {:?} {} {} {}",
            hook.tenant_id().unwrap(),
            hook.source_id(),
            hook.method(),
            hook.path(),
            hook.content_type(),
            hook.dedupe_key(),
            verification.status,
            verification.flagged,
            headers.join(" "),
        )
    });
    #[rustfmt::skip]
    let expected = [
        "acme header POST /webhooks/acme/header Some(\"text/plain\") None ok false x-event=São Paulo x-event=b \
         traceparent=00-7a1c9d2e54b84f0aa3c6e1d07f92b358-c41e07a95d3b6f28-01 tracestate=yard=t61",
        "default query POST /webhooks/query?a=1&b=%20 None None ok false ",
        "default open POST /webhooks/open?a=1 None None skipped false ",
        "default flagged POST /webhooks/flagged None None failed true x-github-delivery=d-1",
    ];
    assert_eq!(shown.collect::<Vec<_>>(), expected);
    assert_eq!(&**kept[2].body(), BODY.as_bytes());
    let traceparent = "00-7a1c9d2e54b84f0aa3c6e1d07f92b358-c41e07a95d3b6f28-01";
    assert_eq!(kept[0].traceparent(), Some(traceparent));
    assert_eq!(kept[0].tracestate(), Some("yard=t61"));
}

#[tokio::test]
async fn a_repeat_is_answered_with_the_hook_that_is_kept() {
    let host = Host::start(|_| {}).await;
    let delivery = |id: &str| format!("{SIGNED}\nX-GitHub-Delivery: {id}");
    #[rustfmt::skip]
    let repeats = [
        ("/webhooks/github", delivery("d-1"), BODY, "d-1"),
        ("/webhooks/github", delivery(&"d".repeat(300)), BODY,
            "sha256:63c29b7d223e3d582a479bc591f260d4b2e072c613d65033c3b19f4e84cf2d3b"),
        ("/webhooks/event", String::new(), r#"{"a":[{"id":1}],"data":{"id":"e\u0031"}}"#, "e1"),
        ("/webhooks/event", String::new(), r#"{"data":{"id":17}}"#, "17"),
    ];
    for (path, headers, body, _) in &repeats {
        let first = host.post(path, headers, body).await;
        let second = host.post(path, headers, body).await;
        let expected = first.replace("\"}", "\",\"duplicate\":true}");
        assert_eq!(second, expected, "{path} {body}");
    }
    let kept = host.kept().await;
    let keys = kept.iter().map(|hook| hook.dedupe_key().unwrap());
    assert!(keys.eq(repeats.map(|repeat| repeat.3)));
    // Without a key that can be read, none repeats another.
    for id in ["null", "\"\"", "1.5", "[7]", "", "-"] {
        let body = format!(r#"{{"data":{{"id":{id}}}}}"#);
        for _ in 0..2 {
            let answer = host.post("/webhooks/event", "", &body).await;
            assert!(!answer.contains("duplicate"), "{body}: {answer}");
        }
    }
}

#[tokio::test]
async fn senders_that_dribble_lie_or_break_off_cost_nothing_but_their_connection() {
    let host = Host::start(|http| {
        http.max_body_bytes = 8_000_000;
        http.max_memory = 1_200_000;
        http.read_timeout = Duration::from_secs(2);
        http.body_timeout = Duration::from_secs(3);
    })
    .await;
    let start = "POST /webhooks/open HTTP/1.1\r\nhost: a\r\n";
    let claims = format!("{start}content-length: 7000000\r\n\r\n");

    // A round opens both ends of five connections. All rounds hold two thirds of the memory.
    let rounds = sized(20, 400).min(spare_files() / 10);
    let partial = format!("{claims}{}", "x".repeat(800_000 / rounds));
    let clock = StoppedClock::new();
    let mut slow = Vec::new();
    for _ in 0..rounds {
        slow.push(host.connect("POST /webh").await);
        slow.push(host.connect(&claims).await);
        slow.push(host.connect(&partial).await);
        slow.push(
            host.connect(format!("{start}transfer-encoding: chunked\r\n\r\n5\r\nhe"))
                .await,
        );
        drop(host.connect(&claims).await);
    }

    // The response does not wait for any of them to time out.
    let good = host.post("/webhooks/open", "", BODY).await;
    assert!(good.starts_with("201 Created"), "{good}");

    // One that never ends has as long as the whole body may take.
    let mut endless = host.connect(&claims).await;
    for _ in 0..3 {
        endless.write_all(b"x").await.unwrap();
        clock.advance(&host, Duration::from_millis(1_100)).await;
    }
    timeout(Duration::from_millis(100), endless.peek(&mut [0]))
        .await
        .expect("the body times out before its next read does")
        .unwrap();
    drop(clock);

    slow.extend([host.connect("").await, endless]);
    let late = r#"408 Request Timeout | {"error":"request_timeout"}"#;
    for (index, stream) in slow.into_iter().enumerate() {
        let expected = if index % 4 == 0 { " | " } else { late };
        assert_eq!(answer(stream).await, expected, "{index}");
    }

    // Their memory is free again, but nobody may take more than is left for others.
    let _clock = StoppedClock::new();
    let large = host.post("/webhooks/open", "", &"x".repeat(450_000)).await;
    assert!(large.starts_with("201 Created"), "{large}");
    let larger = host.post("/webhooks/open", "", &"x".repeat(640_000)).await;
    let overload = r#"503 Service Unavailable | retry-after: 1 | {"error":"overload"}"#;
    assert_eq!(larger, overload);
}

#[tokio::test]
async fn sources_are_swapped_while_it_runs_and_a_stop_lets_requests_end() {
    let host = Host::start(|http| http.drain_delay = Duration::from_secs(1)).await;
    let known = host.sources.swap(Arc::default());
    let gone = host.post("/webhooks/open", "", BODY).await;
    assert_eq!(gone, r#"404 Not Found | {"error":"unknown_source"}"#);
    host.sources.store(known);

    let half = post("/webhooks/open", "", BODY);
    let (begun, rest) = half.split_at(half.len() - 10);
    let mut running = host.connect(begun).await;
    let idle = host.connect("").await;
    let clock = StoppedClock::new();
    host.stop.by(Instant::now() + 2 * HANG_TIMEOUT);
    let draining = r#"503 Service Unavailable | retry-after: 1 | {"backlog":"ok","disk":"ok","files":"ok","instance":"yard","status":"draining","store":"ok"}"#;
    assert_eq!(host.ask(get("/ready")).await, draining);
    drop(clock);

    assert_eq!(answer(idle).await, " | ");
    // A process that another test is starting holds a copy of the socket until its `exec`.
    let is_closed = async || TcpStream::connect(host.address).await.is_err();
    until("a closed listener", is_closed).await;
    running.write_all(rest.as_bytes()).await.unwrap();
    assert!(answer(running).await.starts_with("201 Created"));
    host.running.await.unwrap();
}

const KEEP_ALIVE: &str = "POST /webhooks/open HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\n{}";

/// Writes these bytes, and reads a JSON response from a connection that stays open.
async fn exchange(stream: &mut TcpStream, request: &str) -> String {
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"}") {
        let read = timeout(HANG_TIMEOUT, stream.read_buf(&mut response));
        assert!(
            read.await.unwrap().unwrap() > 0,
            "the connection was closed"
        );
    }
    String::from_utf8(response).unwrap()
}

#[tokio::test]
async fn an_idle_connection_outlasts_the_timeout_of_a_started_request() {
    let host = Host::start(|http| {
        assert!(http.idle_timeout > Duration::from_secs(600));
        http.read_timeout = Duration::from_secs(3);
    })
    .await;
    let clock = StoppedClock::new();
    let mut streams = Vec::new();
    // After its first request: nothing, an empty line, and half a head, pipelined or sent later.
    for (pipelined, later) in [
        ("", ""),
        ("\r\n", ""),
        ("POST /webh", ""),
        ("", "POST /webh"),
    ] {
        let mut stream = host.connect("").await;
        exchange(&mut stream, &format!("{KEEP_ALIVE}{pipelined}")).await;
        stream.write_all(later.as_bytes()).await.unwrap();
        streams.push(stream);
    }
    drop(clock);
    for started in streams.split_off(2) {
        assert_eq!(answer(started).await, " | ");
    }

    let clock = StoppedClock::new();
    clock.advance(&host, Duration::from_secs(1)).await;
    for mut idle in streams {
        // A head may pause for longer than a connection stays unparked.
        let (start, rest) = KEEP_ALIVE.split_at(20);
        idle.write_all(start.as_bytes()).await.unwrap();
        clock.advance(&host, Duration::from_millis(600)).await;
        assert!(exchange(&mut idle, rest).await.starts_with("HTTP/1.1 201"));
    }
}

#[tokio::test]
async fn an_idle_connection_is_closed_after_the_idle_timeout() {
    let host = Host::start(|http| {
        http.idle_timeout = Duration::from_millis(500);
    })
    .await;
    let clock = StoppedClock::new();
    let mut stream = host.connect("").await;
    exchange(&mut stream, KEEP_ALIVE).await;
    drop(clock);
    assert_eq!(answer(stream).await, " | ");
}

#[tokio::test]
async fn at_the_limit_a_new_sender_replaces_the_connection_that_was_idle_longest() {
    let host = Host::start(|http| {
        http.max_connections = 4;
    })
    .await;
    let (start, rest) = KEEP_ALIVE.split_at(20);
    let mut started = host.connect(start).await;
    let mut idle = Vec::new();
    for has_sent in [true, false, true] {
        let mut stream = host.connect("").await;
        if has_sent {
            exchange(&mut stream, KEEP_ALIVE).await;
        }
        idle.push(stream);
        tokio::time::sleep(Duration::from_millis(400)).await;
    }
    let mut youngest = idle.pop().unwrap();
    let mut senders = Vec::new();
    for oldest in idle {
        let mut sender = host.connect("").await;
        assert!(
            exchange(&mut sender, KEEP_ALIVE)
                .await
                .starts_with("HTTP/1.1 201")
        );
        assert_eq!(answer(oldest).await, " | ");
        senders.push(sender);
    }
    assert!(
        exchange(&mut youngest, KEEP_ALIVE)
            .await
            .starts_with("HTTP/1.1 201")
    );
    assert!(
        exchange(&mut started, rest)
            .await
            .starts_with("HTTP/1.1 201")
    );
}

#[tokio::test]
async fn every_response_after_the_stop_closes_its_connection() {
    let host = Host::start(|http| http.drain_delay = Duration::from_secs(600)).await;
    let mut stream = host.connect("").await;
    assert!(
        !exchange(&mut stream, KEEP_ALIVE)
            .await
            .contains("connection:")
    );
    host.stop.by(Instant::now() + Duration::from_secs(700));
    let response = exchange(&mut stream, KEEP_ALIVE).await;
    assert!(response.starts_with("HTTP/1.1 201") && response.contains("connection: close"));
    assert_eq!(answer(stream).await, " | ");
}
