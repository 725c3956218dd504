//! Tests how the sink parses valid and malformed response heads, and compares it with curl.

use dispatch_api::plugin::HostServices;
use dispatch_api::{DeliveryContext, Sink as _, SinkError};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::{HttpSink, hook};

const FRAMING: &str = "the status says that the hook was accepted, whatever follows it";
const NOT_A_STATUS: &str = "a hook counts as delivered only with a status of three digits";

/// Each row has a response, the status that the sink reads, and the reason if curl 7.88 reads
/// another.
#[rustfmt::skip]
const HEADS: &[(&str, Option<u16>, &str)] = &[
    ("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n", Some(200), ""),
    ("HTTP/1.0 204 No Content\r\n\r\n", Some(204), ""),
    ("HTTP/1.1 200 OK\ncontent-length: 0\n\n", Some(200), ""),
    ("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 202 Accepted\r\n\r\n", Some(202), ""),
    // Status lines.
    ("HTTP/1.1 200\r\n\r\n", Some(200), ""),
    ("HTTP/1.1  200  OK\r\n\r\n", Some(200), ""),
    ("HTTP/1.1 200OK\r\n\r\n", Some(200), ""),
    ("HTTP/1.1 200\tOK\r\n\r\n", Some(200), ""),
    ("HTTP/1.1 200 Tr\u{e8}s \x01bien\r\n\r\n", Some(200), ""),
    ("HTTP/2 200\r\n\r\n", Some(200), ""),
    ("http/1.1 200 OK\r\n\r\n", Some(200), ""),
    ("http/1.1 500 Error\r\n\r\n", Some(500), "curl takes any line that starts so for 200"),
    ("\r\nHTTP/1.1 200 OK\r\n\r\n", Some(200), "the status is unambiguous"),
    ("HTTP/1.1 2000 OK\r\n\r\n", None, NOT_A_STATUS),
    ("HTTP/1.1 OK\r\n\r\n", None, NOT_A_STATUS),
    ("HTTP/1.1 20 OK\r\n\r\n", None, ""),
    ("HTTP/1.7 200 OK\r\n\r\n", None, ""),
    ("200 OK\r\n\r\n", None, ""),
    ("SSH-2.0-OpenSSH_9.2\r\n", None, ""),
    ("", None, ""),
    // Header lines.
    ("HTTP/1.1 200 OK\r\nset-cookie: a=1;\r\n b=2\r\n\r\n", Some(200), ""),
    ("HTTP/1.1 200 OK\r\nx powered by: a\r\n\r\n", Some(200), ""),
    ("HTTP/1.1 200 OK\r\nserver : a\r\n\r\n", Some(200), ""),
    ("HTTP/1.1 200 OK\r\n: a\r\n\r\n", Some(200), ""),
    ("HTTP/1.1 200 OK\r\nx-a: \x01\x7f\r\n\r\n", Some(200), ""),
    ("HTTP/1.1 200 OK\r\nx-a: b\rc\r\n\r\n", Some(200), ""),
    ("HTTP/1.1 200 OK\r\nx-a: b\0c\r\n\r\n", Some(200), FRAMING),
    ("HTTP/1.1 200 OK\r\nno colon\r\n\r\n", Some(200), FRAMING),
    ("HTTP/1.1 200 OK\r\n x-a: b\r\n\r\n", Some(200), FRAMING),
    ("HTTP/1.1 200 OK\r\n{many}\r\n", Some(200), ""),
    ("HTTP/1.1 200 OK\r\nx-a: {long}\r\n\r\n", Some(200), FRAMING),
    ("HTTP/1.1 200 OK\r\nserver: a\r\n", Some(200), ""),
    // Framing.
    ("HTTP/1.1 200 OK\r\ncontent-length: 5\r\ncontent-length: 2\r\n\r\nok", Some(200), ""),
    ("HTTP/1.1 200 OK\r\ncontent-length: 2 bytes\r\n\r\nok", Some(200), ""),
    ("HTTP/1.1 200 OK\r\ncontent-length: -1\r\n\r\n", Some(200), FRAMING),
    ("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nok", Some(200), FRAMING),
    ("HTTP/1.0 200 OK\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n", Some(200), ""),
    ("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\nok", Some(200), FRAMING),
    // Failures stay failures.
    ("HTTP/1.1 500 Error\r\nx-a: b\rc\r\n\r\n", Some(500), ""),
    ("HTTP/1.1 422 No\r\n{many}\r\nHTTP/1.1 200 OK\r\n\r\n", Some(422), ""),
    ("HTTP/1.1 103 Hints\r\nlink: a\r\n\r\nHTTP/1.1  503 Busy\r\n\r\n", Some(503), ""),
    ("HTTP/1.1 100 Continue\r\n\r\n", None, "curl reports the interim status"),
];

