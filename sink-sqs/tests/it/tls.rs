//! TLS connections.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use dispatch_api::plugin::HostServices;
use dispatch_api::{Outcome, Sink as _};
use rcgen::{CertifiedKey, generate_simple_self_signed};
use sink_sqs::{HttpOptions, SinkOptions, SqsSink};
use sink_testkit::sqs::SqsServer;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

use crate::bench::{QUEUE, config, ctx, envelope, parts, run_again, sink};

/// Terminates TLS in front of a plain HTTP server.
struct TlsFront {
    address: SocketAddr,
    certificate: String,
    protocols: Arc<Mutex<Vec<Option<Vec<u8>>>>>,
    _accepting: JoinSet<()>,
}

impl TlsFront {
    async fn start(behind: SocketAddr) -> Self {
        let CertifiedKey { cert, signing_key } =
            generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(signing_key.serialize_der()).unwrap();
        let mut tls = ServerConfig::builder()
            .with_no_client_auth()
            .with_single_cert(vec![cert.der().clone()], key)
            .unwrap();
        tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let certificate = format!("{}/{}.pem", env!("CARGO_TARGET_TMPDIR"), address.port());
        std::fs::write(&certificate, cert.pem()).unwrap();
        let protocols = Arc::<Mutex<Vec<Option<Vec<u8>>>>>::default();
        let seen = Arc::clone(&protocols);
        let mut accepting = JoinSet::new();
        accepting.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(mut stream) = acceptor.accept(stream).await else {
                    continue;
                };
                let protocol = stream.get_ref().1.alpn_protocol().map(ToOwned::to_owned);
                seen.lock().unwrap().push(protocol);
                let mut plain = TcpStream::connect(behind).await.unwrap();
                let _ = copy_bidirectional(&mut stream, &mut plain).await;
            }
        });
        Self {
            address,
            certificate,
            protocols,
            _accepting: accepting,
        }
    }

    fn endpoint(&self) -> String {
        format!("https://localhost:{}", self.address.port())
    }
}

#[tokio::test]
async fn a_configured_root_certificate_is_trusted_and_no_other_and_http_1_is_spoken() {
    let server = SqsServer::start().await.unwrap();
    let queue_url = server.create_queue(QUEUE, []).await.unwrap();
    let front = TlsFront::start(server.address()).await;
    let other = TlsFront::start(server.address()).await;
    let trusting_in = |trusted: &TlsFront| {
        sink(SinkOptions {
            endpoint: Some(front.endpoint()),
            http: Some(HttpOptions {
                root_certificates: Some(vec![trusted.certificate.clone()]),
                ..HttpOptions::default()
            }),
            ..config(&queue_url)
        })
    };
    let distrusting = trusting_in(&other);
    let error = distrusting.deliver(&envelope(), &ctx()).await.unwrap_err();
    assert_eq!(
        parts(&error),
        ("transient", Outcome::NotStored, "ConnectFailed")
    );
    assert!(error.text().contains("http.root_certificates"), "{error}");
    assert_eq!(server.requests().len(), 0);

    let trusting = trusting_in(&front);
    trusting.deliver(&envelope(), &ctx()).await.unwrap();
    assert_eq!(server.messages(QUEUE).unwrap().len(), 1);
    let protocols = front.protocols.lock().unwrap().clone();
    assert_eq!(protocols, [Some(b"http/1.1".to_vec())]);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux, for SSL_CERT_FILE")]
fn a_system_without_root_certificates_is_a_problem_for_https_and_none_for_http() {
    /// Set in the environment of the run that has no root certificates.
    const ROOTLESS: &str = "SINK_SQS_TEST_WITHOUT_ROOTS";
    if std::env::var_os(ROOTLESS).is_some() {
        let build = |queue_url: &str| {
            let sink = SqsSink::new(config(queue_url), &HostServices::new());
            sink.map_err(|problems| problems.to_string())
        };
        let problem = build("https://sqs.us-east-1.amazonaws.com/123456789012/hooks").unwrap_err();
        assert!(
            problem.starts_with("http.root_certificates: no usable root certificates"),
            "{problem}"
        );
        assert!(problem.contains("SSL_CERT_FILE"), "{problem}");
        build("http://127.0.0.1:4566/000000000000/hooks").unwrap();
        return;
    }
    run_again(
        concat!(
            "tls::",
            "a_system_without_root_certificates_is_a_problem_for_https_and_none_for_http"
        ),
        &[(ROOTLESS, "1"), ("SSL_CERT_FILE", "/dev/null")],
    );
}
