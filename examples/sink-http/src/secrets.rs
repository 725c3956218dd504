//! The parts of a sink's options that must not be shown.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use url::Url;

use crate::options::HttpOptions;

const PUBLIC_HEADERS: [&str; 3] = ["accept", "content-type", "user-agent"];

/// The URL as it may be shown: its query can be a token, and so can a part of its path.
pub(crate) fn redacted(url: &Url) -> String {
    let path = url.path().split('/');
    let path = path.map(|part| if is_token(part) { "..." } else { part });
    url.origin().ascii_serialization() + &path.collect::<Vec<_>>().join("/")
}

fn is_token(segment: &str) -> bool {
    segment.len() >= 16 && segment.bytes().any(|byte| byte.is_ascii_digit())
}

/// The credentials that an endpoint knows, and so may repeat in a response.
pub(crate) fn known_to_endpoint(options: &HttpOptions, url: &Url) -> Vec<String> {
    let mut secrets = options.secrets().to_vec();
    secrets.extend(
        url.path()
            .split('/')
            .filter(|part| is_token(part))
            .map(str::to_owned),
    );
    secrets.extend(url.query().map(str::to_owned));
    secrets.extend(url.query_pairs().map(|(_, value)| value.into_owned()));
    for (name, value) in &options.headers {
        if PUBLIC_HEADERS
            .iter()
            .any(|public| name.eq_ignore_ascii_case(public))
        {
            continue;
        }
        secrets.push(value.clone());
        if let Some((scheme, credentials)) = value.split_once(' ') {
            secrets.push(credentials.to_owned());
            if scheme.eq_ignore_ascii_case("basic")
                && let Ok(pair) = STANDARD.decode(credentials)
            {
                secrets.extend(
                    String::from_utf8_lossy(&pair)
                        .splitn(2, ':')
                        .map(str::to_owned),
                );
            }
        }
    }
    secrets
}