/// Starts an endpoint and returns its URL. On each connection, the endpoint sends one of
/// `responses` per request and then closes the connection.
async fn endpoint(responses: &[&str]) -> String {
    let expand = |response: &&str| {
        let response = response.replace("{many}", &"x-a: b\r\n".repeat(120));
        response.replace("{long}", &"x".repeat(500_000))
    };
    let responses: Vec<_> = responses.iter().map(expand).collect();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            let (reader, mut writer) = socket.split();
            let mut lines = BufReader::new(reader).lines();
            for response in &responses {
                while lines
                    .next_line()
                    .await
                    .is_ok_and(|line| line.is_some_and(|it| !it.is_empty()))
                {}
                let _ = writer.write_all(response.as_bytes()).await;
            }
        }
    });
    url
}

fn sink(url: &str) -> HttpSink {
    let options = json!({"url": url, "allow_private": true});
    HttpSink::from_options(&options, &HostServices::new()).unwrap()
}

async fn deliver(sink: &HttpSink) -> Result<(), SinkError> {
    sink.deliver(&hook(), &DeliveryContext::direct())
        .await
        .map(drop)
}

#[tokio::test]
async fn the_status_line_decides_the_delivery() {
    for (head, status, _) in HEADS {
        let verdict = deliver(&sink(&endpoint(&[head]).await)).await;
        let expected = match status {
            Some(200..=299) => Ok(()),
            failure => Err(*failure),
        };
        assert_eq!(
            verdict.map_err(|error| error.status()),
            expected,
            "{head:?}"
        );
    }
}

#[tokio::test]
#[ignore = "needs curl"]
async fn curl_reads_the_same_status_or_the_table_says_why_not() {
    let version = std::process::Command::new("curl").arg("--version").output();
    let version = version.expect("curl is not on the PATH: install it");
    let is_reference = version.stdout.starts_with(b"curl 7.88.");
    let mut differences = Vec::new();
    for (head, status, reason) in HEADS {
        let mut curl = tokio::process::Command::new("curl");
        curl.args([
            "--disable",
            "--silent",
            "--noproxy",
            "*",
            "--output",
            "/dev/null",
        ])
        .args(["--write-out", "%{http_code}", "--data", ""])
        .arg(endpoint(&[head]).await);
        let ran = curl.output().await.unwrap();
        let read = String::from_utf8(ran.stdout).unwrap().parse::<u16>().ok();
        let read = read.filter(|_| ran.status.success());
        // Later versions of curl reject more heads.
        if read != *status && reason.is_empty() && (read.is_some() || is_reference) {
            differences.push(format!("{head:?}: {read:?}"));
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

#[tokio::test]
async fn a_request_without_a_response_does_not_inherit_the_previous_status() {
    for second in ["", "garbage\r\n\r\n"] {
        let sink = sink(&endpoint(&["HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n", second]).await);
        deliver(&sink).await.unwrap();
        assert_eq!(deliver(&sink).await.unwrap_err().code(), "NoAnswer");
    }
}

#[tokio::test]
async fn a_redirect_names_its_target_without_secrets() {
    for (location, shown) in [
        (
            "https://b.example/v2/hooks?token=canary",
            "https://b.example/v2/hooks",
        ),
        (
            "https://u:canary@b.example/in/canary",
            "https://b.example/.../...",
        ),
        ("/in/canary/", "/.../.../"),
        ("/login/canarycanarycanary", "/login/..."),
    ] {
        let response =
            format!("HTTP/1.1 308 Moved\r\nlocation: {location}\r\n\r\n/in/canary moved");
        let url = endpoint(&[&response]).await;
        let sink = sink(&format!("{url}/in/canary"));
        let error = deliver(&sink).await.unwrap_err();
        let start = format!("HTTP 308 from {url}, to {shown}: ");
        assert!(error.text().starts_with(&start), "{error}");
        let all = format!(
            "{error:?} {:?} {sink:?} {:?}",
            error.response(),
            sink.describe()
        );
        assert!(!all.contains("canary"), "{all}");
    }
}
