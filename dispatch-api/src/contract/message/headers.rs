//! Selects the headers of a hook that are forwarded with its message.

use std::borrow::Cow;
use std::collections::HashMap;

use super::private_headers::{is_proxy_credential, matches};
use super::signatures::SignatureHeaders;
use crate::contract::envelope::{Envelope, HeaderField};

/// The headers that are never forwarded, whatever a host configures: credentials, including the
/// secrets that providers send in plain text, and headers that belong to one connection or describe
/// the original body.
const NEVER: [&str; 19] = [
    "authorization",
    "connection",
    "content-length",
    "content-type",
    "cookie",
    "expect",
    "host",
    "keep-alive",
    "proxy-authorization",
    "set-cookie",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "x-api-key",
    "x-auth-token",
    "x-gitlab-token",
    "x-hook-secret",
    "x-telegram-bot-api-secret-token",
];

/// With up to this many headers, repeated names are found by a linear search.
const MAX_LINEAR_SEARCH: usize = 16;

/// Headers with this prefix are never forwarded either.
const NEVER_PREFIX: &str = "x-ankusa-";

/// The header that counts how many HTTP sinks a hook has passed, by which a host detects a loop.
/// It is stored with the hook, but not forwarded: an HTTP sink sends the next number.
pub const HOPS_HEADER: &str = "x-ankusa-hops";

/// This header is always forwarded, because the body cannot be read without it (RFC 9110, section
/// 8.4).
const CONTENT_ENCODING: &str = "content-encoding";

/// Selects the headers that are forwarded with a message. `content-encoding` is always forwarded,
/// because it belongs to the body.
///
/// These headers are never forwarded:
///
/// - Credentials: `authorization`, `proxy-authorization`, `cookie`, `set-cookie`, `x-api-key`,
///   `x-auth-token`, `x-gitlab-token`, `x-hook-secret` and `x-telegram-bot-api-secret-token`.
/// - Connection headers: `host`, `connection`, `keep-alive`, `transfer-encoding`, `te`, `trailer`,
///   `upgrade` and `expect`.
/// - `content-length`, and `content-type`, which has its own field in the message.
/// - Names that begin with `x-ankusa-`.
/// - Names that are not valid tokens (RFC 9110, section 5.1), which could disguise one of the
///   above.
///
/// The known credentials of proxies and load balancers, such as `cf-access-*`, `x-amzn-oidc-*` and
/// `x-origin-verify`, are forwarded only if they are listed. A pattern that also matches other
/// headers, such as `x-*`, does not select them. A dispatcher accepts
/// [further names](crate::dispatch::DispatchSettings::private_headers).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum HeaderForwarding {
    /// All headers, except proxy credentials and those that are never forwarded.
    #[default]
    Default,
    /// The listed names, compared case-insensitively, except those that are never forwarded. An
    /// empty list selects nothing. A trailing `*` matches any suffix, as in `X-GitHub-*`.
    Only(Vec<String>),
}

impl HeaderForwarding {
    /// Selects no header.
    #[must_use]
    pub const fn none() -> Self {
        Self::Only(Vec::new())
    }

