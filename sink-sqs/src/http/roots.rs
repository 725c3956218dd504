//! Root certificates, which a host loads once for all its clients.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use dispatch_api::plugin::{ErrorChain, Fingerprint, HostServices, Problems};
use reqwest::{Certificate, ClientBuilder};
use rustls::ClientConfig;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls_platform_verifier::Verifier;

const OPTION: &str = "http.root_certificates";

/// The system's root certificates and the configured ones.
pub(super) struct Roots {
    configured: Vec<CertificateDer<'static>>,
    /// Identifies the configured certificates by their content.
    pub(super) key: String,
    services: HostServices,
    loaded: Mutex<Option<Loaded>>,
}

struct Loaded {
    system_roots: Fingerprint,
    config: ClientConfig,
}

impl Roots {
    /// Reads the configured files. The system's certificates are loaded on first use.
    pub(super) fn shared(
        paths: &[PathBuf],
        services: &HostServices,
    ) -> Result<Arc<Self>, Problems> {
        let mut problems = Problems::new();
        let mut configured = Vec::new();
        for (index, path) in paths.iter().enumerate() {
            match read_pem(path) {
                Ok(found) => configured.extend(found),
                Err(why) => problems.add(
                    format!("{OPTION}[{index}]"),
                    format!("expected a PEM file of certificates: {why}"),
                ),
            }
        }
        let configured = problems.into_result(configured)?;

        let key = Fingerprint::of(configured.iter().map(|root| &**root)).to_hex();
        services.pool().get_or_try_create(&key, || {
            Ok(Self {
                configured,
                key: key.clone(),
                services: services.clone(),
                loaded: Mutex::default(),
            })
        })
    }

    /// Builds a client that trusts these certificates.
    pub(super) fn client(
        &self,
        builder: impl Fn() -> ClientBuilder,
    ) -> Result<reqwest::Client, Problems> {
        let config = self.config().map_err(|error| unusable(&error))?;
        let client = builder().tls_backend_preconfigured(config).build();
        // Any release of reqwest may move to another version of rustls, and then rejects `config`.
        let client = client.or_else(|_| {
            let roots = self.configured.iter();
            let roots = roots.flat_map(|root| Certificate::from_der(root));
            builder().tls_certs_merge(roots).build()
        });
        client.map_err(|error| unusable(&error))
    }

    /// Loading takes about 10 ms, so it is repeated only after the system's files have changed.
    fn config(&self) -> Result<ClientConfig, rustls::Error> {
        let system_roots = self.services.system_roots_fingerprint();
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(loaded) = loaded.as_ref().filter(|it| it.system_roots == system_roots) {
            return Ok(loaded.config.clone());
        }

        let provider = CryptoProvider::get_default()
            .map_or_else(|| Arc::new(aws_lc_rs::default_provider()), Arc::clone);
        let verifier =
            Verifier::new_with_extra_roots(self.configured.clone(), Arc::clone(&provider))?;
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];

        *loaded = Some(Loaded {
            system_roots,
            config: config.clone(),
        });
        Ok(config)
    }
}

fn read_pem(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = std::fs::read(path).map_err(|error| error.to_string())?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    match found {
        Ok(found) if found.is_empty() => Err("it contains no certificate".to_owned()),
        Ok(found) => Ok(found),
        // The parser's error can quote the file.
        Err(_) => Err("invalid certificate encoding".to_owned()),
    }
}

fn unusable(error: &(dyn std::error::Error + 'static)) -> Problems {
    let mut problems = Problems::new();
    problems.add(
        OPTION,
        format!(
            "no usable root certificates ({}): install the system's, name their file in \
             SSL_CERT_FILE, or list PEM files here",
            ErrorChain(error)
        ),
    );
    problems
}
