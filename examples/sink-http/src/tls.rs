//! TLS: trusted roots and the client's certificate.

use std::sync::Arc;

use dispatch_api::plugin::{Fingerprint, HostServices, Problems};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use rustls_platform_verifier::Verifier;
use tokio_rustls::TlsConnector;

use crate::options::HttpOptions;

type Certificates = Vec<CertificateDer<'static>>;

/// The content of the files that a sink's options name.
#[derive(Default)]
pub(crate) struct TlsFiles {
    roots: Certificates,
    identity: Option<Arc<CertifiedKey>>,
}

impl TlsFiles {
    pub(crate) fn read(options: &HttpOptions, problems: &mut Problems) -> Self {
        let mut files = Self::default();
        for (index, path) in options.root_certificates.iter().enumerate() {
            let roots = problems.ok_at(format!("root_certificates[{index}]"), certificates(path));
            files.roots.extend(roots.into_iter().flatten());
        }

        match (&options.client_certificate, &options.client_key) {
            (None, None) => {}
            (Some(_), None) => problems.add("client_key", "required with client_certificate"),
            (None, Some(_)) => problems.add("client_certificate", "required with client_key"),
            (Some(chain), Some(key)) => {
                let chain = problems.ok_at("client_certificate", certificates(chain));
                let key = problems.ok_at("client_key", private_key(key));
                files.identity = chain
                    .zip(key)
                    .and_then(|(chain, key)| problems.ok_at("client_key", identity(chain, key)));
            }
        }
        files
    }

    /// Identifies the roots, including the system's.
    fn roots_fingerprint(&self, services: &HostServices) -> String {
        let own = Fingerprint::of(self.roots.iter().map(|root| &**root));
        own.to_hex() + &services.system_roots_fingerprint().to_hex()
    }

    /// Identifies the roots and the client's certificate, whose key has been checked against it.
    pub(crate) fn fingerprint(&self, services: &HostServices) -> String {
        let chain = self.identity.iter().flat_map(|identity| &identity.cert);
        self.roots_fingerprint(services) + &Fingerprint::of(chain.map(|it| &**it)).to_hex()
    }
}

fn read(path: &str) -> Result<Vec<u8>, String> {
    let content = std::fs::read(path.trim());
    let content = content.map_err(|error| format!("cannot read the file: {error}"))?;
    let byte_order_mark = "\u{feff}".as_bytes();
    Ok(content
        .strip_prefix(byte_order_mark)
        .unwrap_or(&content)
        .to_vec())
}

fn certificates(path: &str) -> Result<Certificates, String> {
    let parsed: Result<Certificates, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    let found = parsed.ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| "expected a PEM file of certificates".to_owned())
}

fn private_key(path: &str) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(&read(path)?)
        .map_err(|_| "expected a PEM file with an unencrypted private key".to_owned())
}

fn identity(
    chain: Certificates,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<CertifiedKey>, &'static str> {
    match CertifiedKey::from_der(chain, key, &provider()) {
        Ok(identity) => Ok(Arc::new(identity)),
        Err(Error::InconsistentKeys(_)) => {
            Err("does not match the first certificate in client_certificate")
        }
        Err(Error::InvalidCertificate(_)) => {
            Err("needs an X.509 version 3 certificate in client_certificate")
        }
        Err(_) => Err("expected an RSA key of at least 2048 bits, or an ECDSA or Ed25519 key"),
    }
}

fn provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default()
        .map_or_else(|| Arc::new(aws_lc_rs::default_provider()), Arc::clone)
}

/// The TLS settings of one client.
#[derive(Clone)]
pub(crate) struct Tls {
    pub(crate) to_endpoint: TlsConnector,
    /// The connector for an HTTPS proxy, which presents no client certificate.
    pub(crate) to_proxy: TlsConnector,
}

impl Tls {
    /// Creates the connectors. The roots are shared within the host, because loading the system's
    /// roots takes milliseconds.
    pub(crate) fn new(files: &TlsFiles, services: &HostServices) -> Result<Self, Error> {
        let key = files.roots_fingerprint(services);
        let trust = services
            .pool()
            .get_or_try_create(&key, || Trust::load(&files.roots, services))?;

        let mut anonymous = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(trust)
            .with_no_client_auth();
        anonymous.alpn_protocols = vec![b"http/1.1".to_vec()];

        let mut identified = anonymous.clone();
        if let Some(identity) = &files.identity {
            identified.client_auth_cert_resolver =
                Arc::new(SingleCertAndKey::from(Arc::clone(identity)));
        }

        Ok(Self {
            to_endpoint: Arc::new(identified).into(),
            to_proxy: Arc::new(anonymous).into(),
        })
    }
}

/// The system's certificate verifier, with additional roots. Like OpenSSL, it also accepts a
/// trusted root as the server's own certificate, which is what `openssl req -x509` creates.
#[derive(Debug)]
struct Trust {
    verifier: Verifier,
    /// The roots from `root_certificates` and `SSL_CERT_FILE`.
    named: Certificates,
}

impl Trust {
    fn load(roots: &Certificates, services: &HostServices) -> Result<Self, Error> {
        let from_environment = services
            .env("SSL_CERT_FILE")
            .and_then(|path| certificates(&path).ok());
        Ok(Self {
            verifier: Verifier::new_with_extra_roots(roots.clone(), provider())?,
            named: [roots.clone(), from_environment.unwrap_or_default()].concat(),
        })
    }
}

/// Returns whether the server presented a CA certificate as its own. `webpki` reports this error
/// only for a certificate that is within its validity period.
pub(crate) fn is_ca_used_by_server(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidCertificate(CertificateError::Other(cause)) if cause.to_string() == "CaUsedAsEndEntity"
    )
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self
            .verifier
            .verify_server_cert(certificate, intermediates, name, ocsp_response, now)
        {
            Err(error)
                if is_ca_used_by_server(&error)
                    && self.named.iter().any(|root| root == certificate) =>
            {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
