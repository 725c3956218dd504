//! Tests the sink's requests and its handling of responses against a loopback endpoint.

mod heads;
mod idle;
mod networks;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::message::{HeaderField, HeaderForwarding};
use dispatch_api::plugin::{HostServices, ManagedSink};
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink as _, SinkError};
use http::{HeaderMap, HeaderName};
use serde_json::{Value, json};
use standardwebhooks::Webhook;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::sink::HttpPublisher;

type HttpSink = ManagedSink<HttpPublisher>;

#[derive(Clone, Copy)]
struct Response {
    status: u16,
    content_length: usize,
    /// The number of body bytes that are actually sent.
    body_bytes: usize,
}

const OK: Response = Response {
    status: 200,
    content_length: 0,
    body_bytes: 0,
};

#[derive(Default)]
struct Received {
    connections: usize,
    last_headers: HeaderMap,
}

/// An endpoint for requests without a body, and a sink that posts to it.
struct Endpoint {
    sink: HttpSink,
    received: Arc<Mutex<Received>>,
}

impl Endpoint {
    async fn start(response: Response, mut options: Value) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        options["url"] = json!(format!("http://{}", listener.local_addr().unwrap()));
        options["allow_private"] = json!(true);
        let received = Arc::<Mutex<Received>>::default();
        let shared = Arc::clone(&received);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                shared.lock().unwrap().connections += 1;
                tokio::spawn(serve(socket, response, Arc::clone(&shared)));
            }
        });
        let sink = HttpSink::from_options(&options, &HostServices::new()).unwrap();
        Self { sink, received }
    }

    async fn deliver(&self) -> Result<Receipt, SinkError> {
        self.sink.deliver(&hook(), &DeliveryContext::direct()).await
    }

    /// Delivers a hook that was received with `headers`, and returns the headers that the endpoint
    /// receives.
    async fn forward(&self, headers: &[(&str, &str)], forwarding: HeaderForwarding) -> HeaderMap {
        let fields = headers
            .iter()
            .map(|(name, value)| HeaderField::new(*name, *value));
        let ctx = DeliveryContext::direct().with_forward_headers(forwarding);
        let hook = hook().with_headers(fields);
        self.sink.deliver(&hook, &ctx).await.unwrap();
        self.received.lock().unwrap().last_headers.clone()
    }
}

async fn serve(
    mut socket: TcpStream,
    response: Response,
    received: Arc<Mutex<Received>>,
) -> std::io::Result<()> {
    let (reader, mut writer) = socket.split();
    let mut lines = BufReader::new(reader).lines();
    let mut headers = HeaderMap::new();
    while let Some(line) = lines.next_line().await? {
        if let Some((name, value)) = line.split_once(": ") {
            headers.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
        } else if line.is_empty() {
            received.lock().unwrap().last_headers = std::mem::take(&mut headers);
            let head = format!(
                "HTTP/1.1 {} \r\ncontent-length: {}\r\n\r\n",
                response.status, response.content_length
            );
            writer.write_all(head.as_bytes()).await?;
            tokio::time::sleep(Duration::from_millis(2)).await;
            writer.write_all(&vec![b'x'; response.body_bytes]).await?;
        }
    }
    Ok(())
}

fn hook() -> Envelope {
    let id = HostServices::new().new_envelope_id();
    Envelope::new(id, "harbor", 1_767_225_600_123, "")
}

#[tokio::test]
async fn proxy_headers_are_forwarded_only_if_the_source_lists_them() {
    let endpoint = Endpoint::start(OK, json!({})).await;
    let names = "CF-Connecting-IP cf-access-jwt-assertion cdn-loop X-Forwarded-For X_Real_IP \
                 forwarded via X_Amzn_Oidc_Data x-origin-verify x-hop x-other-hop";
    for name in names.split_whitespace() {
        let sent = [(name, "v"), ("Connection", "close, X-Hop ,x-other-hop")];
        let pattern = HeaderForwarding::Only(vec!["*".to_owned()]);
        for forwarding in [HeaderForwarding::Default, pattern] {
            let arrived = endpoint.forward(&sent, forwarding).await;
            assert!(!arrived.contains_key(name), "{name}");
        }
        let listed = HeaderForwarding::Only(vec![name.to_owned()]);
        assert_eq!(endpoint.forward(&sent, listed).await[name], "v");
    }
}

#[tokio::test]
async fn a_sender_cannot_forge_a_header_with_other_punctuation() {
    let options = json!({"secret": "s", "headers": {"x-token": "t", "x_region": "r"}});
    let endpoint = Endpoint::start(OK, options).await;
    let names = "X_Ankusa_Tenant X_Ankusa_Dedupe_Key x.ankusa.id X_Api_Key content_length \
                 transfer_encoding webhook_id webhook_signature X_Token x-region";
    for name in names.split_whitespace() {
        let listed = HeaderForwarding::Only(vec![name.to_owned()]);
        for forwarding in [HeaderForwarding::Default, listed] {
            let arrived = endpoint.forward(&[(name, "forged")], forwarding).await;
            assert!(!arrived.contains_key(name), "{name}");
        }
    }
}

