//! Queue URLs and ARNs of the test server.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use http::uri::Authority;

use super::answer::{ErrorCode, ServiceError, queue_does_not_exist};
use super::mode::Mode;

/// The domains of regional endpoints, from which clients derive the URL of an ARN.
const AWS_DOMAINS: [&str; 3] = ["amazonaws.com", "amazonaws.com.cn", "amazonaws.eu"];

/// The host and region by which a client addresses the server. A direct call has neither.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Caller<'a> {
    /// The request's `Host` header.
    pub(crate) host: Option<&'a str>,
    /// The region in the request's signature.
    pub(crate) region: Option<&'a str>,
}

/// The server's identity, from which it builds and resolves queue URLs and ARNs.
#[derive(Clone, Debug)]
pub(crate) struct Site {
    pub(crate) address: SocketAddr,
    pub(crate) account: String,
    pub(crate) region: String,
    pub(crate) mode: Mode,
}

impl Site {
    pub(crate) fn endpoint(&self) -> String {
        let mut address = self.address;
        if address.ip().is_unspecified() {
            // A client cannot connect to the unspecified address, but the listener also covers
            // loopback.
            address.set_ip(match address {
                SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
            });
        }
        format!("http://{address}")
    }

    /// Returns the region in which the server serves this caller.
    pub(crate) fn region_for<'a>(&'a self, caller: Caller<'a>) -> &'a str {
        match (self.mode, caller.region) {
            (Mode::Development, Some(region)) => region,
            _ => &self.region,
        }
    }

    pub(crate) fn queue_url(&self, name: &str, caller: Caller<'_>) -> String {
        let endpoint = match (self.mode, caller.host) {
            (Mode::Development, Some(host)) if host.parse::<Authority>().is_ok() => {
                format!("http://{host}")
            }
            _ => self.endpoint(),
        };
        format!("{endpoint}/{}/{name}", self.account)
    }

    pub(crate) fn queue_arn(&self, name: &str, caller: Caller<'_>) -> String {
        let region = self.region_for(caller);
        let partition = match self.mode {
            Mode::Strict => "aws",
            Mode::Development => partition_of(region),
        };
        format!("arn:{partition}:sqs:{region}:{}:{name}", self.account)
    }

    /// Returns the queue name in an ARN, or `None` if the ARN does not belong to this server.
    pub(crate) fn name_in_arn<'a>(&self, arn: &'a str) -> Option<&'a str> {
        match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
            ["arn", partition, "sqs", region, account, name] if account == self.account => {
                let is_served = match self.mode {
                    Mode::Strict => partition == "aws" && region == self.region,
                    Mode::Development => true,
                };
                is_served.then_some(name)
            }
            _ => None,
        }
    }

    /// Returns the queue name in a URL, which may also be a bare name. `host` is the request's
    /// `Host` header.
    pub(crate) fn name_in_url<'a>(
        &self,
        url: &'a str,
        host: Option<&str>,
    ) -> Result<&'a str, ServiceError> {
        if url.is_empty() {
            return Err(queue_does_not_exist());
        }
        if !url.contains('/') {
            return Ok(url);
        }

        let is_served = |scheme, authority| match scheme {
            // Clients pass URLs to each other, and may know the server under different names.
            "http:" | "https:" if self.mode == Mode::Development => true,
            "http:" => self.is_own_authority(authority, host),
            "https:" => self.is_regional_endpoint(authority),
            _ => false,
        };
        match url.split('/').collect::<Vec<_>>()[..] {
            // A URL without a path names no queue, whatever its host.
            ["http:" | "https:", "", _] => Err(queue_does_not_exist()),
            [scheme, "", authority, account, name]
                if !name.is_empty() && is_served(scheme, authority) =>
            {
                if self.is_owner(account) {
                    Ok(name)
                } else {
                    Err(queue_does_not_exist())
                }
            }
            _ => Err(ServiceError::new(
                ErrorCode::InvalidAddress,
                "the queue URL is not one of this endpoint",
            )),
        }
    }

    /// Returns whether this path segment can precede a queue's name. ElasticMQ uses `queue`.
    pub(crate) fn is_owner(&self, segment: &str) -> bool {
        segment == self.account || self.mode == Mode::Development && segment == "queue"
    }

    /// Returns whether `host` is a name of Amazon's endpoint in the server's region.
    fn is_regional_endpoint(&self, host: &str) -> bool {
        match host.splitn(3, '.').collect::<Vec<_>>()[..] {
            ["queue", "amazonaws", "com"] => self.region == "us-east-1",
            ["sqs", region, domain] | [region, "queue", domain] => {
                region == self.region && AWS_DOMAINS.contains(&domain)
            }
            _ => false,
        }
    }

    fn is_own_authority(&self, authority: &str, host: Option<&str>) -> bool {
        let ip = self.address.ip();
        let port = self.address.port();
        let loopback = ["127.0.0.1", "localhost", "[::1]"];
        let mut loopback = loopback.iter().map(|name| format!("{name}:{port}"));
        authority == self.address.to_string()
            || ip.is_unspecified() && host == Some(authority)
            || (ip.is_unspecified() || ip.is_loopback()) && loopback.any(|name| name == authority)
    }
}

