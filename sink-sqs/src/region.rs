//! AWS partitions, and the SQS endpoints of their regions.

use url::Url;

/// A group of regions that share accounts and credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Partition<'a> {
    Commercial,
    GovCloud,
    China,
    EuropeanSovereign,
    Isolated(&'a str),
}

impl<'a> Partition<'a> {
    fn of(region: &'a str) -> Option<Self> {
        let mut parts = region.split('-');
        Some(match (parts.next()?, parts.next()?) {
            (_, name) if name.starts_with("iso") => Self::Isolated(name),
            ("us", "gov") => Self::GovCloud,
            ("cn", _) => Self::China,
            ("eusc", _) => Self::EuropeanSovereign,
            ("us" | "eu" | "ap" | "sa" | "ca" | "me" | "af" | "il" | "mx", _) => Self::Commercial,
            _ => return None,
        })
    }
}

/// Whether `host` is an AWS region whose STS issues credentials that are valid in `queue`.
#[cfg(feature = "default-chain")]
pub(crate) fn can_issue_credentials(host: &str, queue: &str) -> bool {
    // `AWS_REGION` may be set for an S3-compatible store, to `auto` or `us-west-004`.
    let is_aws = matches!(host.as_bytes(), [.., b'-', b'1'..=b'9']);
    is_aws && Partition::of(host).is_some_and(|host| Some(host) == Partition::of(queue))
}

/// Whether an account must enable the region before it can use it. AWS has made every commercial
/// region since March 2019 opt-in, so the list of the others is final.
#[cfg(feature = "default-chain")]
pub(crate) fn is_opt_in(region: &str) -> bool {
    const ENABLED_BY_DEFAULT: [&str; 17] = [
        "ap-northeast-1",
        "ap-northeast-2",
        "ap-northeast-3",
        "ap-south-1",
        "ap-southeast-1",
        "ap-southeast-2",
        "ca-central-1",
        "eu-central-1",
        "eu-north-1",
        "eu-west-1",
        "eu-west-2",
        "eu-west-3",
        "sa-east-1",
        "us-east-1",
        "us-east-2",
        "us-west-1",
        "us-west-2",
    ];
    Partition::of(region) == Some(Partition::Commercial) && !ENABLED_BY_DEFAULT.contains(&region)
}

pub(crate) fn has_fips_endpoints(region: &str) -> bool {
    region.starts_with("us-") || region.starts_with("ca-")
}

/// Selects one of a region's endpoints.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EndpointVariant {
    pub(crate) is_fips: bool,
    pub(crate) is_dual_stack: bool,
}

/// The SQS endpoint of a region, or `None` if its domain is unknown.
pub(crate) fn regional_endpoint(region: &str, variant: EndpointVariant) -> Option<Url> {
    let partition = Partition::of(region)?;
    let domain = match (partition, variant.is_dual_stack) {
        (Partition::Commercial | Partition::GovCloud, false) => "amazonaws.com",
        (Partition::Commercial | Partition::GovCloud, true) => "api.aws",
        (Partition::China, false) => "amazonaws.com.cn",
        (Partition::China, true) => "api.amazonwebservices.com.cn",
        (Partition::EuropeanSovereign, false) => "amazonaws.eu",
        (Partition::EuropeanSovereign, true) => "api.amazonwebservices.eu",
        (Partition::Isolated(_), _) => return None,
    };

    let is_always_fips = partition == Partition::GovCloud && !variant.is_dual_stack;
    let has_fips = has_fips_endpoints(region);
    if variant.is_fips && !has_fips {
        tracing::warn!(
            region,
            "AWS_USE_FIPS_ENDPOINT or use_fips_endpoint is ignored: SQS has no FIPS endpoint in \
             this region"
        );
    }
    let service = match variant.is_fips && has_fips && !is_always_fips {
        true => "sqs-fips",
        false => "sqs",
    };
    Url::parse(&format!("https://{service}.{region}.{domain}/")).ok()
}
