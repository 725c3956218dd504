//! Tests proxies, private roots and client certificates.

use std::sync::{Arc, Mutex};

use dispatch_api::plugin::{ErrorChain, HostServices, Registry, Restrictions};
use dispatch_api::{DeliveryContext, Sink as _};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use serde_json::{Value, json};
use sink_testkit::conformance::Observer;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::{HttpSink, hook};

/// A certificate and its key, also as the files `NAME.pem` and `NAME.key`.
struct Identity {
    certificate: CertificateDer<'static>,
    key: KeyPair,
}

/// A private CA, whose certificate is `ca.pem`.
struct Pki {
    folder: TempDir,
    ca: CertifiedIssuer<'static, KeyPair>,
}

fn parameters(host: &str, is_ca: bool) -> CertificateParams {
    let mut parameters = CertificateParams::new([host.to_owned()]).unwrap();
    parameters
        .distinguished_name
        .push(rcgen::DnType::CommonName, host);
    if is_ca {
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }
    parameters
}

impl Pki {
    fn new() -> Self {
        let ca = CertifiedIssuer::self_signed(parameters("ca", true), KeyPair::generate().unwrap());
        let (folder, ca) = (tempfile::tempdir().unwrap(), ca.unwrap());
        std::fs::write(folder.path().join("ca.pem"), ca.pem()).unwrap();
        Self { folder, ca }
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).to_str().unwrap().to_owned()
    }

    /// Issues a certificate. A CA certificate is self-signed, and any other is signed by this CA.
    fn issue(&self, name: &str, parameters: &CertificateParams) -> Identity {
        let key = KeyPair::generate().unwrap();
        let certificate = match parameters.is_ca {
            IsCa::Ca(_) => parameters.self_signed(&key).unwrap(),
            _ => parameters.signed_by(&key, &self.ca).unwrap(),
        };
        std::fs::write(self.path(&format!("{name}.pem")), certificate.pem()).unwrap();
        std::fs::write(self.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
        let certificate = certificate.der().clone();
        Identity { certificate, key }
    }

    fn acceptor(&self, identity: Identity, verifies_clients: bool) -> TlsAcceptor {
        let mut roots = RootCertStore::empty();
        roots.add(self.ca.der().clone()).unwrap();
        let clients = match verifies_clients {
            true => WebPkiClientVerifier::builder(roots.into()).build().unwrap(),
            false => WebPkiClientVerifier::no_client_auth(),
        };
        let key = PrivateKeyDer::try_from(identity.key.serialize_der()).unwrap();
        let config = ServerConfig::builder()
            .with_client_cert_verifier(clients)
            .with_single_cert(vec![identity.certificate], key);
        Arc::new(config.unwrap()).into()
    }
}

/// An endpoint that also acts as a proxy for the user `ann:p@ss`. It records the request heads.
#[derive(Clone)]
struct Server {
    url: String,
    heads: Arc<Mutex<Vec<String>>>,
}

const CREDENTIALS: &str = "proxy-authorization: Basic YW5uOnBAc3M=";

impl Server {
    async fn start(tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let server = Self {
            url: format!(
                "{scheme}://localhost:{}",
                listener.local_addr().unwrap().port()
            ),
            heads: Arc::default(),
        };
        let shared = server.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let (server, tls) = (shared.clone(), tls.clone());
                tokio::spawn(async move {
                    let Some(tls) = tls else {
                        return server.serve(socket).await;
                    };
                    match tls.accept(socket).into_fallible().await {
                        Ok(stream) => server.serve(stream).await,
                        // Closing with unread data would reset the connection before the alert.
                        Err((_, mut socket)) => {
                            tokio::io::copy(&mut socket, &mut tokio::io::sink())
                                .await
                                .map(drop)
                        }
                    }
                });
            }
        });
        server
    }

    async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<()> {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while stream.read_line(&mut head).await? > 2 {}
        self.heads.lock().unwrap().push(head.clone());
        let target = head.split(' ').nth(1).unwrap_or_default();
        let status = match target.starts_with('/') || head.contains(CREDENTIALS) {
            true => 200,
            false => 407,
        };
        stream
            .write_all(format!("HTTP/1.1 {status} \r\n\r\n").as_bytes())
            .await?;
        stream.flush().await?;
        if status == 200 && head.starts_with("CONNECT localhost:") {
            let mut endpoint = TcpStream::connect(target).await?;
            tokio::io::copy_bidirectional(&mut stream, &mut endpoint).await?;
        }
        stream.shutdown().await
    }

    fn as_proxy(&self) -> String {
        self.url.replace("://", "://ann:p%40ss@")
    }

    fn heads(&self) -> String {
        self.heads.lock().unwrap().concat()
    }
}