fn partition_of(region: &str) -> &'static str {
    match region {
        _ if region.starts_with("cn-") => "aws-cn",
        _ if region.starts_with("eusc-") => "aws-eusc",
        _ if region.starts_with("us-gov-") => "aws-us-gov",
        _ => "aws",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_is_identified_by_its_bare_name_or_a_url_with_any_name_of_the_server() {
        let site = |address: &str| Site {
            address: address.parse().unwrap(),
            account: "000000000000".into(),
            region: "us-east-1".into(),
            mode: Mode::Strict,
        };
        let (no_queue, elsewhere) = (
            Err(ErrorCode::QueueDoesNotExist),
            Err(ErrorCode::InvalidAddress),
        );
        let local = site("127.0.0.1:9324");
        for (url, expected) in [
            ("http://127.0.0.1:9324/000000000000/q", Ok("q")),
            ("http://localhost:9324/000000000000/q", Ok("q")),
            ("http://[::1]:9324/000000000000/q", Ok("q")),
            ("q", Ok("q")),
            ("", no_queue),
            ("http://127.0.0.1:9324/111111111111/q", no_queue),
            (
                "https://sqs.eu-west-1.amazonaws.com/000000000000/q",
                elsewhere,
            ),
            ("http://127.0.0.1:9325/000000000000/q", elsewhere),
            ("http://127.0.0.1/000000000000/q", elsewhere),
            ("https://127.0.0.1:9324/000000000000/q", elsewhere),
            ("http://127.0.0.1:9324/q", elsewhere),
            ("http://127.0.0.1:9324/000000000000/q/", elsewhere),
            ("http://127.0.0.1:9324", no_queue),
            ("https://other.test", no_queue),
            (
                "https://sqs.us-east-1.amazonaws.com/000000000000/q",
                Ok("q"),
            ),
            (
                "https://us-east-1.queue.amazonaws.com/000000000000/q",
                Ok("q"),
            ),
            ("https://queue.amazonaws.com/000000000000/q", Ok("q")),
            ("https://queue.amazonaws.com/111111111111/q", no_queue),
            ("https://sqs.us-east-1.other.test/000000000000/q", elsewhere),
            ("/000000000000/q", elsewhere),
        ] {
            let name = local.name_in_url(url, Some("sqs.test:9324"));
            assert_eq!(name.map_err(|error| error.code()), expected, "{url}");
        }
        let everywhere = site("0.0.0.0:9324");
        assert_eq!(everywhere.endpoint(), "http://127.0.0.1:9324");
        let url = "http://sqs.test:9324/000000000000/q";
        assert_eq!(everywhere.name_in_url(url, Some("sqs.test:9324")), Ok("q"));
        assert!(everywhere.name_in_url(url, Some("other:9324")).is_err());
    }
}
