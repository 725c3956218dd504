//! Tests TLS connections.

use dispatch_api::{Outcome, Sink as _};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use serde_json::json;

use crate::fake::FakeServer;
use crate::support::server::NatsServer;
use crate::support::{ctx, envelope, parts, sink};

#[tokio::test]
#[ignore = "needs nats-server"]
async fn a_server_is_trusted_by_the_configured_root_alone_and_by_its_name() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let root_key = KeyPair::generate().unwrap();
    let mut root = CertificateParams::new(Vec::new()).unwrap();
    root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let root_certificate = root.self_signed(&root_key).unwrap();
    let issuer = Issuer::new(root, root_key);
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(vec!["localhost".to_owned()])
        .unwrap()
        .signed_by(&key, &issuer)
        .unwrap();
    std::fs::write(path("root.pem"), root_certificate.pem()).unwrap();
    std::fs::write(path("server.pem"), certificate.pem()).unwrap();
    std::fs::write(path("server.key"), key.serialize_pem()).unwrap();
    let configuration = format!(
        "tls {{ cert_file: \"{}\", key_file: \"{}\" }}",
        path("server.pem"),
        path("server.key")
    );
    let server = NatsServer::start(&configuration);
    let trusting = json!({"tls": {"root_certificates": [path("root.pem")]}});
    let port = server.port();
    let trusted = sink(&format!("localhost:{port}"), &trusting);
    let error = trusted.deliver(&envelope(), &ctx()).await.unwrap_err();
    assert_eq!(parts(&error).2, "NoStream", "connected and asked");

    // A configuration error would dead-letter the hooks while a server has the wrong certificate.
    let connect_failed = ("transient", Outcome::NotStored, "ConnectFailed");
    let misnamed = sink(&format!("127.0.0.1:{port}"), &trusting);
    let error = misnamed.deliver(&envelope(), &ctx()).await.unwrap_err();
    assert_eq!(parts(&error), connect_failed);
    let untrusting = sink(&format!("tls://localhost:{port}"), &json!({}));
    let error = untrusting.deliver(&envelope(), &ctx()).await.unwrap_err();
    assert_eq!(parts(&error), connect_failed);

    let without_tls = NatsServer::start("");
    let encrypting = sink(&without_tls.address(), &trusting);
    let error = encrypting.deliver(&envelope(), &ctx()).await.unwrap_err();
    assert_eq!(parts(&error), connect_failed);

    // Nothing is sent to a server without encryption.
    let plain = FakeServer::start(None).await;
    let encrypting = sink(&plain.address(), &trusting);
    let error = encrypting.deliver(&envelope(), &ctx()).await.unwrap_err();
    assert_eq!(parts(&error), connect_failed);
    assert_eq!(plain.connects().len(), 0);

    let rootless = sink(&format!("localhost:{port}"), &trusting);
    std::fs::remove_file(path("root.pem")).unwrap();
    let error = rootless.deliver(&envelope(), &ctx()).await.unwrap_err();
    assert_eq!(parts(&error), ("config", Outcome::NotStored, "InvalidTls"));
}