#[tokio::test]
async fn provider_headers_are_forwarded() {
    let endpoint = Endpoint::start(OK, json!({})).await;
    let names = "x-github-event event_type cf-webhook-auth x-goog-channel-id webhook-id user-agent";
    for name in names.split_whitespace() {
        let arrived = endpoint
            .forward(&[(name, "v")], HeaderForwarding::Default)
            .await;
        assert_eq!(arrived[name], "v", "{name}");
    }
}

#[tokio::test]
async fn user_agent_and_content_type_have_defaults() {
    let endpoint = Endpoint::start(OK, json!({})).await;
    for sent in [&[][..], &[("user-agent", "")]] {
        let arrived = endpoint.forward(sent, HeaderForwarding::Default).await;
        assert!(arrived["user-agent"].as_bytes().starts_with(b"sink-http/"));
        assert_eq!(arrived["content-type"], "application/octet-stream");
    }
}

#[tokio::test]
async fn a_secret_without_padding_signs_like_the_padded_one() {
    let secret = "whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";
    let endpoint = Endpoint::start(OK, json!({"secret": secret.trim_end_matches('=')})).await;
    let arrived = endpoint.forward(&[], HeaderForwarding::Default).await;
    Webhook::new(secret).unwrap().verify(b"", &arrived).unwrap();
}

#[tokio::test]
async fn a_connection_is_reused_unless_the_response_body_is_large() {
    for (status, bytes, is_reused) in [(200, 30_000, true), (500, 2, true), (200, 1 << 20, false)] {
        let response = Response {
            status,
            content_length: bytes,
            body_bytes: bytes,
        };
        let endpoint = Endpoint::start(response, json!({})).await;
        for _ in 0..8 {
            assert_eq!(endpoint.deliver().await.is_ok(), status == 200);
        }
        // A connection returns to the pool asynchronously, so a request can miss it.
        let connections = endpoint.received.lock().unwrap().connections;
        assert_eq!(
            connections <= 4,
            is_reused,
            "{connections} for {bytes} bytes"
        );
    }
}

#[tokio::test]
async fn a_success_with_a_stalled_body_is_a_success() {
    let stalled = Response {
        content_length: 10,
        ..OK
    };
    let endpoint = Endpoint::start(stalled, json!({"timeout_ms": 300_000})).await;
    let delivery = tokio::time::timeout(Duration::from_secs(200), endpoint.deliver());
    delivery.await.unwrap().unwrap();
}

#[tokio::test]
async fn only_the_final_statuses_are_permanent() {
    let own_list = json!({"final_statuses": [404, 409, 501]});
    for (options, statuses, class) in [
        (&json!({}), &[400, 413, 422, 451][..], "permanent"),
        (
            &json!({}),
            &[402, 405, 409, 421, 423, 424, 501],
            "transient",
        ),
        (&own_list, &[404, 409, 501], "permanent"),
        (&own_list, &[400, 422], "transient"),
        (&own_list, &[410], "config"),
    ] {
        for &status in statuses {
            let endpoint = Endpoint::start(Response { status, ..OK }, options.clone()).await;
            let error = endpoint.deliver().await.unwrap_err();
            assert_eq!(error.class().as_str(), class, "{error}");
            assert!(error.text().contains(&format!("HTTP {status}")), "{error}");
        }
    }
}

#[test]
fn a_final_status_must_be_a_failure() {
    for status in [200, 299, 600, 70_000, -1] {
        let options = json!({"url": "http://a.example", "final_statuses": [400, status]});
        let problems = HttpSink::from_options(&options, &HostServices::new()).unwrap_err();
        assert!(
            problems.to_string().contains("final_statuses"),
            "{problems}"
        );
    }
}

#[tokio::test]
async fn statuses_that_a_deployment_causes_have_a_grace_period() {
    for status in [301, 308, 401, 403, 404, 410] {
        let endpoint = Endpoint::start(Response { status, ..OK }, json!({})).await;
        let error = endpoint.deliver().await.unwrap_err();
        assert_eq!(error.has_grace_period(), status != 410, "{error}");
    }
}

#[tokio::test]
async fn the_sink_reports_its_timeout_to_the_dispatcher() {
    for (options, seconds) in [(json!({}), 15), (json!({"timeout_ms": 60_000}), 60)] {
        let guarantees = Endpoint::start(OK, options).await.sink.guarantees();
        assert_eq!(guarantees.timeout, Some(Duration::from_secs(seconds)));
    }
}

