//! Headers that carry a proxy's credentials, and are forwarded only if the source lists them.

/// The prefixes of the secrets, tokens and identity assertions that proxies and load balancers add.
/// `cf-`, `x-amzn-` and `x-goog-` would be too broad, because providers use them too.
const PROXY_CREDENTIALS: [&str; 24] = [
    "cf-access-",
    "ngrok-auth-",
    "tailscale-user-",
    "teleport-jwt-assertion",
    "x-amz-security-token",
    "x-amzn-ava-user-context",
    "x-amzn-mtls-",
    "x-amzn-oidc-",
    "x-arr-clientcert",
    "x-auth-request-",
    "x-authentik-",
    "x-azure-fdid",
    "x-forwarded-access-token",
    "x-forwarded-authorization",
    "x-forwarded-client-cert",
    "x-forwarded-tls-client-cert",
    "x-goog-authenticated-user-",
    "x-goog-iap-",
    "x-ms-client-principal",
    "x-ms-token-",
    "x-origin-verify",
    "x-pomerium-",
    "x-serverless-authorization",
    "x-vercel-protection-bypass",
];

pub(super) fn is_proxy_credential(name: &str) -> bool {
    PROXY_CREDENTIALS
        .iter()
        .any(|prefix| starts_with(name, prefix))
}

/// Whether a header is a known proxy credential, or matches one of the host's `patterns`.
#[must_use]
pub fn is_private_header(name: &str, patterns: &[String]) -> bool {
    is_proxy_credential(name) || patterns.iter().any(|pattern| matches(pattern, name))
}

fn starts_with(name: &str, prefix: &str) -> bool {
    let start = name.as_bytes().get(..prefix.len());
    start.is_some_and(|start| start.eq_ignore_ascii_case(prefix.as_bytes()))
}

pub(super) fn matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => starts_with(name, prefix),
        None => pattern.eq_ignore_ascii_case(name),
    }
}

#[cfg(test)]
mod tests {
    use crate::contract::envelope::{Envelope, EnvelopeId, HeaderField};
    use crate::contract::message::HeaderForwarding;

    #[test]
    fn a_private_header_is_forwarded_only_if_it_is_listed_deliberately() {
        let patterns = ["X-Gate", "x-edge-*", "content-*"].map(str::to_owned);
        for (name, entry, expected) in [
            ("CF-Access-Client-Secret", None, false),
            ("x-amzn-oidc-accesstoken", Some("*"), false),
            ("cf-access-jwt-assertion", Some("cf-*"), false),
            ("cf-access-jwt-assertion", Some("CF-Access-*"), true),
            ("x-origin-verify", Some("cf-access-*"), false),
            ("x-origin-verify", Some("X-Origin-Verify"), true),
            ("x-gate", None, false),
            ("x-gate", Some("x-gate"), true),
            ("X-Edge-Key", Some("x-*"), false),
            ("X-Edge-Key", Some("x-edge-*"), true),
            ("x-gateway", None, true),
            ("x-forwarded-for", None, true),
            ("cf-webhook-auth", None, true),
            ("content-encoding", None, true),
        ] {
            let only = |entry: &str| HeaderForwarding::Only(vec![entry.to_owned()]);
            let forwarding = entry.map(only).unwrap_or_default();
            let hook = Envelope::new(EnvelopeId::v7(0, &[0; 10]), "shop", 0, "")
                .with_headers([HeaderField::new(name, "v")]);
            let hook = forwarding.without_private(&hook, &patterns, None);
            let is_forwarded = !forwarding.apply(hook.headers()).is_empty();
            assert_eq!(is_forwarded, expected, "{name}, {entry:?}");
            let is_discarded =
                crate::__private::is_unlisted_private_header(name, &forwarding, &patterns);
            assert_eq!(is_discarded, !expected, "{name}, {entry:?}");
        }
    }
}
