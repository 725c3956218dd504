//! Verification by a signature: HMAC, Ed25519 or ECDSA.

mod sign;

use std::borrow::Cow;

use dispatch_api::Field;
use dispatch_api::field::inflate;
use dispatch_api::message::EnvelopeId;
use dispatch_api::plugin::Problems;
use hyper::header::HeaderName;
use sha2::{Digest as _, Sha256};

pub(crate) use self::sign::Expiry;
use super::content::Content;
use super::format::SignatureFormat;
use super::key::{HmacKey, Keys};
use super::options::{Encoding, Mechanism, RawVerify, TimeFormat};
use super::{Reason, batch};
use crate::ingest::options::header_name;
use crate::ingest::request::{Request, Selector};
use crate::ingest::template::Part;

const DEFAULT_TOLERANCE_SECONDS: u64 = 300;

/// One form in which a sender signs requests.
pub(super) struct Scheme {
    keys: Keys,
    signature: Selector,
    format: SignatureFormat,
    pub(super) content: Content,
    timestamp: Option<Timestamp>,
    timestamp_format: TimeFormat,
    pub(super) tolerance_seconds: u64,
    pub(super) nonce: Option<Selector>,
    each: Option<String>,
    inflates: bool,
}

/// Where the time of signing is.
enum Timestamp {
    At(Selector),
    /// Under this key among the pairs of the signature header.
    Pair(String),
}

impl Scheme {
    pub(super) fn read(
        mechanism: Mechanism,
        raw: &RawVerify,
        problems: &mut Problems,
    ) -> Option<Self> {
        let keys = Keys::read(mechanism, raw, problems);
        let format = SignatureFormat::read(raw, problems);
        if raw.signature_header.is_none() && raw.signature_json.is_none() {
            problems.add(
                "signature_header",
                "required unless `signature_json` is set",
            );
        }
        let signature = locate(
            "signature",
            &raw.signature_header,
            &raw.signature_json,
            problems,
        );
        let content = Content::read(raw, problems)?;

        let signs_time = content.template.has(|part| matches!(part, Part::Time));
        let timestamp = locate(
            "timestamp",
            &raw.timestamp_header,
            &raw.timestamp_json,
            problems,
        );
        let timestamp = timestamp.map(Timestamp::At).or_else(|| {
            let key = raw.timestamp_key.as_deref().unwrap_or("t");
            (signs_time && format.has_pairs()).then(|| Timestamp::Pair(key.to_owned()))
        });
        if timestamp.is_none() && signs_time {
            problems.add(
                "signed",
                "{ts} requires `timestamp_header` or `timestamp_json`",
            );
        }
        if timestamp.is_none() && raw.tolerance_seconds.is_some() {
            problems.add("tolerance_seconds", "this signature has no timestamp");
        }

        let nonce = raw.nonce_json.as_ref().and_then(|path| {
            if !raw.signs_nonce(path) {
                problems.add(
                    "nonce_json",
                    "expected a field of the whole body that `signed` contains, along with {ts}",
                );
            }
            problems
                .ok_at("nonce_json", Field::json(path))
                .map(Selector::Body)
        });

        Some(Self {
            nonce,
            keys,
            signature: signature?,
            format,
            content,
            timestamp,
            timestamp_format: raw.timestamp_format.unwrap_or_default(),
            tolerance_seconds: raw.tolerance_seconds.unwrap_or(DEFAULT_TOLERANCE_SECONDS),
            each: raw.each.clone(),
            inflates: raw.inflate.unwrap_or(false),
        })
    }

    pub(super) fn verify(&self, request: &Request<'_>) -> Result<(), Reason> {
        batch::each(request, self.each.as_deref(), |item| {
            let header = item.text(&self.signature).ok_or(Reason::Missing)?;
            let time = self.fresh_timestamp(item, &header)?;
            let signatures = self.format.signatures(&header);
            if signatures.is_empty() {
                return Err(Reason::Malformed);
            }
            if !self.inflates {
                return self.check(item, &time, &signatures);
            }
            let body = inflate(item.body, item.settings.max_body_bytes);
            let body = body.map_err(|_| Reason::Malformed)?;
            self.check(&item.with_body(&body), &time, &signatures)
        })
    }

