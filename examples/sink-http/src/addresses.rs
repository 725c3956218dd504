//! Recognizes private hosts, and filters private addresses out of DNS results.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use dispatch_api::plugin::is_public_address;
use hyper_util::client::legacy::connect::dns::Name;
use tower_service::Service;

/// Returns a URL's host in the form that DNS and TLS expect: an IPv6 address has no brackets.
pub(crate) fn bare_host(host: Option<&str>) -> &str {
    host.unwrap_or_default().trim_matches(['[', ']'])
}

/// Whether a URL's host is written as a private address. Names are checked on connecting.
pub(crate) fn is_private_literal(host: Option<&str>) -> bool {
    bare_host(host)
        .parse()
        .is_ok_and(|address| !is_public_address(address))
}

/// Whether a URL's host is a name that always means this machine (RFC 6761).
pub(crate) fn is_localhost(host: Option<&str>) -> bool {
    let name = bare_host(host).trim_end_matches('.');
    name.rsplit('.').next() == Some("localhost")
}

/// A DNS resolver that omits private addresses unless `allow_private` is set.
#[derive(Clone, Copy)]
pub(crate) struct Resolver {
    pub(crate) allow_private: bool,
}

impl Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let allow_private = self.allow_private;
        Box::pin(async move {
            let found = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let allowed: Vec<_> = found
                .filter(|it| allow_private || is_public_address(it.ip()))
                .collect();
            if allowed.is_empty() {
                let text = "the host has no public address, and allow_private is not set";
                return Err(io::Error::other(text));
            }
            Ok(allowed.into_iter())
        })
    }
}
