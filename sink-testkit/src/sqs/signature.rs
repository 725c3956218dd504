//! Verifies Signature Version 4 ("Create a signed AWS API request").
//!
//! This implementation shares no code with the signers that it tests.

use std::collections::HashMap;
use std::fmt;
use std::time::SystemTime;

use hmac::{Hmac, KeyInit as _, Mac as _};
use http::header::AUTHORIZATION;
use http::request::Parts;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest as _, Sha256};
use time::PrimitiveDateTime;
use time::macros::format_description;

use super::answer::{ErrorCode, ServiceError};
use super::clock::Timestamp;
use super::limits::MAX_CLOCK_SKEW;
use super::mode::Mode;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// An access key that the server accepts, with its secret and an optional session token.
#[derive(Clone, Eq, PartialEq)]
pub struct Credentials {
    pub(crate) access_key: String,
    pub(crate) secret: String,
    pub(crate) session_token: Option<String>,
    pub(crate) expires_at: Option<SystemTime>,
    accepts_any_token: bool,
}

impl Credentials {
    /// Creates a long-term key. Requests signed with it must not carry a session token.
    #[must_use]
    pub fn new(access_key: impl Into<String>, secret: impl Into<String>) -> Self {
        Self {
            access_key: access_key.into(),
            secret: secret.into(),
            session_token: None,
            expires_at: None,
            accepts_any_token: false,
        }
    }

    /// The server's default key. A client may add a token from its environment or profile.
    pub(crate) fn default_key() -> Self {
        Self {
            accepts_any_token: true,
            ..Self::new("test", "test")
        }
    }

    /// Makes the key a temporary one, whose requests must carry this token.
    #[must_use]
    pub fn with_session_token(mut self, token: impl Into<String>) -> Self {
        self.session_token = Some(token.into());
        self
    }

    /// Sets the time on the server's clock from which the key is rejected as an expired token.
    #[must_use]
    pub const fn expiring_at(mut self, time: SystemTime) -> Self {
        self.expires_at = Some(time);
        self
    }

    /// Describes the key for an error message. Only the default key's secret is public.
    fn describe(&self) -> String {
        let detail = if *self == Self::default_key() {
            " with the secret `test`"
        } else if self.session_token.is_some() {
            " with its session token"
        } else {
            ""
        };
        format!("the access key `{}`{detail}", self.access_key)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("access_key", &self.access_key)
            .field("secret", &"<redacted>")
            .field(
                "session_token",
                &self.session_token.as_ref().map(|_| "<redacted>"),
            )
            .field("expires_at", &self.expires_at)
            .field("accepts_any_token", &self.accepts_any_token)
            .finish()
    }
}

/// Returns the region that a request claims to be signed for, if it can appear in an ARN.
pub(crate) fn region(request: &Parts) -> Option<&str> {
    let header = request.headers.get(AUTHORIZATION)?.to_str().ok()?;
    let region = Authorization::parse(header)?.scope.split('/').nth(1)?;
    (!region.is_empty() && !region.contains(':')).then_some(region)
}

/// The requirements for a request's signature.
pub(crate) struct Verifier<'a> {
    pub(crate) known: &'a [Credentials],
    pub(crate) region: &'a str,
    pub(crate) mode: Mode,
}

