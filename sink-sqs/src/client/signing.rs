//! AWS Signature Version 4 for SQS requests.
//!
//! The general-purpose signer of `aws-sigv4` derives the daily key for every request. Excluding
//! digests, it costs 11% more instructions per message in a full batch, and 48% more unbatched.

use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
use aws_sigv4::sign::v4;
use aws_smithy_types::date_time::{DateTime, Format};
use dispatch_api::SinkError;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use url::{Position, Url};
use zeroize::Zeroizing;

use crate::credentials::Credentials;

const CONTENT_TYPE: &str = "application/x-amz-json-1.0";
const SERVICE: &str = "sqs";
const SIGNED: &str = "content-type;host;x-amz-date;x-amz-target;x-amzn-query-mode";
const SIGNED_WITH_TOKEN: &str =
    "content-type;host;x-amz-date;x-amz-security-token;x-amz-target;x-amzn-query-mode";

const AMZ_DATE: HeaderName = HeaderName::from_static("x-amz-date");
const AMZ_SECURITY_TOKEN: HeaderName = HeaderName::from_static("x-amz-security-token");
const AMZ_TARGET: HeaderName = HeaderName::from_static("x-amz-target");
/// Requests the error code of the older Query protocol in addition to the JSON one.
const AMZN_QUERY_MODE: HeaderName = HeaderName::from_static("x-amzn-query-mode");

/// Signs the requests of one client, and caches the daily signing key.
pub(super) struct Signer {
    host: HeaderValue,
    region: String,
    /// The part of the credential scope that follows the date.
    scope: String,
    key: Mutex<Option<DayKey>>,
}

/// A signing key, with the date and secret from which it was derived.
struct DayKey {
    date: String,
    secret: Zeroizing<String>,
    key: hmac::Key,
}

impl Signer {
    /// `endpoint` must have no path, because the signature always covers `/`.
    pub(super) fn new(endpoint: &Url, region: &str) -> Self {
        let host = &endpoint[Position::BeforeHost..Position::AfterPort];
        Self {
            host: HeaderValue::from_str(host).expect("a URL has no control characters"),
            region: region.to_owned(),
            scope: format!("/{region}/{SERVICE}/aws4_request"),
            key: Mutex::default(),
        }
    }

    /// Returns the signed headers of a request, with credentials marked as sensitive. `target` is
    /// the value of `x-amz-target`.
    ///
    /// # Errors
    ///
    /// Returns a `Config` error with the code `SigningFailed` if the time or a header value cannot
    /// be encoded. Validated options do not cause this.
    pub(super) fn headers(
        &self,
        target: &'static str,
        body: &[u8],
        time: SystemTime,
        credentials: &Credentials,
    ) -> Result<HeaderMap, SinkError> {
        let keys = credentials.for_signing();
        let (host, scope) = (self.host.to_str().map_err(failed)?, &self.scope);

        // Convert `2026-11-30T12:00:00.5Z` to `20261130T120000Z`.
        let mut stamp = DateTime::from(time).fmt(Format::DateTime).map_err(failed)?;
        stamp.replace_range(19.., "Z");
        stamp.retain(|it| it != '-' && it != ':');
        let date = &stamp[..8];

        // The canonical request of SigV4, which lists the signed headers in alphabetical order.
        let (token_start, token, signed) = match keys.session_token() {
            None => ("", "", SIGNED),
            Some(token) => ("\nx-amz-security-token:", token, SIGNED_WITH_TOKEN),
        };
        let request = [
            "POST\n/\n\ncontent-type:",
            CONTENT_TYPE,
            "\nhost:",
            host,
            "\nx-amz-date:",
            &stamp,
            token_start,
            token,
            "\nx-amz-target:",
            target,
            "\nx-amzn-query-mode:true\n\n",
            signed,
            "\n",
            Hex::of(digest(&SHA256, body)).as_str(),
        ]
        .concat();

        let hash = Hex::of(digest(&SHA256, request.as_bytes()));
        let to_sign = [
            "AWS4-HMAC-SHA256\n",
            &stamp,
            "\n",
            date,
            scope,
            "\n",
            hash.as_str(),
        ]
        .concat();
        let authorization = [
            "AWS4-HMAC-SHA256 Credential=",
            keys.access_key_id(),
            "/",
            date,
            scope,
            ", SignedHeaders=",
            signed,
            ", Signature=",
            self.signature(date, time, keys.secret_access_key(), &to_sign)
                .as_str(),
        ]
        .concat();

        let mut headers = HeaderMap::with_capacity(12);
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
        headers.insert(header::HOST, self.host.clone());
        headers.insert(AMZ_TARGET, HeaderValue::from_static(target));
        headers.insert(AMZN_QUERY_MODE, HeaderValue::from_static("true"));
        headers.insert(AMZ_DATE, HeaderValue::try_from(stamp).map_err(failed)?);
        headers.insert(header::AUTHORIZATION, sensitive(authorization)?);
        if !token.is_empty() {
            headers.insert(AMZ_SECURITY_TOKEN, sensitive(token.to_owned())?);
        }
        Ok(headers)
    }