    /// Returns the headers to forward. Names are in lower case, and the values of a repeated name
    /// are joined by `, ` in order of arrival.
    #[must_use]
    pub fn apply<'a>(&self, headers: &'a [HeaderField]) -> Vec<(Cow<'a, str>, Cow<'a, str>)> {
        let mut forwarded: Vec<(Cow<'a, str>, Cow<'a, str>)> = Vec::new();
        let is_encoding =
            |header: &HeaderField| header.name().eq_ignore_ascii_case(CONTENT_ENCODING);
        if *self == Self::none() && !headers.iter().any(is_encoding) {
            return forwarded;
        }

        forwarded.reserve(headers.len());
        // A hostile sender can send very many headers, for which a linear search would take
        // quadratic time.
        let mut indexes: Option<HashMap<Cow<'a, str>, usize>> =
            (headers.len() > MAX_LINEAR_SEARCH).then(|| HashMap::with_capacity(headers.len()));
        for header in headers {
            let Some(name) = lower_case(header.name()) else {
                continue;
            };
            if !self.allows(&name) {
                continue;
            }

            let index = match &indexes {
                Some(indexes) => indexes.get(&name).copied(),
                None => forwarded.iter().position(|(earlier, _)| *earlier == name),
            };
            match index {
                Some(index) => {
                    let joined = forwarded[index].1.to_mut();
                    joined.push_str(", ");
                    joined.push_str(header.value());
                }
                None => {
                    if let Some(indexes) = &mut indexes {
                        indexes.insert(name.clone(), forwarded.len());
                    }
                    forwarded.push((name, Cow::Borrowed(header.value())));
                }
            }
        }

        forwarded
    }

    /// Returns whether the header with this valid, lower-case name is forwarded.
    #[must_use]
    pub fn allows(&self, lower_case_name: &str) -> bool {
        if !is_ever_forwarded(lower_case_name) {
            return false;
        }
        if is_proxy_credential(lower_case_name) {
            return self.lists_private(lower_case_name, is_proxy_credential);
        }
        match self {
            Self::Default => true,
            Self::Only(_) if lower_case_name == CONTENT_ENCODING => true,
            Self::Only(names) => names
                .iter()
                .any(|pattern| matches(pattern, lower_case_name)),
        }
    }

    /// The listed entries that select nothing: invalid names, headers that are never forwarded,
    /// and patterns with a `*` before their end. A host should warn about them.
    #[must_use]
    pub fn unmatchable(&self) -> Vec<&str> {
        let Self::Only(patterns) = self else {
            return Vec::new();
        };
        let can_match = |pattern: &str| {
            let prefix = pattern.strip_suffix('*').unwrap_or(pattern);
            !prefix.contains('*')
                && lower_case(pattern).is_some_and(|name| is_ever_forwarded(&name))
        };
        patterns
            .iter()
            .map(String::as_str)
            .filter(|pattern| !can_match(pattern))
            .collect()
    }

    /// Returns whether an entry selects this private header deliberately. A pattern counts only if
    /// it is private itself: `cf-access-*` is, but `cf-*` is not.
    fn lists_private(&self, name: &str, is_private: impl Fn(&str) -> bool) -> bool {
        let Self::Only(entries) = self else {
            return false;
        };
        entries
            .iter()
            .any(|entry| matches(entry, name) && is_private(&entry.to_ascii_lowercase()))
    }

    /// Whether a header matches one of the host's `patterns`, and is not listed.
    fn omits_private(&self, name: &str, patterns: &[String]) -> bool {
        let is_private = |name: &str| patterns.iter().any(|pattern| matches(pattern, name));
        // Sinks need these to describe the body, to detect loops and to omit other headers.
        let needed = [CONTENT_ENCODING, HOPS_HEADER, "connection"];
        is_private(name)
            && !self.lists_private(name, is_private)
            && !needed.iter().any(|it| name.eq_ignore_ascii_case(it))
    }

    /// Removes the headers that match one of the host's `patterns`, and the signatures that the
    /// hook's tenant must not receive, unless they are listed.
    pub(crate) fn without_private<'a>(
        &self,
        hook: &'a Envelope,
        patterns: &[String],
        signatures: Option<&SignatureHeaders>,
    ) -> Cow<'a, Envelope> {
        let is_kept = |header: &HeaderField| {
            let name = header.name();
            !self.omits_private(name, patterns)
                && !is_withheld_signature(name, self, signatures, hook.tenant_id())
        };
        if patterns.is_empty() && signatures.is_none() || hook.headers().iter().all(is_kept) {
            return Cow::Borrowed(hook);
        }
        let kept = hook.headers().iter().filter(|header| is_kept(header));
        Cow::Owned(hook.clone().with_headers(kept.cloned()))
    }
}

/// Whether a header is [private](super::private_headers::is_private_header), and `forwarding` does not list it.
#[must_use]
pub fn is_unlisted_private_header(
    name: &str,
    forwarding: &HeaderForwarding,
    patterns: &[String],
) -> bool {
    is_proxy_credential(name) && !forwarding.lists_private(name, is_proxy_credential)
        || forwarding.omits_private(name, patterns)
}

/// Whether a header is a signature that the tenant's sinks must not receive. They receive one that
/// `forwarding` lists by its full name.
#[must_use]
pub fn is_withheld_signature(
    name: &str,
    forwarding: &HeaderForwarding,
    signatures: Option<&SignatureHeaders>,
    tenant: Option<&str>,
) -> bool {
    signatures.is_some_and(|it| it.withholds(tenant, name))
        && !forwarding.lists_private(name, |entry| entry.eq_ignore_ascii_case(name))
}

/// Whether any configuration can forward the header with this lower-case name.
#[must_use]
pub fn is_ever_forwarded(lower_case_name: &str) -> bool {
    !NEVER.contains(&lower_case_name) && !lower_case_name.starts_with(NEVER_PREFIX)
}

/// Whether a host must store this header with its hook, because it can be forwarded or an HTTP sink
/// needs it. An HTTP sink needs [`HOPS_HEADER`], and a `connection` header that marks a forwardable
/// header as hop-by-hop.
#[must_use]
pub fn is_needed_for_delivery(lower_case_name: &str, value: &[u8]) -> bool {
    if lower_case_name != "connection" {
        return is_ever_forwarded(lower_case_name) || lower_case_name == HOPS_HEADER;
    }
    String::from_utf8_lossy(value)
        .split(',')
        .filter_map(|option| lower_case(option.trim()))
        .any(|option| option != "close" && is_ever_forwarded(&option))
}

/// Whether `name` is a valid header name: a token of RFC 9110, section 5.1.
#[must_use]
pub fn is_header_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| LOWERED[usize::from(byte)] != 0)
}