fn services() -> HostServices {
    HostServices::new().with_environment(|_| None)
}

/// Delivers a hook, and returns `ok` or the error with its causes. `allow_private` defaults to
/// true.
async fn deliver_in(services: &HostServices, mut options: Value) -> String {
    let members = options.as_object_mut().unwrap();
    members.entry("allow_private").or_insert(true.into());
    let sink = HttpSink::from_options(&options, services).unwrap();
    match sink.deliver(&hook(), &DeliveryContext::direct()).await {
        Ok(_) => "ok".to_owned(),
        Err(error) => ErrorChain(&error).to_string(),
    }
}

async fn deliver(options: Value) -> String {
    deliver_in(&services(), options).await
}

#[track_caller]
fn assert_matches_text(found: &str, expected: &str) {
    let is_expected = found == expected || expected != "ok" && found.contains(expected);
    assert!(is_expected, "{found} instead of {expected}");
}

#[tokio::test]
async fn a_private_root_and_a_client_certificate_apply_only_to_their_own_sink() {
    let pki = Pki::new();
    let identity = pki.issue("server", &parameters("localhost", false));
    pki.issue("client", &parameters("client", false));
    let server = Server::start(Some(pki.acceptor(identity, true))).await;
    let trusting = json!({"url": server.url, "allow_private": true, "root_certificates": [pki.path("ca.pem")]});
    let mut identified = trusting.clone();
    identified["client_certificate"] = pki.path("client.pem").into();
    identified["client_key"] = pki.path("client.key").into();
    let services = services();
    let _keeps_its_pool = HttpSink::from_options(&identified, &services).unwrap();
    for (options, expected) in [
        (identified, "ok"),
        (
            trusting,
            "ConnectFailed: cannot connect: the server requires a valid client certificate",
        ),
        (
            json!({"url": server.url}),
            "add its issuer to root_certificates",
        ),
    ] {
        assert_matches_text(&deliver_in(&services, options).await, expected);
    }
}

#[tokio::test]
async fn https_to_a_plain_endpoint_names_the_scheme() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let reject = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let response = b"HTTP/1.1 400 Bad Request\r\n\r\n";
        stream.write_all(response).await.unwrap();
        stream
    };
    let (found, _open) = tokio::join!(deliver(json!({ "url": url })), reject);
    assert_matches_text(&found, "write http:// in url");
}

#[tokio::test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "needs Linux, for SSL_CERT_FILE and the errors of webpki"
)]
async fn a_self_signed_ca_certificate_is_accepted_if_it_is_trusted_valid_and_of_this_host() {
    let pki = Pki::new();
    let mut expired = parameters("localhost", true);
    expired.not_after = date_time_ymd(2020, 1, 1);
    for (parameters, root, expected) in [
        (parameters("localhost", true), "server.pem", "ok"),
        (
            parameters("localhost", true),
            "ca.pem",
            "add that to root_certificates",
        ),
        (parameters("other", true), "server.pem", "subjectAltName"),
        (expired, "server.pem", "expired"),
    ] {
        let server =
            Server::start(Some(pki.acceptor(pki.issue("server", &parameters), false))).await;
        let options = json!({"url": server.url, "root_certificates": [pki.path(root)]});
        assert_matches_text(&deliver(options).await, expected);
        let path = pki.path(root);
        let services = services()
            .with_environment(move |name| (name == "SSL_CERT_FILE").then(|| path.clone()));
        assert_matches_text(
            &deliver_in(&services, json!({"url": server.url})).await,
            expected,
        );
    }
}

#[tokio::test]
async fn requests_pass_a_proxy_whose_credentials_do_not_reach_the_endpoint() {
    let pki = Pki::new();
    let tls = || Some(pki.acceptor(pki.issue("server", &parameters("localhost", false)), false));
    let (secure, plain) = (Server::start(tls()).await, Server::start(None).await);
    for proxy in [Server::start(None).await, Server::start(tls()).await] {
        for (endpoint, via, expected) in [
            (&secure, proxy.as_proxy(), "ok"),
            (&plain, proxy.as_proxy(), "ok"),
            (
                &secure,
                proxy.url.clone(),
                "HTTP 407: check the credentials in proxy",
            ),
            (&plain, proxy.url.clone(), "HTTP 407 from a proxy"),
        ] {
            let url = format!("{}/hooks", endpoint.url);
            let options =
                json!({"url": url, "proxy": via, "root_certificates": [pki.path("ca.pem")]});
            assert_matches_text(&deliver(options).await, expected);
        }
        assert_matches_text(&proxy.heads(), &secure.url.replace("https://", "CONNECT "));
        assert_matches_text(&proxy.heads(), &format!("POST {}/hooks ", plain.url));
    }
    assert_eq!(secure.heads().matches("POST /hooks ").count(), 2);
    assert!(!secure.heads().contains("proxy-") && plain.heads().is_empty());
}

