//! Finds and redacts the secrets in a sink's options.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dispatch_api::plugin::shown;
use url::Url;

use crate::options::HttpOptions;

const PUBLIC_HEADERS: [&str; 3] = ["accept", "content-type", "user-agent"];

/// A shorter path segment is more likely a word than a token.
const MIN_TOKEN_BYTES: usize = 16;

/// Returns only the URL's origin, because any part of its path or query can be a token.
pub(crate) fn redacted(url: &Url) -> String {
    url.origin().ascii_serialization()
}

/// Returns the target of a redirect from `url` in a form that is safe to log. The query is omitted.
/// A path segment is masked if it also occurs in the path or query of `url`, or is long enough to
/// be a token.
pub(crate) fn redacted_location(location: &str, url: &Url) -> Option<String> {
    let target = url.join(location).ok()?;
    let is_secret = |segment: &str| {
        let is_repeated = url.as_str()[redacted(url).len()..].contains(segment);
        !segment.is_empty() && (segment.len() >= MIN_TOKEN_BYTES || is_repeated)
    };
    let segments = target.path().split('/');
    let path: Vec<_> = segments
        .map(|it| if is_secret(it) { "..." } else { it })
        .collect();
    let origin = match target.origin() == url.origin() {
        true => String::new(),
        false => redacted(&target),
    };
    Some(shown(&(origin + &path.join("/")), 200))
}

/// Returns the credentials that an endpoint knows, and so may echo in a response.
pub(crate) fn known_to_endpoint(options: &HttpOptions, url: &Url) -> Vec<String> {
    let mut secrets = options.secrets().to_vec();
    secrets.extend((url.path() != "/").then(|| url.path().to_owned()));
    let segments = url.path().split('/');
    secrets.extend(
        segments
            .filter(|it| it.len() >= MIN_TOKEN_BYTES)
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