/// Maps each byte that is valid in a header name to its lower-case form, and any other byte to 0.
static LOWERED: [u8; 256] = {
    let mut lowered = [0; 256];
    let mut byte = 0_u8;
    while byte < 128 {
        if byte.is_ascii_alphanumeric() {
            lowered[byte as usize] = byte.to_ascii_lowercase();
        }
        byte += 1;
    }
    let marks = b"!#$%&'*+-.^_`|~";
    let mut index = 0;
    while index < marks.len() {
        lowered[marks[index] as usize] = marks[index];
        index += 1;
    }
    lowered
};

/// Returns a header name in lower case, or `None` if it is not a valid name.
fn lower_case(name: &str) -> Option<Cow<'_, str>> {
    let (mut is_name, mut is_lower) = (!name.is_empty(), true);
    for byte in name.bytes() {
        let lowered = LOWERED[usize::from(byte)];
        is_name &= lowered != 0;
        is_lower &= lowered == byte;
    }
    is_name.then(|| match is_lower {
        true => Cow::Borrowed(name),
        false => Cow::Owned(name.to_ascii_lowercase()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each forwarded header as `name: value`.
    fn forward(forwarding: &HeaderForwarding, fields: &[(&str, &str)]) -> Vec<String> {
        let headers = fields.iter();
        let headers: Vec<_> = headers
            .map(|(name, value)| HeaderField::new(*name, *value))
            .collect();
        let forwarded = forwarding.apply(&headers).into_iter();
        forwarded
            .map(|(name, value)| format!("{name}: {value}"))
            .collect()
    }

    #[test]
    fn names_are_lowercased_repeats_are_joined_and_a_list_selects_headers() {
        let fields = [("X-Multi", "b"), ("Accept", "*/*"), ("x-multi", "a")];
        let only = HeaderForwarding::Only(vec!["X-MULTI".to_owned()]);
        for (forwarding, expected) in [
            (
                HeaderForwarding::Default,
                &["x-multi: b, a", "accept: */*"][..],
            ),
            (only, &["x-multi: b, a"]),
            (HeaderForwarding::none(), &[]),
        ] {
            assert_eq!(forward(&forwarding, &fields), expected);
        }
    }

    #[test]
    fn reserved_headers_are_never_forwarded_in_any_spelling() {
        let names = "AUTHORIZATION|Proxy-Authorization|Cookie|Set-Cookie|X-Api-Key|X-Auth-Token|\
                     X-Gitlab-Token|X-Hook-Secret|X-Telegram-Bot-Api-Secret-Token|Connection|Host|\
                     TE|Content-Length|Content-Type|X-Ankusa-Id|x-ankusa-|authorization | cookie|\
                     x-api-key:|authorization\0||ä";
        let names = names.split('|');
        let fields: Vec<_> = names.clone().map(|name| (name, "v")).collect();
        let listed = HeaderForwarding::Only(names.map(str::to_owned).collect());
        for forwarding in [HeaderForwarding::Default, listed] {
            assert_eq!(forward(&forwarding, &fields), [""; 0]);
        }
    }

    #[test]
    fn the_content_encoding_stays_with_the_body() {
        let fields = [("Content-Encoding", "gzip"), ("Accept", "*/*")];
        for names in [vec![], vec!["x-event".to_owned()]] {
            let forwarded = forward(&HeaderForwarding::Only(names), &fields);
            assert_eq!(forwarded, ["content-encoding: gzip"]);
        }
    }

    #[test]
    fn a_pattern_matches_by_prefix_or_is_reported() {
        let fields = [("X-GitHub-Event", "push"), ("X", "1"), ("Cookie", "c")];
        for (pattern, expected) in [
            ("x-GITHUB-*", &["x-github-event: push"][..]),
            ("*", &["x-github-event: push", "x: 1"]),
            ("Cookie", &[]),
            ("X-Ankusa-*", &[]),
            ("X-*-Event", &[]),
            ("X, Y", &[]),
        ] {
            let forwarding = HeaderForwarding::Only(vec![pattern.to_owned()]);
            assert_eq!(forward(&forwarding, &fields), expected);
            assert_eq!(forwarding.unmatchable() == [pattern], expected.is_empty());
        }
    }

    #[test]
    fn connection_is_stored_only_if_it_names_a_forwardable_header() {
        for (name, value, expected) in [
            ("connection", "close, X-Hop", true),
            ("connection", "Keep-Alive, TE,", false),
            ("connection", "Close", false),
            ("cookie", "x-hop", false),
            ("x-hop", "", true),
        ] {
            let is_needed = is_needed_for_delivery(name, value.as_bytes());
            assert_eq!(is_needed, expected, "{name}: {value}");
        }
    }

    #[test]
    fn a_hundred_thousand_headers_are_joined_by_name() {
        let many: Vec<HeaderField> = (0..100_000)
            .map(|number| HeaderField::new(format!("x-{}", number % 50_000), "v"))
            .collect();
        let forwarded = HeaderForwarding::Default.apply(&many);
        assert_eq!(forwarded.len(), 50_000);
        assert!(forwarded.iter().all(|(_, value)| value == "v, v"));
    }
}