    fn check(
        &self,
        request: &Request<'_>,
        time: &str,
        signatures: &[Vec<u8>],
    ) -> Result<(), Reason> {
        let urls = match self.content.has_url() {
            true => &self.content.urls(request)[..],
            false => &[String::new()],
        };
        for url in urls {
            let content = self.content.build(request, time, url)?;
            if self.keys.verify(&content, signatures) {
                return Ok(());
            }
        }
        Err(Reason::NoMatch)
    }

    /// The timestamp as it was sent, if it is within the tolerance. Empty if the scheme has none.
    fn fresh_timestamp<'a>(
        &self,
        request: &'a Request<'_>,
        header: &'a str,
    ) -> Result<Cow<'a, str>, Reason> {
        let text = match &self.timestamp {
            None => return Ok(Cow::default()),
            Some(Timestamp::At(selector)) => request.text(selector).ok_or(Reason::Missing)?,
            Some(Timestamp::Pair(key)) => {
                let value = self.format.values(header, key).next();
                value.ok_or(Reason::Malformed)?.into()
            }
        };

        let signed_at = self
            .timestamp_format
            .unix_seconds(&text)
            .ok_or(Reason::Malformed)?;
        let received_at = request.received_at.unsigned_abs() / 1_000;
        match signed_at.abs_diff(received_at) <= self.tolerance_seconds {
            true => Ok(text),
            false => Err(Reason::Stale),
        }
    }

    /// The unix seconds at which a request claims to be signed.
    pub(super) fn signed_at(&self, request: &Request<'_>) -> Option<u64> {
        let parse = |text: &str| self.timestamp_format.unix_seconds(text);
        match self.timestamp.as_ref()? {
            Timestamp::At(selector) => parse(&request.text(selector)?),
            Timestamp::Pair(key) => {
                let header = request.text(&self.signature)?;
                self.format.values(&header, key).next().and_then(parse)
            }
        }
    }

    /// An id that only requests with the same nonce and source have, so that the store keeps one.
    pub(super) fn hook_id(&self, request: &Request<'_>, source: &str) -> Option<EnvelopeId> {
        let nonce = request
            .text(self.nonce.as_ref()?)
            .filter(|nonce| !nonce.is_empty())?;
        let header = request.text(&self.signature).unwrap_or_default();
        let time = self.fresh_timestamp(request, &header).ok()?;
        let signed_at = self
            .timestamp_format
            .unix_seconds(&time)
            .unwrap_or_default();
        let digest = Sha256::digest(format!("{source:?}{nonce}"));
        Some(EnvelopeId::v7(
            signed_at.saturating_mul(1_000),
            digest.first_chunk()?,
        ))
    }

    /// The header of a signature that verifiers reject after some time.
    pub(super) fn expiring_header(&self) -> Option<&HeaderName> {
        match (&self.signature, &self.timestamp) {
            (Selector::Header(name), Some(_)) => Some(name),
            _ => None,
        }
    }

    /// The values that it reads, beginning with the signature.
    pub(super) fn selectors(&self) -> impl Iterator<Item = &Selector> {
        let timestamp = match &self.timestamp {
            Some(Timestamp::At(selector)) => Some(selector),
            _ => None,
        };
        std::iter::once(&self.signature)
            .chain(timestamp)
            .chain(self.content.template.selectors())
    }

    pub(super) fn signs_whole_body(&self) -> bool {
        self.each.is_none() && self.content.template.has(|part| matches!(part, Part::Body))
    }

    pub(super) fn signer(&self, key_label: Option<&str>) -> Option<Signer> {
        let Keys::Hmac(keys) = &self.keys else {
            return None;
        };
        let newest = keys.first()?;
        Some(Signer {
            key: key_label.map_or_else(|| newest.clone(), |label| newest.derive(label)),
            encoding: self.format.encoding,
        })
    }
}

/// Reads the keys `NAME_header` and `NAME_json`.
fn locate(
    name: &str,
    header: &Option<String>,
    json: &Option<String>,
    problems: &mut Problems,
) -> Option<Selector> {
    match json {
        Some(path) => problems
            .ok_at(format!("{name}_json"), Field::json(path))
            .map(Selector::Body),
        None => {
            header_name(&format!("{name}_header"), header.as_ref()?, problems).map(Selector::Header)
        }
    }
}

/// Signs the challenge of a handshake.
pub(in crate::ingest) struct Signer {
    key: HmacKey,
    encoding: Encoding,
}

impl Signer {
    pub(in crate::ingest) fn sign(&self, challenge: &str) -> String {
        self.encoding.encode(&self.key.sign(&[challenge]))
    }
}
