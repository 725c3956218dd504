//! `[managed_sinks]`: which of the host's resources an API-managed sink may use.

use dispatch_api::plugin::{HostServices, Problems, Restrictions, Server};
use schemars::JsonSchema;
use serde::Deserialize;

use super::sinks::SinkDefinition;

const EXPECTED_ENDPOINT: &str = "expected a URL such as https://queue.internal:4566, or a host and \
    a port such as broker.internal:9092; only http and https have a default port";

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct RawRestrictions {
    /// Servers that a new API-managed queue sink may use although their address is private, each
    /// a URL or `host:port`. At a URL, a sink may also use the host's own cloud credentials, if the
    /// scheme matches too. The cloud provider's hosts are always allowed, as are the servers of
    /// this file's sinks of the same kind. Default: none.
    allow_endpoints: Vec<String>,
    /// URLs that an API-managed HTTP sink may use as its `proxy` although their address is private.
    /// Default: none.
    allow_proxies: Vec<String>,
    /// Files and directories that an API-managed sink may name, such as certificates. Default: none.
    allow_paths: Vec<String>,
    /// Whether an API-managed HTTP sink may set `allow_private`. Default: true.
    allow_private: Option<bool>,
    /// Whether an API-managed sink may authenticate as the host. If false, it needs its own
    /// credentials, or a role with an external id; a stored sink without them stops, and its
    /// deliveries stay pending. Default: true.
    allow_host_identity: Option<bool>,
}

/// The services with which API-managed sinks are built.
pub(super) struct ManagedServices {
    pub(super) for_requests: HostServices,
    /// Allows every path: a stored sink keeps the files that it was accepted with.
    pub(super) for_stored: HostServices,
    /// The servers of `allow_endpoints`.
    pub(super) allowed_servers: Vec<Server>,
}

impl RawRestrictions {
    pub(super) fn validate<'a>(
        &self,
        file_sinks: impl IntoIterator<Item = &'a SinkDefinition>,
        services: &HostServices,
        problems: &mut Problems,
    ) -> ManagedServices {
        let mut restrictions = Restrictions::new();
        for sink in file_sinks {
            restrictions.allow_endpoints_of(&sink.kind, &sink.options);
        }

        let mut allowed_servers = Vec::new();
        for (index, address) in self.allow_endpoints.iter().enumerate() {
            let path = format!("managed_sinks.allow_endpoints[{index}]");
            let server = Server::new(&path, address, 0);
            let is_invalid_url =
                address.contains("://") && restrictions.allow_endpoint(address).is_err();
            if is_invalid_url || server.host.is_empty() || server.port == 0 {
                problems.add(path, EXPECTED_ENDPOINT);
            }
            allowed_servers.push(server);
        }
        for (index, url) in self.allow_proxies.iter().enumerate() {
            if let Err(error) = restrictions.allow_proxy(url) {
                let path = format!("managed_sinks.allow_proxies[{index}]");
                problems.add(path, error.to_string());
            }
        }
        for path in &self.allow_paths {
            restrictions.allow_path(path);
        }

        if self.allow_private == Some(false) {
            restrictions.deny_private_addresses();
        }
        if self.allow_host_identity == Some(false) {
            restrictions.deny_host_identity();
        }

        let for_requests = services.clone().with_restrictions(restrictions.clone());
        restrictions.allow_path("/");
        ManagedServices {
            for_requests,
            for_stored: services.clone().with_restrictions(restrictions),
            allowed_servers,
        }
    }
}