    fn signature(&self, date: &str, time: SystemTime, secret: &str, to_sign: &str) -> Hex {
        // Poisoning is harmless, because the key is replaced in one assignment.
        let mut kept = self.key.lock().unwrap_or_else(PoisonError::into_inner);
        let key = match &mut *kept {
            Some(key) if key.date == date && *key.secret == secret => key,
            stale => stale.insert(DayKey {
                date: date.to_owned(),
                secret: Zeroizing::new(secret.to_owned()),
                key: hmac::Key::new(
                    hmac::HMAC_SHA256,
                    v4::generate_signing_key(secret, time, &self.region, SERVICE).as_ref(),
                ),
            }),
        };
        Hex::of(hmac::sign(&key.key, to_sign.as_bytes()))
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signer").finish_non_exhaustive()
    }
}

/// A digest or a signature, as lower-case hex digits.
struct Hex([u8; 64]);

impl Hex {
    fn of(bytes: impl AsRef<[u8]>) -> Self {
        let mut digits = [0; 64];
        hex::encode_to_slice(bytes, &mut digits).expect("32 bytes are written as 64 digits");
        Self(digits)
    }

    fn as_str(&self) -> &str {
        str::from_utf8(&self.0).expect("hex digits are ASCII")
    }
}

fn sensitive(value: String) -> Result<HeaderValue, SinkError> {
    let mut value = HeaderValue::try_from(value).map_err(failed)?;
    value.set_sensitive(true);
    Ok(value)
}

fn failed(error: impl std::error::Error + Send + Sync + 'static) -> SinkError {
    SinkError::config(
        "SigningFailed",
        "the request cannot be signed: check region, access_key_id and session_token",
    )
    .with_source(error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use aws_sigv4::http_request::{SignableBody, SignableRequest, SigningSettings, sign};
    use std::time::{Duration, UNIX_EPOCH};

    const BODY: &str =
        r#"{"QueueUrl":"http://[::1]:9911/000000000000/dock","MessageBody":"sink ✓"}"#;

    /// Returns the `Authorization` header that `aws-sigv4` computes for the same request.
    fn by_library(headers: &HeaderMap, time: SystemTime, credentials: &Credentials) -> String {
        let identity = credentials.for_signing().clone().into();
        let params = v4::SigningParams::builder()
            .identity(&identity)
            .region("eu-west-1")
            .name(SERVICE)
            .time(time)
            .settings(SigningSettings::default())
            .build()
            .unwrap()
            .into();
        let own = ["content-type", "x-amz-target", "x-amzn-query-mode"];
        let own = own.map(|name| (name, headers[name].to_str().unwrap()));
        let body = SignableBody::Bytes(BODY.as_bytes());
        let request = SignableRequest::new("POST", "http://[::1]:9911/", own.into_iter(), body);
        let (instructions, _) = sign(request.unwrap(), &params).unwrap().into_parts();
        let (added, _) = instructions.into_parts();
        let added = added.iter().find(|line| line.name() == "authorization");
        added.unwrap().value().to_owned()
    }

    #[test]
    fn signatures_are_those_of_the_library_and_hidden_from_debug() {
        let signer = Signer::new(&"http://[::1]:9911/".parse().unwrap(), "eu-west-1");
        // Reuse one signer, so that a new date or secret must invalidate its cached key.
        for (day, secret, token) in [
            (0, "canary/1", None),
            (0, "canary/1", Some("canary+token")),
            (1, "canary/1", None),
            (1, "canary/2", None),
            (0, "canary/2", None),
        ] {
            // Day 0 is 2026-11-30T12:00:00.5Z.
            let time = UNIX_EPOCH + Duration::from_millis(1_796_040_000_500 + day * 86_400_000);
            let credentials = Credentials::new("canaryAKID", secret, token, "test");
            let target = "AmazonSQS.SendMessage";
            let headers = signer.headers(target, BODY.as_bytes(), time, &credentials);
            let headers = headers.unwrap();
            assert_eq!(
                headers["authorization"],
                by_library(&headers, time, &credentials)
            );
            let sent = headers.get("x-amz-security-token");
            assert_eq!(sent.map(|value| value.to_str().unwrap()), token);
            assert!(!format!("{headers:?}{signer:?}").contains("canary"));
        }
    }
}