impl Verifier<'_> {
    /// Accepts a request that was signed for the region with one of the known keys.
    pub(crate) fn verify(
        &self,
        request: &Parts,
        body: &[u8],
        now: Timestamp,
    ) -> Result<(), ServiceError> {
        let headers = &request.headers;
        let header = headers.get(AUTHORIZATION).ok_or_else(|| {
            self.wrong_credentials(ErrorCode::AccessDenied, "the request is not signed")
        })?;
        let authorization = header
            .to_str()
            .ok()
            .and_then(Authorization::parse)
            .ok_or_else(|| incomplete("the authorization header cannot be read"))?;
        let date = headers
            .get("x-amz-date")
            .and_then(|date| date.to_str().ok())
            .ok_or_else(|| incomplete("the header x-amz-date is missing"))?;
        let signed_at = parse_date(date).ok_or_else(|| incomplete("x-amz-date cannot be read"))?;

        let token = headers.get("x-amz-security-token");
        let credentials = self
            .known
            .iter()
            .filter(|known| known.access_key == authorization.access_key)
            .find(|known| {
                known.accepts_any_token
                    || known.session_token.as_deref().map(str::as_bytes)
                        == token.map(|token| token.as_bytes())
            })
            .ok_or_else(|| {
                self.wrong_credentials(
                    ErrorCode::UnrecognizedClient,
                    "the security token included in the request is invalid",
                )
            })?;
        if let Some(end) = credentials.expires_at
            && Timestamp::from_system(end) <= now
        {
            return Err(ServiceError::new(
                ErrorCode::ExpiredToken,
                "the security token included in the request is expired",
            ));
        }

        let day = date.get(..8).unwrap_or_default();
        let scope = format!("{day}/{}/sqs/aws4_request", self.region);
        if authorization.scope != scope {
            return Err(mismatch(format!("credential should be scoped to {scope}")));
        }

        // `host` and every `x-amz-*` header must be signed.
        let names = headers.keys().map(http::HeaderName::as_str);
        let service = names.filter(|name| name.starts_with("x-amz-"));
        let mut required = service.chain(["host"]);
        if let Some(name) = required.find(|name| !authorization.signed_headers.contains(name)) {
            return Err(mismatch(format!("the header {name} must be signed")));
        }

        if self.mode == Mode::Strict
            && now.since(signed_at).max(signed_at.since(now)) > MAX_CLOCK_SKEW
        {
            return Err(mismatch(
                "Signature expired or not yet current: it is more than 15 minutes off",
            ));
        }

        let payload_hash = hex::encode(Sha256::digest(body));
        let claimed_hash = headers.get("x-amz-content-sha256");
        if claimed_hash.is_some_and(|claimed| claimed.as_bytes() != payload_hash.as_bytes()) {
            return Err(mismatch(
                "the body is not the one that x-amz-content-sha256 describes",
            ));
        }

        let canonical = canonical_request(request, &authorization.signed_headers, &payload_hash)
            .ok_or_else(|| mismatch("a signed header is missing from the request"))?;
        if sign(&credentials.secret, &scope, date, &canonical) == authorization.signature {
            Ok(())
        } else {
            Err(self.wrong_credentials(
                ErrorCode::InvalidSignature,
                "the request signature we calculated does not match the signature you provided",
            ))
        }
    }

    /// Creates an error that, in development mode, also names the accepted keys.
    fn wrong_credentials(&self, code: ErrorCode, problem: &str) -> ServiceError {
        if self.mode == Mode::Strict || self.known.is_empty() {
            return ServiceError::new(code, problem);
        }
        let keys: Vec<String> = self.known.iter().map(Credentials::describe).collect();
        let keys = keys.join(" or ");
        ServiceError::new(code, format!("{problem}; this server accepts {keys}"))
    }
}

struct Authorization<'a> {
    access_key: &'a str,
    /// The date, region, service and terminator, separated by slashes.
    scope: &'a str,
    signed_headers: Vec<&'a str>,
    signature: &'a str,
}

impl<'a> Authorization<'a> {
    fn parse(header: &'a str) -> Option<Self> {
        let mut fields = header
            .strip_prefix(ALGORITHM)?
            .strip_prefix(' ')?
            .split(',')
            .map(|field| field.trim().split_once('='))
            .collect::<Option<HashMap<_, _>>>()?;
        let (access_key, scope) = fields.remove("Credential")?.split_once('/')?;
        let signed_headers = fields.remove("SignedHeaders")?.split(';').collect();
        let signature = fields.remove("Signature")?;
        let is_complete = fields.is_empty() && scope.split('/').count() == 4;
        is_complete.then_some(Self {
            access_key,
            scope,
            signed_headers,
            signature,
        })
    }
}