#[tokio::test]
async fn a_proxy_may_be_private_but_does_not_lead_to_a_private_endpoint() {
    let proxy = Server::start(None).await;
    let through =
        |url: &str| json!({"url": url, "proxy": proxy.as_proxy(), "allow_private": false});
    assert_matches_text(
        &deliver(through(&proxy.url)).await,
        "the host has a private address",
    );
    assert_eq!(proxy.heads(), "");
    // Only the proxy could resolve this name.
    assert_matches_text(&deliver(through("http://hooks.invalid")).await, "ok");

    let mut restrictions = Restrictions::new();
    restrictions.allow_endpoints_of("http", &json!({"url": proxy.url}));
    restrictions.allow_endpoint(&proxy.url).unwrap();
    let restricted = services().with_restrictions(restrictions.clone());
    let denied = deliver_in(&restricted, through("http://hooks.invalid")).await;
    assert_matches_text(&denied, "no public address");
    assert_matches_text(&denied, "check proxy");
    restrictions.allow_proxy(&proxy.url).unwrap();
    let restricted = services().with_restrictions(restrictions);
    assert_matches_text(
        &deliver_in(&restricted, through("http://hooks.invalid")).await,
        "ok",
    );
}

#[test]
fn wrong_options_are_named_with_their_cause() {
    let pki = Pki::new();
    for name in ["a", "b"] {
        pki.issue(name, &parameters(name, false));
    }
    let (certificate, key) = (pki.path("a.pem"), pki.path("a.key"));
    let mut restrictions = Restrictions::new();
    restrictions.deny_private_addresses();
    let (open, restricted) = (services(), services().with_restrictions(restrictions));
    #[rustfmt::skip]
    let cases = [
        (&open, json!({"url": "https://ann:canary@a.example"}), "url: expected a URL without credentials: set headers.authorization"),
        (&open, json!({"proxy": "proxy.internal:3128"}), "proxy: expected a URL"),
        (&open, json!({"proxy": "socks5://ann:canary@proxy.internal"}), "proxy: expected a URL"),
        (&open, json!({"root_certificates": [certificate, key]}), "root_certificates[1]: expected a PEM file"),
        (&open, json!({"root_certificates": [pki.path("none")]}), "root_certificates[0]: cannot read the file"),
        (&open, json!({"client_certificate": certificate}), "client_key: required with"),
        (&open, json!({"client_key": key}), "client_certificate: required with"),
        (&open, json!({"client_certificate": certificate, "client_key": certificate}), "client_key: expected a PEM file"),
        (&open, json!({"client_certificate": certificate, "client_key": pki.path("b.key")}), "client_key: does not match"),
        (&restricted, json!({"allow_private": true}), "allow_private: the host's configuration does not allow"),
        (&restricted, json!({"proxy": "http://127.0.0.1:3128"}), "proxy: expected a public address"),
        (&restricted, json!({"root_certificates": [certificate]}), "root_certificates: the host's configuration"),
        (&restricted, json!({"client_certificate": certificate}), "client_certificate: the host's configuration"),
        (&restricted, json!({"client_key": key}), "client_key: the host's configuration"),
    ];
    let registry = Registry::with([&crate::PLUGIN]).unwrap();
    for (services, mut options, expected) in cases {
        let members = options.as_object_mut().unwrap();
        members.entry("url").or_insert("https://a.example".into());
        let problems = registry
            .build("http", &options, services)
            .unwrap_err()
            .to_string();
        assert!(
            problems.starts_with(expected) && !problems.contains("canary"),
            "{problems}"
        );
    }
}

#[test]
fn proxy_variables_that_would_apply_are_reported_once() {
    for (variables, proxy, warnings) in [
        (&["HTTP_PROXY"][..], None, 1),
        (&["all_proxy"], None, 1),
        (&["HTTPS_PROXY"], None, 0),
        (&["http_proxy", "NO_PROXY"], None, 0),
        (&["HTTP_PROXY"], Some("http://proxy.internal"), 0),
    ] {
        let observer = Observer::new();
        let _listening = observer.listen();
        let services = services().with_environment(move |name| match name {
            _ if !variables.contains(&name) => None,
            "NO_PROXY" => Some(".example".to_owned()),
            _ => Some("http://proxy.internal:3128".to_owned()),
        });
        let options = json!({"url": "http://a.example", "proxy": proxy});
        let _sinks = [(); 2].map(|()| HttpSink::from_options(&options, &services).unwrap());
        let logged = observer.text().matches("HTTP sinks ignore").count();
        assert_eq!(logged, warnings, "{variables:?}");
    }
}
