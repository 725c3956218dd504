//! Parses queue URLs, ARNs and names, and finds the region of an SQS host name.

use url::Url;

use crate::region::{EndpointVariant, regional_endpoint};

/// The domains of SQS in all partitions, including the dual-stack ones.
const SUFFIXES: [&str; 10] = [
    "amazonaws.com.cn",
    "api.amazonwebservices.com.cn",
    "amazonaws.com",
    "amazonaws.eu",
    "api.amazonwebservices.eu",
    "api.aws",
    "c2s.ic.gov",
    "sc2s.sgov.gov",
    "cloud.adc-e.uk",
    "csp.hci.ic.gov",
];

const EXAMPLE: &str =
    "expected a URL such as https://sqs.us-east-1.amazonaws.com/123456789012/hooks";

/// A validated queue URL.
#[derive(Clone, Debug)]
pub(crate) struct QueueUrl {
    text: String,
    url: Url,
    name: String,
    is_from_arn: bool,
}

impl QueueUrl {
    /// Parses a queue URL or ARN. Trailing slashes are ignored.
    ///
    /// # Errors
    ///
    /// Describes the problem without quoting the input, which may be a misplaced secret.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim().trim_end_matches('/');
        if text.starts_with("arn:") {
            return Self::parse_arn(text);
        }

        let url = parse_http_url(text, EXAMPLE)?;
        let name = match url.path().rsplit('/').next() {
            Some(name) if !name.is_empty() => name.to_owned(),
            _ => return Err(format!("the URL has no queue name: {EXAMPLE}")),
        };
        if !is_queue_name(&name) {
            return Err(
                "invalid queue name in the URL: expected 1 to 80 letters, digits, `-` and `_`, \
                 ending in `.fifo` for a FIFO queue"
                    .to_owned(),
            );
        }

        Ok(Self {
            text: text.to_owned(),
            url,
            name,
            is_from_arn: false,
        })
    }

    fn parse_arn(arn: &str) -> Result<Self, String> {
        const EXPECTED: &str = "expected an ARN such as arn:aws:sqs:us-east-1:123456789012:hooks";
        let parts: Vec<&str> = arn.split(':').collect();
        let ["arn", _, "sqs", region, account, name] = parts[..] else {
            return Err(EXPECTED.to_owned());
        };
        if !is_region(region) || !is_account(account) || !is_queue_name(name) {
            return Err(EXPECTED.to_owned());
        }
        let endpoint = regional_endpoint(region, EndpointVariant::default())
            .ok_or("the endpoint of the ARN's region is unknown: use the queue's URL")?;
        Ok(Self {
            is_from_arn: true,
            ..Self::parse(&format!("{endpoint}{account}/{name}"))?
        })
    }

    /// Whether the URL was derived from an ARN, so that the user did not choose its host.
    pub(crate) fn is_from_arn(&self) -> bool {
        self.is_from_arn
    }

    /// The URL as it was written, without trailing slashes.
    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The account, which the URLs of some emulators lack.
    pub(crate) fn account(&self) -> Option<&str> {
        let segment = self.url.path().rsplit('/').nth(1)?;
        is_account(segment).then_some(segment)
    }

    /// Whether it is a FIFO queue. SQS reserves the suffix for those.
    pub(crate) fn is_fifo(&self) -> bool {
        self.name.ends_with(".fifo")
    }

    pub(crate) fn url(&self) -> &Url {
        &self.url
    }
}

/// A queue's URL or name.
#[derive(Clone, Debug)]
pub(crate) enum QueueRef {
    Url(QueueUrl),
    /// Resolved with `GetQueueUrl`.
    Name(String),
}

impl QueueRef {
    /// Parses a URL, an ARN or a name.
    ///
    /// # Errors
    ///
    /// Describes the problem without quoting the input, which may be a misplaced secret.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.contains("://") || text.starts_with("arn:") {
            return QueueUrl::parse(text).map(Self::Url);
        }
        match is_queue_name(text) {
            true => Ok(Self::Name(text.to_owned())),
            false => Err(
                "expected a URL such as https://sqs.us-east-1.amazonaws.com/123456789012/hooks, \
                 an ARN, or a name of 1 to 80 letters, digits, `-` and `_`, ending in `.fifo` for \
                 a FIFO queue"
                    .to_owned(),
            ),
        }
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Url(url) => url.name(),
            Self::Name(name) => name,
        }
    }

    pub(crate) fn url(&self) -> Option<&QueueUrl> {
        match self {
            Self::Url(url) => Some(url),
            Self::Name(_) => None,
        }
    }
}

