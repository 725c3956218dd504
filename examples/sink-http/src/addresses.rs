//! Classifies addresses as public or private, and filters private ones out of DNS results.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};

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
        .is_ok_and(|address| !is_public(address))
}

/// Whether a URL's host is a name that always means this machine (RFC 6761).
pub(crate) fn is_localhost(host: Option<&str>) -> bool {
    let name = bare_host(host).trim_end_matches('.');
    name.rsplit('.').next() == Some("localhost")
}

/// Whether an address is globally routable, as opposed to loopback, private or special-use.
pub(crate) fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => match address.octets() {
            [0 | 10 | 127 | 224.., ..] | [100, 64..=127, ..] | [169, 254, ..] => false,
            [172, 16..=31, ..] | [192, 168, ..] | [192, 0, 0, _] | [198, 18..=19, ..] => false,
            _ => !address.is_documentation(),
        },
        IpAddr::V6(address) => match address.segments() {
            [0x2001, second, ..] => second >= 0x200 && second != 0xdb8,
            [first, ..] => (0x2000..0x3fff).contains(&first) && first != 0x2002,
        },
    }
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
                .filter(|it| allow_private || is_public(it.ip()))
                .collect();
            if allowed.is_empty() {
                let text = "the host has no public address, and allow_private is not set";
                return Err(io::Error::other(text));
            }
            Ok(allowed.into_iter())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_the_internet_are_public() {
        let private = "0.0.0.0 10.1.2.3 100.64.0.1 127.0.0.1 169.254.169.254 172.16.0.1 192.0.0.8 \
                       192.168.0.1 198.18.0.1 203.0.113.1 224.0.0.1 255.255.255.255 :: ::1 \
                       ::ffff:10.0.0.1 64:ff9b::7f00:1 2001::1 2001:db8::1 2002:7f00:1:: fc00::1 \
                       fe80::1 ff02::1";
        let public = "1.1.1.1 100.128.0.1 172.32.0.1 198.20.0.1 ::ffff:8.8.8.8 2606:4700::1111 \
                      2001:4860:4860::8888";
        for (addresses, expected) in [(private, false), (public, true)] {
            for address in addresses.split_whitespace() {
                assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
            }
        }
    }
}
