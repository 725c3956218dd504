//! The servers that a sink connects to, and the rule that tells public addresses from private ones.

use std::net::IpAddr;

/// A server that a sink's options name. See [`SinkPlugin::with_servers`](super::SinkPlugin::with_servers).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Server {
    /// The path of the option, such as `servers[0]`.
    pub option: String,
    /// A name or an IP address, in lower case and without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl Server {
    /// Reads `host`, `host:port` or a URL. Pass a URL as the client has parsed it, if possible.
    ///
    /// `default_port` applies unless the address has a port, or the scheme `http` or `https`. A
    /// malformed address results in a host that cannot be resolved.
    #[must_use]
    pub fn new(option: impl Into<String>, address: &str, default_port: u16) -> Self {
        let address = address.trim().to_ascii_lowercase();
        let (default_port, rest) = match address.split_once("://") {
            Some(("http", rest)) => (80, rest),
            Some(("https", rest)) => (443, rest),
            Some((_, rest)) => (default_port, rest),
            None => (default_port, &*address),
        };
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let authority = authority.rsplit('@').next().unwrap_or_default();

        // An IPv6 address has a port only after its closing bracket.
        let (host, port) = authority
            .rsplit_once(':')
            .filter(|(host, _)| host.ends_with(']') || !host.contains(':'))
            .and_then(|(host, port)| Some((host, port.parse().ok()?)))
            .unwrap_or((authority, default_port));
        let bare = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        Self {
            option: option.into(),
            host: bare.unwrap_or(host).to_owned(),
            port,
        }
    }
}

/// Whether an address is globally routable, as opposed to loopback, private or special-use.
#[must_use]
pub fn is_public_address(address: IpAddr) -> bool {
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
                assert_eq!(
                    is_public_address(address.parse().unwrap()),
                    expected,
                    "{address}"
                );
            }
        }
    }

    #[test]
    fn a_server_is_read_from_each_form_of_address() {
        for (address, host, port) in [
            (" Host ", "host", 7),
            ("host:1", "host", 1),
            ("nats://host", "host", 7),
            ("HTTP://host/a:1", "host", 80),
            ("https://host?a@b", "host", 443),
            ("https://user:1@host:2#a", "host", 2),
            ("http://other\\@host", "host", 80),
            ("[::1]:1", "::1", 1),
            ("[::1]", "::1", 7),
            ("::1:1", "::1:1", 7),
            ("host:port", "host:port", 7),
            ("file:///path", "", 7),
        ] {
            let server = Server::new("option", address, 7);
            assert_eq!((&*server.host, server.port), (host, port), "{address}");
        }
    }
}