/// Scheme, host and port of a URL.
pub(crate) fn origin(url: &Url) -> Url {
    let mut origin = url.clone();
    origin.set_path("/");
    origin
}

/// Parses an endpoint: scheme, host and port.
///
/// # Errors
///
/// Describes the problem without quoting the input, which may be a misplaced secret.
pub(crate) fn parse_endpoint(text: &str) -> Result<Url, String> {
    const EXAMPLE: &str = "expected scheme, host and port only, such as http://127.0.0.1:4566";
    let url = parse_http_url(text.trim(), EXAMPLE)?;
    match url.path().trim_matches('/').is_empty() {
        true => Ok(origin(&url)),
        false => Err(format!("the URL must not have a path: {EXAMPLE}")),
    }
}

/// Parses a URL that must not contain credentials or a query.
pub(crate) fn parse_http_url(text: &str, example: &str) -> Result<Url, String> {
    let url = Url::parse(text).map_err(|_| example.to_owned())?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(format!("the scheme must be http or https: {example}"));
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err("the URL must not contain credentials (`user:password@`)".to_owned());
    }
    if url.query().is_some() || url.fragment().is_some() {
        return Err(format!(
            "the URL must not have a query or a fragment: {example}"
        ));
    }
    Ok(url)
}

pub(crate) fn is_region(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=64).contains(&text.len()) && text.bytes().all(is_allowed)
}

