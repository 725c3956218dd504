//! Removes the forwarded headers that are harmless in a queue message but not in a request.

use std::collections::HashSet;

use dispatch_api::Envelope;
use dispatch_api::message::{HOPS_HEADER, HeaderForwarding, is_ever_forwarded};
use http::HeaderMap;

/// Routing headers that a proxy, CDN or tunnel in front of the dispatcher adds. The endpoint's own
/// proxy could trust them, or reject the request as a loop.
const PROXY_HEADERS: &[&str] = &[
    "cdn-loop",
    "cf-ew-via",
    "cf-pseudo-ipv4",
    "cf-ray",
    "cf-visitor",
    "cf-warp-tag-id",
    "cf-worker",
    "fastly-client-ip",
    "fastly-ff",
    "fly-client-ip",
    "forwarded",
    "http2-settings",
    "proxy",
    "true-client-ip",
    "via",
    "x-amz-cf-id",
    "x-azure-clientip",
    "x-azure-socketip",
    "x-client-ip",
    "x-original-uri",
    "x-original-url",
    "x-real-ip",
    "x-rewrite-url",
    "x-scheme",
];

/// Prefixes of further proxy headers. `cf-` would be too broad, because webhook providers use it
/// too.
const PROXY_PREFIXES: &[&str] = &[
    "cf-connecting-",
    "cf-ip",
    "cloudfront-",
    "fly-forwarded-",
    "ngrok-",
    "proxy-",
    "tailscale-funnel-",
    "x-envoy-",
    "x-forwarded-",
    "x-original-forwarded-",
];

const SIGNATURE_HEADERS: [&str; 3] = ["webhook-id", "webhook-timestamp", "webhook-signature"];

/// Svix's libraries prefer these to the sink's own signature.
const SVIX_HEADERS: [&str; 3] = ["svix-id", "svix-timestamp", "svix-signature"];

/// Decides which of a hook's forwarded headers reach the endpoint.
pub(crate) struct HeaderFilter {
    /// Canonical names of the headers that the sink's options set.
    reserved: HashSet<String>,
    is_signed: bool,
}

impl HeaderFilter {
    pub(crate) fn new(configured: &HeaderMap, is_signed: bool) -> Self {
        let mut reserved: HashSet<_> = configured
            .keys()
            .map(|name| canonical(name.as_str()))
            .collect();
        if is_signed {
            reserved.extend(SIGNATURE_HEADERS.map(str::to_owned));
        }
        Self {
            reserved,
            is_signed,
        }
    }

    /// Whether HTTP, the sink or its options define the header of this name.
    pub(crate) fn is_reserved(&self, name: &str) -> bool {
        let name = canonical(name);
        !is_ever_forwarded(&name) || self.reserved.contains(&name)
    }

    /// Returns a predicate over the header names of `hook`.
    pub(crate) fn allows(
        &self,
        hook: &Envelope,
        forwarding: &HeaderForwarding,
    ) -> impl Fn(&str) -> bool {
        let listed = match forwarding {
            HeaderForwarding::Only(names) => names.as_slice(),
            _ => &[],
        };
        let hop_by_hop = hop_by_hop(hook);
        move |name| {
            // Only an exact name counts: a pattern such as `x-*` must not forward a proxy's
            // credentials.
            let is_listed = listed.iter().any(|entry| entry.eq_ignore_ascii_case(name));
            let name = canonical(name);
            let is_reserved = self.is_reserved(&name);
            let is_from_proxy = is_proxy_header(&name) || hop_by_hop.contains(&name);
            let overrides_signature = self.is_signed && SVIX_HEADERS.contains(&&*name);
            !is_reserved && (is_listed || !(is_from_proxy || overrides_signature))
        }
    }
}

/// Lowercases a header name and replaces its punctuation with `-`. CGI, WSGI and PHP map `X_Tenant`
/// or `X.Tenant` to the same variable as `X-Tenant`.
fn canonical(name: &str) -> String {
    let mut name = name.replace(|character: char| !character.is_ascii_alphanumeric(), "-");
    name.make_ascii_lowercase();
    name
}

fn is_proxy_header(name: &str) -> bool {
    PROXY_HEADERS.contains(&name) || PROXY_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        // A proxy credential may have passed the source's selection with other punctuation.
        || !HeaderForwarding::Default.allows(name)
}

/// The headers that `Connection` names (RFC 9110, section 7.6.1).
fn hop_by_hop(hook: &Envelope) -> HashSet<String> {
    hook.headers()
        .iter()
        .filter(|header| header.name().eq_ignore_ascii_case("connection"))
        .flat_map(|header| header.value().split(','))
        .map(|name| canonical(name.trim()))
        .collect()
}

/// Returns the outgoing hop count: the number of HTTP sinks that the hook has passed, including
/// this one.
pub(crate) fn next_hop(hook: &Envelope) -> u32 {
    let mut headers = hook.headers().iter();
    let hops = headers.find(|header| header.name().eq_ignore_ascii_case(HOPS_HEADER));
    let passed = hops.and_then(|header| header.value().parse::<u32>().ok());
    passed.unwrap_or_default().saturating_add(1)
}