/// Builds the canonical request. Returns `None` if a signed header is missing.
fn canonical_request(
    request: &Parts,
    signed_headers: &[&str],
    payload_hash: &str,
) -> Option<Vec<u8>> {
    let mut names = signed_headers.to_vec();
    names.sort_unstable();
    // The query line is empty, because a request with a query string has already been rejected.
    let path = encode_path(request.uri.path());
    let mut canonical = format!("{}\n{path}\n\n", request.method).into_bytes();
    for name in &names {
        let values = request.headers.get_all(*name).iter();
        let values: Vec<Vec<u8>> = values.map(|value| trimmed(value.as_bytes())).collect();
        if values.is_empty() {
            return None;
        }
        canonical.extend([name.as_bytes(), b":", &values.join(&b','), b"\n"].concat());
    }
    canonical.extend(format!("\n{}\n{payload_hash}", names.join(";")).into_bytes());
    Some(canonical)
}

/// Trims a header value, and collapses each run of whitespace to one space.
fn trimmed(value: &[u8]) -> Vec<u8> {
    value
        .split(u8::is_ascii_whitespace)
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join(&b' ')
}

/// Percent-encodes an already encoded path again, as every AWS service except S3 requires.
fn encode_path(path: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'/')
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(path, RESERVED).to_string()
}

fn sign(secret: &str, scope: &str, date: &str, canonical_request: &[u8]) -> String {
    let mut key = format!("AWS4{secret}").into_bytes();
    for part in scope.split('/') {
        key = mac(&key, part);
    }
    let request_hash = hex::encode(Sha256::digest(canonical_request));
    let text = format!("{ALGORITHM}\n{date}\n{scope}\n{request_hash}");
    hex::encode(mac(&key, &text))
}

fn mac(key: &[u8], text: &str) -> Vec<u8> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
    mac.update(text.as_bytes());
    mac.finalize().into_bytes().to_vec()
}

/// Reads `yyyymmddThhmmssZ`.
fn parse_date(text: &str) -> Option<Timestamp> {
    let format = format_description!("[year][month][day]T[hour][minute][second]Z");
    let date = PrimitiveDateTime::parse(text, format).ok()?.assume_utc();
    let seconds = date.unix_timestamp().try_into().ok()?;
    Some(Timestamp::from_seconds(seconds))
}

fn incomplete(message: &str) -> ServiceError {
    ServiceError::new(ErrorCode::IncompleteSignature, message)
}