fn is_account(text: &str) -> bool {
    text.len() == 12 && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_queue_name(name: &str) -> bool {
    let stem = name.strip_suffix(".fifo").unwrap_or(name);
    (1..=80).contains(&name.len())
        && !stem.is_empty()
        && stem
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
}

/// The region of an SQS host name, or `None` for any other host.
pub(crate) fn aws_region(url: &Url) -> Option<&str> {
    let host = url.host_str()?.trim_end_matches('.');
    SUFFIXES.iter().find_map(|suffix| {
        let labels = host.strip_suffix(suffix)?.strip_suffix('.')?;
        region_of_labels(labels, *suffix == "amazonaws.com")
    })
}

fn region_of_labels(labels: &str, is_default_partition: bool) -> Option<&str> {
    if labels == "queue" && is_default_partition {
        return Some("us-east-1");
    }

    let region = if let Some(region) = labels
        .strip_prefix("sqs.")
        .or_else(|| labels.strip_prefix("sqs-fips."))
    {
        region
    } else if let Some(region) = labels.strip_suffix(".queue") {
        region
    } else {
        let (endpoint, region) = labels.strip_suffix(".vpce")?.split_once(".sqs.")?;
        if !endpoint.starts_with("vpce-") {
            return None;
        }
        region
    };
    (!region.is_empty() && !region.contains('.')).then_some(region)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_region_of_every_form_of_host_is_known() {
        for (host, region) in [
            ("sqs.eu-west-1.amazonaws.com", Some("eu-west-1")),
            ("SQS.EU-WEST-1.AMAZONAWS.COM", Some("eu-west-1")),
            ("sqs.eu-west-1.amazonaws.com.", Some("eu-west-1")),
            ("sqs.eu-west-1.amazonaws.com:443", Some("eu-west-1")),
            ("sqs-fips.us-east-2.amazonaws.com", Some("us-east-2")),
            ("sqs.us-gov-west-1.amazonaws.com", Some("us-gov-west-1")),
            ("sqs.eu-west-1.api.aws", Some("eu-west-1")),
            ("sqs-fips.us-east-1.api.aws", Some("us-east-1")),
            ("sqs.cn-north-1.amazonaws.com.cn", Some("cn-north-1")),
            (
                "sqs.cn-northwest-1.api.amazonwebservices.com.cn",
                Some("cn-northwest-1"),
            ),
            ("sqs.eusc-de-east-1.amazonaws.eu", Some("eusc-de-east-1")),
            (
                "sqs.eusc-de-east-1.api.amazonwebservices.eu",
                Some("eusc-de-east-1"),
            ),
            ("sqs.us-iso-east-1.c2s.ic.gov", Some("us-iso-east-1")),
            ("sqs.us-isob-east-1.sc2s.sgov.gov", Some("us-isob-east-1")),
            ("sqs.eu-isoe-west-1.cloud.adc-e.uk", Some("eu-isoe-west-1")),
            (
                "sqs.us-isof-south-1.csp.hci.ic.gov",
                Some("us-isof-south-1"),
            ),
            ("eu-west-1.queue.amazonaws.com", Some("eu-west-1")),
            ("queue.amazonaws.com", Some("us-east-1")),
            (
                "vpce-0a1b2c-d3e4f5.sqs.us-east-1.vpce.amazonaws.com",
                Some("us-east-1"),
            ),
            (
                "vpce-0a1b2c-d3e4f5.sqs.cn-north-1.vpce.amazonaws.com.cn",
                Some("cn-north-1"),
            ),
            ("127.0.0.1:4566", None),
            ("[::1]:4566", None),
            ("localhost", None),
            ("sqs.us-east-1.localhost.localstack.cloud", None),
            ("sns.us-east-1.amazonaws.com", None),
            ("sqs.a.b.amazonaws.com", None),
            ("sqs.us-east-1.amazonaws.com.example.org", None),
            ("sqs.us-east-1.notamazonaws.com", None),
            ("other.sqs.us-east-1.vpce.amazonaws.com", None),
        ] {
            let url = Url::parse(&format!("https://{host}/123456789012/hooks")).unwrap();
            assert_eq!(aws_region(&url), region, "{host}");
        }
    }

    #[test]
    fn slashes_at_the_end_do_not_count_and_the_ending_tells_fifo() {
        for text in [
            "https://sqs.us-east-1.amazonaws.com/123456789012/hooks.fifo",
            "https://sqs.us-east-1.amazonaws.com/123456789012/hooks.fifo/",
            " https://sqs.us-east-1.amazonaws.com/123456789012/hooks.fifo// ",
        ] {
            let queue = QueueUrl::parse(text).unwrap();
            assert!(queue.is_fifo());
            assert_eq!(queue.name(), "hooks.fifo");
            assert_eq!(
                queue.as_str(),
                "https://sqs.us-east-1.amazonaws.com/123456789012/hooks.fifo"
            );
        }
        let standard = QueueUrl::parse("http://localhost:9324/queue/hooks_fifo").unwrap();
        assert!(!standard.is_fifo());
        assert_eq!(origin(standard.url()).as_str(), "http://localhost:9324/");
    }

    #[test]
    fn a_url_that_cannot_be_a_queue_is_refused_without_being_echoed() {
        for text in [
            "hooks",
            "canary",
            "ftp://canary.example/1/hooks",
            "https://canary:canary@sqs.us-east-1.amazonaws.com/1/hooks",
            "https://canary@sqs.us-east-1.amazonaws.com/1/hooks",
            "https://sqs.us-east-1.amazonaws.com",
            "https://sqs.us-east-1.amazonaws.com/",
            "https://sqs.us-east-1.amazonaws.com/1/hooks?canary=1",
            "https://sqs.us-east-1.amazonaws.com/1/hooks#canary",
            "https://sqs.us-east-1.amazonaws.com/1/canary.standard",
            "https://sqs.us-east-1.amazonaws.com/1/.fifo",
            "https://",
        ] {
            let problem = QueueUrl::parse(text).unwrap_err();
            assert!(!problem.contains("canary"), "{text}: {problem}");
        }
        let long = format!("https://sqs.us-east-1.amazonaws.com/1/{}", "q".repeat(81));
        assert!(QueueUrl::parse(&long).is_err());
        assert!(QueueUrl::parse(&long[..long.len() - 1]).is_ok());
    }

    #[test]
    fn a_region_s_own_endpoint_belongs_to_it() {
        for region in [
            "us-east-1",
            "eu-west-3",
            "cn-north-1",
            "us-gov-west-1",
            "eusc-de-east-1",
        ] {
            let endpoint = regional_endpoint(region, EndpointVariant::default()).unwrap();
            assert_eq!(aws_region(&endpoint), Some(region));
        }
        for unknown in ["us-iso-east-1", "moon-1"] {
            assert_eq!(
                regional_endpoint(unknown, EndpointVariant::default()),
                None,
                "{unknown}"
            );
        }
    }

    #[test]
    fn an_endpoint_is_an_origin() {
        assert_eq!(
            parse_endpoint("http://127.0.0.1:4566/").unwrap().as_str(),
            "http://127.0.0.1:4566/"
        );
        assert!(parse_endpoint("http://127.0.0.1:4566/000000000000/q").is_err());
        assert!(parse_endpoint("http://u:p@127.0.0.1:4566").is_err());
        assert!(parse_endpoint("127.0.0.1:4566").is_err());
    }
}
