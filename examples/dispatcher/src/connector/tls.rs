//! Builds the TLS configuration from the certificate files.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys};
use rustls_platform_verifier::BuilderVerifierExt as _;
use tokio_postgres::config::SslNegotiation;
use tokio_postgres_rustls::MakeRustlsConnect;

use super::verifier::Verifier;
use crate::location::{TlsOptions, Verify};

#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("`{parameter}`: cannot use {path}: {problem}")]
    File {
        parameter: &'static str,
        path: String,
        problem: String,
    },
    #[error("cannot load the system's root certificates: {0}; name a file with `sslrootcert`")]
    SystemRoots(rustls::Error),
}

impl TlsError {
    fn file(parameter: &'static str, path: &str, problem: impl ToString) -> Self {
        Self::File {
            parameter,
            path: path.to_owned(),
            problem: problem.to_string(),
        }
    }
}

pub(super) struct Tls {
    options: TlsOptions,
    negotiation: SslNegotiation,
    initial: MakeRustlsConnect,
}

impl Tls {
    pub(super) fn new(options: TlsOptions, negotiation: SslNegotiation) -> Result<Self, TlsError> {
        Ok(Self {
            initial: load(&options, negotiation)?,
            options,
            negotiation,
        })
    }

    /// Reads the files again, so that renewed certificates need no restart. Files that are unusable,
    /// as they can be halfway through a renewal, are replaced by those read at startup.
    pub(super) async fn current(&self) -> MakeRustlsConnect {
        if self.options.root_cert.is_none() && self.options.cert.is_none() {
            return self.initial.clone();
        }
        let (options, negotiation) = (self.options.clone(), self.negotiation);
        match tokio::task::spawn_blocking(move || load(&options, negotiation)).await {
            Ok(Ok(reloaded)) => reloaded,
            _ => self.initial.clone(),
        }
    }
}

fn load(options: &TlsOptions, negotiation: SslNegotiation) -> Result<MakeRustlsConnect, TlsError> {
    let builder = ClientConfig::builder();
    let provider = Arc::clone(builder.crypto_provider());
    let builder = match (options.verify, &options.root_cert) {
        (Verify::Issuer | Verify::IssuerAndName, None) => builder
            .with_platform_verifier()
            .map_err(TlsError::SystemRoots)?,
        (verify, path) => {
            let trusted = match path {
                Some(path) if verify != Verify::Nothing => certificates("sslrootcert", path)?,
                _ => Vec::new(),
            };
            let verifier = Verifier::new(verify, trusted, &provider);
            builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(verifier))
        }
    };

    let mut config = match &options.cert {
        Some(cert) => {
            let identity = identity(cert, options.key.as_ref().unwrap_or(cert), &provider)?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
        }
        None => builder.with_no_client_auth(),
    };
    if negotiation == SslNegotiation::Direct {
        config.alpn_protocols = vec![b"postgresql".to_vec()];
    }
    Ok(MakeRustlsConnect::new(config))
}

fn certificates(
    parameter: &'static str,
    path: &str,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    match CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Err(pem::Error::Io(error)) => Err(TlsError::file(parameter, path, error)),
        _ => Err(TlsError::file(
            parameter,
            path,
            "expected certificates in PEM format",
        )),
    }
}

fn identity(
    cert: &str,
    key_path: &str,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, TlsError> {
    let unusable = |problem: &str| TlsError::file("sslkey", key_path, problem);
    let chain = certificates("sslcert", cert)?;
    // The parser's other errors can quote the file.
    let key = PrivateKeyDer::from_pem_file(key_path).map_err(|error| match error {
        pem::Error::Io(error) => unusable(&error.to_string()),
        _ => unusable("expected an unencrypted private key in PEM format"),
    })?;
    let key = provider.key_provider.load_private_key(key);
    let identity = CertifiedKey::new(chain, key.map_err(|error| unusable(&error.to_string()))?);
    // Other errors are left to the server, which accepts X.509 v1 certificates that rustls cannot parse.
    if identity.keys_match() == Err(InconsistentKeys::KeyMismatch.into()) {
        return Err(unusable("it is not the key of `sslcert`"));
    }
    Ok(identity)
}