#[tokio::test]
async fn a_non_ascii_header_arrives_as_utf8() {
    let endpoint = Endpoint::start(OK, json!({})).await;
    let sent = [("x-city", "São Paulo")];
    let arrived = endpoint.forward(&sent, HeaderForwarding::Default).await;
    assert_eq!(arrived["x-city"], "São Paulo");
}

#[tokio::test]
async fn the_attempts_trace_context_replaces_the_senders() {
    let endpoint = Endpoint::start(OK, json!({})).await;
    let parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    for state in [Some("a=1"), None] {
        let sent = ["traceparent", "tracestate"].map(|name| HeaderField::new(name, "sender"));
        let hook = hook()
            .with_headers(sent)
            .with_trace(parent, state.map(str::to_owned));
        endpoint
            .sink
            .deliver(&hook, &DeliveryContext::direct())
            .await
            .unwrap();
        let arrived = endpoint.received.lock().unwrap().last_headers.clone();
        assert_eq!(arrived["traceparent"], parent);
        assert_eq!(
            arrived
                .get("tracestate")
                .map(|value| value.to_str().unwrap()),
            state
        );
    }
}

#[test]
fn a_secret_is_required_only_if_allow_unsigned_is_false() {
    for (allow_unsigned, secret, is_valid) in [
        (true, None, true),
        (false, None, false),
        (false, Some("s"), true),
    ] {
        let options =
            json!({"url": "http://a.example", "allow_unsigned": allow_unsigned, "secret": secret});
        let sink = HttpSink::from_options(&options, &HostServices::new());
        assert_eq!(sink.is_ok(), is_valid, "{options}");
    }
}

#[tokio::test]
async fn an_error_has_the_response_without_the_credentials_that_it_echoes() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let options = json!({
        "url": format!("http://{address}/in/canary0123456789ab?key=canary"),
        "allow_private": true,
        "headers": {"authorization": "Basic YW5uOmh1bnRlcjI=", "x-api-key": "sesame-7"},
    });
    tokio::spawn(async move {
        let (mut socket, _) = listener.accept().await.unwrap();
        let mut lines = BufReader::new(&mut socket).lines();
        let mut response = "HTTP/1.1 422 \r\n\r\nno customer_id; password hunter2; ".to_owned();
        while let Some(line) = lines
            .next_line()
            .await
            .unwrap()
            .filter(|line| !line.is_empty())
        {
            response += &line;
        }
        socket.write_all(response.as_bytes()).await.unwrap();
    });
    let sink = HttpSink::from_options(&options, &HostServices::new()).unwrap();
    let error = sink
        .deliver(&hook(), &DeliveryContext::direct())
        .await
        .unwrap_err();
    assert_eq!(error.status(), Some(422));
    let response = error.response().unwrap();
    assert!(response.starts_with("no customer_id") && response.contains("x-api-key"));
    for secret in ["canary", "0123456789", "YW5u", "hunter2", "sesame"] {
        assert!(!response.contains(secret), "{response}");
    }
}

#[tokio::test]
async fn a_signing_sink_forwards_svix_headers_only_if_the_source_lists_them() {
    let names = ["svix-id", "svix-timestamp", "svix-signature"];
    let listed = HeaderForwarding::Only(names.map(str::to_owned).into());
    for (options, forwarding, is_forwarded) in [
        (json!({"secret": "s"}), HeaderForwarding::Default, false),
        (json!({"secret": "s"}), listed, true),
        (json!({}), HeaderForwarding::Default, true),
    ] {
        let endpoint = Endpoint::start(OK, options).await;
        let arrived = endpoint
            .forward(&names.map(|name| (name, "v")), forwarding)
            .await;
        assert_eq!(
            names.map(|name| arrived.contains_key(name)),
            [is_forwarded; 3]
        );
    }
}

#[tokio::test]
async fn the_content_encoding_and_the_hop_count_arrive_whatever_is_forwarded() {
    let endpoint = Endpoint::start(OK, json!({})).await;
    for (hops, next) in [("", "1"), ("-3", "1"), ("2", "3")] {
        let sent = [("Content-Encoding", "gzip"), ("X-Ankusa-Hops", hops)];
        let arrived = endpoint.forward(&sent, HeaderForwarding::none()).await;
        assert_eq!(arrived["content-encoding"], "gzip");
        assert_eq!(arrived["x-ankusa-hops"], next);
    }
}

#[tokio::test]
async fn a_connection_that_is_never_idle_is_replaced_after_a_minute() {
    let endpoint = Endpoint::start(OK, json!({})).await;
    for seconds in (0..=60).step_by(10) {
        endpoint.deliver().await.unwrap();
        let connections = endpoint.received.lock().unwrap().connections;
        assert!(seconds < 60 || connections > 1);
        assert!(seconds > 20 || connections == 1);
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(10)).await;
        tokio::time::resume();
    }
}
