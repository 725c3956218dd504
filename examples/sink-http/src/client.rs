//! HTTP clients and root certificates, shared by the sinks of a host.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::plugin::HostServices;
use reqwest::{Client, RequestBuilder, redirect, retry};
use rustls::ClientConfig;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls_platform_verifier::BuilderVerifierExt as _;
use url::Url;

use crate::addresses::PublicAddresses;

/// Short, because with one endpoint per tenant idle connections dominate memory and descriptors.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Everything that distinguishes one client from another. Credentials are per request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientSettings {
    pub(crate) is_https: bool,
    pub(crate) allow_private: bool,
    pub(crate) connect_timeout: Duration,
}

/// A connection pool.
pub(crate) struct SharedClient {
    client: Client,
    /// Keeps the roots in the host's pool for clients with other settings.
    _tls: Option<Arc<Tls>>,
}

impl SharedClient {
    pub(crate) fn get(
        settings: ClientSettings,
        services: &HostServices,
    ) -> Result<Arc<Self>, &'static str> {
        let roots = services.system_roots_fingerprint().to_hex();
        let tls = settings
            .is_https
            .then(|| services.pool().get_or_try_create(&roots, Tls::load))
            .transpose()
            .map_err(|_| "https requires root certificates: install them, or set SSL_CERT_FILE")?;
        services
            .pool()
            .get_or_try_create(&format!("{settings:?} {roots}"), || {
                Self::new(settings, tls)
            })
            .map_err(|_| "cannot create an HTTP client")
    }

    fn new(settings: ClientSettings, tls: Option<Arc<Tls>>) -> reqwest::Result<Self> {
        let mut builder = Client::builder()
            .http1_only()
            .redirect(redirect::Policy::none())
            .retry(retry::never())
            // A proxy would connect to private addresses as well.
            .no_proxy()
            .pool_idle_timeout(IDLE_TIMEOUT)
            .connect_timeout(settings.connect_timeout);
        if !settings.allow_private {
            builder = builder.dns_resolver(PublicAddresses);
        }
        builder = match &tls {
            Some(tls) => builder.tls_backend_preconfigured(tls.0.clone()),
            // The system's certificates are not needed, and need not exist.
            None => builder.tls_certs_only([]),
        };
        Ok(Self {
            client: builder.build()?,
            _tls: tls,
        })
    }

    pub(crate) fn post(&self, url: Url) -> RequestBuilder {
        self.client.post(url)
    }
}

/// The system's root certificates, which take milliseconds to load.
struct Tls(ClientConfig);

impl Tls {
    fn load() -> Result<Self, rustls::Error> {
        let provider = CryptoProvider::get_default()
            .map_or_else(|| Arc::new(aws_lc_rs::default_provider()), Arc::clone);
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_platform_verifier()?
            .with_no_client_auth();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self(config))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_shared_until_its_settings_or_the_roots_change() {
        let roots = tempfile::NamedTempFile::new().unwrap();
        let path = roots.path().to_str().unwrap().to_owned();
        let services = HostServices::new()
            .with_environment(move |name| (name == "SSL_CERT_FILE").then(|| path.clone()));
        let client = |allow_private| {
            let settings = ClientSettings {
                is_https: true,
                allow_private,
                connect_timeout: Duration::from_secs(1),
            };
            SharedClient::get(settings, &services).unwrap()
        };
        let first = client(false);
        assert!(Arc::ptr_eq(&first, &client(false)));
        assert!(!Arc::ptr_eq(&first, &client(true)));
        std::fs::write(&roots, "changed").unwrap();
        assert!(!Arc::ptr_eq(&first, &client(false)));
    }
}