fn mismatch(message: impl Into<String>) -> ServiceError {
    ServiceError::new(ErrorCode::InvalidSignature, message)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use aws_sigv4::http_request::{
        SignableBody, SignableRequest, SigningSettings, sign as sign_request,
    };
    use aws_sigv4::sign::v4;
    use http::{HeaderName, HeaderValue, Request};
    use proptest::prelude::*;

    use super::*;

    const BODY: &str =
        r#"{"QueueUrl":"http://127.0.0.1:9911/000000000000/dock","MessageBody":"sink ✓"}"#;
    const DATE: &str = "20261130T120000Z";
    const KEY: &str = "AKIDSINKTESTKIT00001";
    const SECRET: &str = "sinkTestSecret+NotReal/0000000000000001";
    const SIGNATURE: &str = "0bc69fb44ffa528b895bd6ddf5618232aeb16965c95298d7487d66a07182e745";
    const SIGNED: &str = "content-type;host;x-amz-date;x-amz-target;x-amzn-query-mode";

    /// Builds a request with this signature and these header changes. An empty value removes a
    /// header.
    fn request(signed: &str, signature: &str, changes: &[(&'static str, &str)]) -> Parts {
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={KEY}/20261130/eu-west-1/sqs/aws4_request, \
             SignedHeaders={signed}, Signature={signature}"
        );
        let (mut request, ()) = Request::post("/").body(()).unwrap().into_parts();
        for (name, value) in [
            ("host", "127.0.0.1:9911"),
            ("content-type", "application/x-amz-json-1.0"),
            ("x-amz-date", DATE),
            ("x-amz-target", "AmazonSQS.SendMessage"),
            ("x-amzn-query-mode", "true"),
            ("authorization", authorization.as_str()),
        ]
        .iter()
        .chain(changes)
        {
            request.headers.insert(*name, value.parse().unwrap());
            if value.is_empty() {
                request.headers.remove(*name);
            }
        }
        request
    }

    fn strict(known: &[Credentials]) -> Verifier<'_> {
        Verifier {
            known,
            region: "eu-west-1",
            mode: Mode::Strict,
        }
    }

    fn check(request: &Parts, known: Credentials, seconds_late: i64) -> Option<ErrorCode> {
        let noon = parse_date(DATE).unwrap().seconds();
        let now = Timestamp::from_seconds(noon.saturating_add_signed(seconds_late));
        let checked = strict(&[known]).verify(request, BODY.as_bytes(), now);
        checked.err().map(|error| error.code())
    }

    #[test]
    fn known_signatures_are_accepted_with_up_to_15_minutes_of_clock_skew() {
        let known = || Credentials::new(KEY, SECRET);
        let good = request(SIGNED, SIGNATURE, &[]);
        for seconds in [-900, 0, 900] {
            assert_eq!(check(&good, known(), seconds), None);
        }
        let mismatch = Some(ErrorCode::InvalidSignature);
        for seconds in [-901, 901] {
            assert_eq!(check(&good, known(), seconds), mismatch);
        }
        let with_token = request(
            "content-type;host;x-amz-date;x-amz-security-token;x-amz-target;x-amzn-query-mode",
            "ecc1b63b387763b01dcd4f406706677252ddd359fc454cb33f8ad1fbcddc1ec9",
            &[("x-amz-security-token", "sink-session-token-1")],
        );
        let known = known().with_session_token("sink-session-token-1");
        assert_eq!(check(&with_token, known, 0), None);
    }

    #[test]
    fn a_caller_needs_the_secret_and_token_of_an_unexpired_key() {
        let noon = parse_date(DATE).unwrap().to_system();
        let known = || Credentials::new(KEY, SECRET);
        for (token, known, expected) in [
            (
                "",
                Credentials::new("other", SECRET),
                ErrorCode::UnrecognizedClient,
            ),
            (
                "",
                known().with_session_token("t"),
                ErrorCode::UnrecognizedClient,
            ),
            (
                "wrong",
                known().with_session_token("t"),
                ErrorCode::UnrecognizedClient,
            ),
            ("one too many", known(), ErrorCode::UnrecognizedClient),
            ("", known().expiring_at(noon), ErrorCode::ExpiredToken),
            (
                "",
                Credentials::new(KEY, "other"),
                ErrorCode::InvalidSignature,
            ),
        ] {
            let request = request(SIGNED, SIGNATURE, &[("x-amz-security-token", token)]);
            assert_eq!(check(&request, known, 0), Some(expected), "{token}");
        }
    }

    #[test]
    fn host_every_x_amz_header_and_a_hash_of_the_body_must_be_signed_and_right() {
        let mismatch = Some(ErrorCode::InvalidSignature);
        let right = "b76fab3ea1cb289821c57237540b14940256feeaffa07fb5286f4a2cc5e29a8b";
        for (signed, hash, rejected) in [
            ("host;x-amz-date;x-amz-target", "", None),
            ("x-amz-date;x-amz-target", "", mismatch),
            ("host;x-amz-target", "", mismatch),
            ("host;x-amz-date", "", mismatch),
            (
                "host;x-amz-content-sha256;x-amz-date;x-amz-target",
                right,
                None,
            ),
            (
                "host;x-amz-content-sha256;x-amz-date;x-amz-target",
                "other",
                mismatch,
            ),
        ] {
            let changes = [("x-amz-content-sha256", hash)];
            let names: Vec<&str> = signed.split(';').collect();
            let canonical = canonical_request(&request(signed, "", &changes), &names, right);
            let scope = "20261130/eu-west-1/sqs/aws4_request";
            let signature = sign(SECRET, scope, DATE, &canonical.unwrap());
            let request = request(signed, &signature, &changes);
            let known = Credentials::new(KEY, SECRET);
            assert_eq!(check(&request, known, 0), rejected, "{signed} {hash}");
        }
    }

    #[test]
    fn a_malformed_authorization_or_date_is_an_incomplete_signature() {
        for (name, value) in [
            ("authorization", "Basic dGVzdDp0ZXN0"),
            ("authorization", "AWS4-HMAC-SHA256"),
            ("authorization", "AWS4-HMAC-SHA256 nonsense"),
            (
                "authorization",
                "AWS4-HMAC-SHA256 Credential=a/20261130/r/sqs/aws4_request, SignedHeaders=host",
            ),
            (
                "authorization",
                "AWS4-HMAC-SHA256 Credential=a/r/sqs/aws4_request, SignedHeaders=host, Signature=x",
            ),
            ("x-amz-date", "2026-11-30T12:00:00Z"),
            ("x-amz-date", ""),
        ] {
            let request = request(SIGNED, SIGNATURE, &[(name, value)]);
            let rejected = check(&request, Credentials::new(KEY, SECRET), 0);
            assert_eq!(rejected, Some(ErrorCode::IncompleteSignature), "{value}");
        }
    }

    /// Builds a request that is signed by the `aws-sigv4` crate.
    fn signed_by_aws_sigv4(
        credentials: &Credentials,
        extra: &[(String, String)],
        path: &str,
        body: &[u8],
        at: Timestamp,
    ) -> Parts {
        let identity = aws_credential_types::Credentials::new(
            &credentials.access_key,
            &credentials.secret,
            credentials.session_token.clone(),
            None,
            "test",
        )
        .into();
        let parameters = v4::SigningParams::builder()
            .identity(&identity)
            .region("eu-west-1")
            .name("sqs")
            .time(at.to_system())
            .settings(SigningSettings::default())
            .build()
            .unwrap()
            .into();
        let url = format!("http://127.0.0.1:9911{path}");
        let extra = || extra.iter().map(|(name, value)| (&**name, &**value));
        let signable = SignableBody::Bytes(body);
        let signable = SignableRequest::new("POST", &url, extra(), signable).unwrap();
        let (instructions, _) = sign_request(signable, &parameters).unwrap().into_parts();
        let (mut request, ()) = Request::post(path).body(()).unwrap().into_parts();
        let host = [("host", "127.0.0.1:9911")];
        for (name, value) in instructions.headers().chain(extra()).chain(host) {
            request.headers.append(
                HeaderName::from_bytes(name.as_bytes()).unwrap(),
                HeaderValue::from_str(value).unwrap(),
            );
        }
        request
    }

    #[test]
    fn a_key_can_be_registered_with_several_tokens() {
        let known =
            ["old", "new"].map(|token| Credentials::new(KEY, SECRET).with_session_token(token));
        let now = parse_date(DATE).unwrap();
        for credentials in &known {
            let request = signed_by_aws_sigv4(credentials, &[], "/", b"{}", now);
            assert_eq!(strict(&known).verify(&request, b"{}", now), Ok(()));
        }
    }

    proptest! {
        #[test]
        fn a_request_signed_by_aws_sigv4_is_accepted_unless_its_body_is_changed(
            secret in "[ -~]{1,40}",
            token in proptest::option::of("[!-~]{1,40}"),
            // Inner spaces are folded by both sides.
            extra in proptest::collection::btree_map("x-amz-[a-z]{1,8}q", "[!-~]{1,8}( {1,3}[!-~]{1,8}){0,2}", 0..4),
            path in "(/[A-Za-z0-9_.-]{1,8}){0,2}",
            body in proptest::collection::vec(any::<u8>(), 1..200),
            seconds in 0..4_000_000_000u64,
            place in any::<prop::sample::Index>(),
        ) {
            let mut known = Credentials::new(KEY, secret);
            known.session_token = token;
            let path = if path.is_empty() { "/".to_owned() } else { path };
            prop_assume!(!path.split('/').any(|segment| segment == "." || segment == ".."));
            let at = Timestamp::from_seconds(seconds);
            let extra: Vec<_> = extra.into_iter().collect();
            let request = signed_by_aws_sigv4(&known, &extra, &path, &body, at);
            let known = [known];
            let now = at.plus(Duration::from_secs(1));
            let check = |body: &[u8]| strict(&known).verify(&request, body, now);
            prop_assert_eq!(check(&body), Ok(()));
            let mut tampered = body;
            let place = place.index(tampered.len());
            tampered[place] ^= 1;
            prop_assert_eq!(check(&tampered).map_err(|error| error.code()), Err(ErrorCode::InvalidSignature));
        }
    }
}
